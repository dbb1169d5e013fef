//! Upgrades k3s on one server after the other, and then on the worker, while a client writes.

use super::{Watched, root};
use muster_agent::node::k3s::hold;
use rig::clients::writer::Writer;
use rig::cluster::Mode;
use rig::config::K3S as OLD;
use rig::config::name;
use rig::lan::address;

const NEW: &str = "v1.37.0+k3s1";

pub(super) fn an_upgrade_goes_from_node_to_node_and_stops_if_one_does_not_become_ready(cluster: &Watched) {
    let starts: Vec<usize> = (1..=4).map(|n| cluster.machine(n).starts()).collect();

    cluster
        .provisioner
        .edit(|config| config.machine(&name(4)).extend(toml::toml! { labels = { zone = "a" } }));
    cluster.provisioner.must(&["apply", "--yes"]);
    cluster.wait("the worker's Node has its new label", || has_label(cluster, "zone"));
    cluster.machine(1).kubectl(&["label", "node", &name(4), "mine=yes"]).unwrap();

    cluster.provisioner.edit(|config| config.set("k3s", "version", NEW));
    cluster.provisioner.edit(|config| drop(config.machine(&name(4)).remove("labels")));
    let told = cluster.provisioner.refused(&["apply", "--yes"]);
    assert!(told.contains(&format!("k3s {NEW} for x86_64 is not registered")), "{told}");
    cluster.register_k3s(Mode::Seeded, NEW);
    // An edited file and a restart change nothing.
    cluster.provisioner.stop();
    cluster.provisioner.serve();
    assert_eq!(cluster.provisioner.status().cluster.k3s, OLD);
    let plan = cluster.provisioner.must(&["apply", "--plan"]);
    assert!(plan.contains("k3s.version") && plan.contains(OLD) && plan.contains(NEW), "{plan}");

    let servers = [1, 2, 3].map(address);
    let writer = Writer::start(cluster, &servers).unwrap();
    // So its gate refuses the new k3s.
    hold::hold(&root(cluster.machine(2))).unwrap();
    cluster.provisioner.must(&["apply", "--yes"]);
    cluster.wait("the second server does not come back", || {
        cluster.change(2) == Some(("upgrade".into(), "ready".into()))
            && cluster.reasons(2).contains(&format!("k3s {NEW} was started on mini-pc-2, but "))
    });
    assert_eq!([1, 3, 4].map(|n| version(cluster, n)), [NEW, OLD, OLD].map(|text| Some(text.to_owned())));
    cluster.wait("the others carry on", || cluster.etcd.carry_on(&[1, 3]));
    assert_eq!(
        (cluster.machine(3).starts(), cluster.machine(4).starts()),
        (starts[2], starts[3]),
        "nobody follows"
    );

    cluster.provisioner.must(&["rollout", "pause"]);
    hold::release(&root(cluster.machine(2))).unwrap();
    cluster.wait("the second server finishes by itself, and the third waits", || {
        cluster.change(2).is_none() && cluster.reasons(3).contains("muster rollout resume")
    });
    assert!(cluster.provisioner.refused(&["rollout", "retry"]).contains("no setting has failed"));
    cluster.note(&cluster.provisioner.status_text());
    cluster.provisioner.must(&["rollout", "resume"]);
    cluster.wait("it goes on", || (1..=4).all(|n| version(cluster, n).as_deref() == Some(NEW)));
    cluster.wait("all are ready, and nothing is under way", || {
        (1..=4).all(|n| cluster.machine(n).is_ready() && cluster.change(n).is_none())
    });
    cluster.wait("only the label that is gone from the file is gone from the Node", || {
        has_label(cluster, "mine") && !has_label(cluster, "zone")
    });
    let written = writer.end(&servers).unwrap();
    assert!(written.names.len() > 50, "only {} writes", written.names.len());
    cluster.note(&format!("upgrade: the longest time without a write was {:?}", written.longest_gap));
    let events = cluster.provisioner.events();
    let upgraded =
        events.iter().filter_map(|event| event.split_once(" is being upgraded to ")).map(|(who, _)| who);
    let order: Vec<String> = (1..=4).map(name).collect();
    assert_eq!(upgraded.collect::<Vec<_>>(), order, "{events:#?}");
    for n in 1..=4 {
        assert_eq!(
            cluster.machine(n).starts(),
            starts[usize::from(n) - 1] + 1,
            "{} started once more",
            name(n)
        );
    }
    let told = cluster.provisioner.must(&["apply", "--plan"]);
    assert_eq!(told, "", "nothing is left to do");
    cluster.provisioner.edit(|config| config.set("k3s", "version", OLD));
    assert!(cluster.provisioner.refused(&["apply", "--yes"]).contains("cannot be downgraded"));
    cluster.nothing_went_wrong();
}

fn has_label(cluster: &Watched, key: &str) -> bool {
    let node = cluster.machine(1).kubectl(&["get", "node", &name(4), "-o", "json"]).unwrap_or_default();
    let node: serde_json::Value = serde_json::from_str(&node).unwrap_or_default();
    node["metadata"]["labels"][key].is_string()
}

/// The version that its agent reports.
fn version(cluster: &Watched, n: u8) -> Option<String> {
    Some(cluster.machine(n).status()?.evidence.k3s?.version)
}
