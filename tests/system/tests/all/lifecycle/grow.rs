//! One server becomes three, although the command is interrupted and the provisioner is killed on the way.

use super::{Needs, Row, Site};
use rig::clients::web;
use rig::cluster::{Cluster, Mode};
use rig::lan::address;

pub(super) const ROW: Row = Row { name: "grow", needs: Needs::ONE_SERVER, run };

const GROW: &str = "muster cluster grow";

fn run(site: &mut Site) {
    site.plug_in_pc(2);
    site.plug_in_pc(3);
    let cluster = &site.cluster;
    let muster = &cluster.provisioner;
    let host = cluster.lan.provisioner();
    let application = (site.mode != Mode::Light)
        .then(|| (web::wait_for_replicas(host, address(1)), web::Client::start(host, &[address(1)])));
    let starts = cluster.machine(1).starts();
    let earlier_events = muster.events().len();

    let mut operator = site
        .operator()
        .answering("DHCP range", "100-199")
        .answering("Accept the table", &format!("1 address {}", address(2)))
        .answering("Accept the table", &format!("2 address {}", address(3)))
        .answering("short failover timers", "n")
        .interrupting_at("mini-pc-3: ")
        .when_told("Power on the new machines", || drop(netboot_until_listed(cluster, 3)));

    // Each of the three obvious attempts names the command.
    operator.run("muster discovery open");
    let key = netboot_until_listed(cluster, 2);
    let added = operator.run(&format!("muster node add mini-pc-2 --key {key} --role server"));
    muster.edit(|config| config.set("cluster", "topology", "ha"));
    for screen in [added, operator.run("muster check"), operator.run("muster apply")] {
        assert!(screen.text.contains(&format!("hint: {GROW}")), "{screen:?}");
        assert!(!screen.text.contains("no cluster is created"), "{screen:?}");
    }

    assert_ne!(operator.run(GROW).code, Some(0));
    assert!(muster.status().machine("mini-pc-3").is_some(), "the servers were not declared");
    cluster.wait("the first join has begun", || muster.events().iter().any(|it| it.contains("may join")));
    muster.kill();
    muster.serve();
    assert_eq!(operator.follow_hints_until_ready("mini-pc-3"), [GROW]);

    assert!(operator.transcript().contains("Applied fast_failover = false"));
    operator.run("muster cluster status");
    assert_joins_were_serial(&muster.events()[earlier_events..]);
    assert_eq!(site.list_members().len(), 3);
    assert_eq!(cluster.machine(1).starts(), starts, "k3s kept running on the first server");
    if let Some((replicas, client)) = application {
        cluster.note(&format!("requests during the growth: {:?}", client.end()));
        assert_eq!(web::wait_for_replicas(host, address(1)), replicas, "the same pods answer");
    }

    let repeat = format!("muster node add mini-pc-2 --key {key} --disk nvme0n1 --role");
    assert_eq!(operator.run(&format!("{repeat} server")).code, Some(0));
    assert_eq!(operator.run(&format!("{repeat} worker")).code, Some(2));
}

/// Returns the fingerprint of the machine.
fn netboot_until_listed(cluster: &Cluster, n: u8) -> String {
    cluster.machine(n).netboot();
    cluster.machine(n).power_on();
    let find_key = || {
        let listed = cluster.provisioner.json(&["discovery", "list", "-o", "json"]);
        let found = listed.as_array()?.iter().find(|it| it["macs"][0] == rig::lan::mac(n).to_string())?;
        found["key"].as_str().map(String::from)
    };
    cluster.wait("the new PC is listed", || find_key().is_some());
    find_key().unwrap()
}

fn assert_joins_were_serial(events: &[String]) {
    let steps = ["may join", "is a voter"];
    let seen = events.iter().filter_map(|event| steps.into_iter().find(|step| event.contains(step)));
    assert_eq!(Vec::from_iter(seen), steps.repeat(2), "{events:#?}");
}
