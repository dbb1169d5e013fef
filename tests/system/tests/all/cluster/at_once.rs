//! New settings, a reboot and a reinstall are requested within one second, in each order, while a client writes.

use super::Watched;
use rig::clients::writer::Writer;
use rig::lan::address;
use rig::wait::LIMIT;
use std::thread;
use std::time::Duration;

const REQUESTS: [&[&str]; 3] = [
    &["apply", "--yes"],
    &["node", "reboot", "mini-pc-2", "--yes"],
    &["node", "reinstall", "mini-pc-3", "--yes"],
];
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
const REQUEST_INTERVAL: Duration = Duration::from_millis(450);

#[test]
#[ignore = "soak: each order has a trial on each server"]
fn two_voters_run_while_settings_a_reboot_and_a_reinstall_compete() {
    let cluster = Watched::new(3, 0);
    cluster.power_on();
    cluster.settle();
    cluster.wait("three voters", || cluster.etcd.three_voters());
    for (round, order) in ORDERS.into_iter().enumerate() {
        let servers = [1, 2, 3].map(address);
        let writer = Writer::start(&cluster, &servers).unwrap();
        let voters = cluster.etcd.count_running_voters(cluster.lan.provisioner());
        compete(&cluster, order, &format!("max-pods={}", 70 + round));
        let (counts, written) = (voters.end(), writer.end(&servers).unwrap());
        cluster.note(&format!(
            "{order:?}: samples by running voters {counts:?}; {} writes, longest gap {:?}",
            written.names.len(),
            written.longest_gap
        ));
        assert_eq!(counts.keys().next(), Some(&2), "{:#?}", cluster.provisioner.events());
    }
    cluster.nothing_went_wrong();
}

/// The operator repeats a command until it is accepted. Returns when all three have taken effect.
fn compete(cluster: &Watched, order: [usize; 3], argument: &str) {
    let muster = &cluster.provisioner;
    muster.edit(|config| {
        config.set("k3s", "extra", toml::toml! { disable = ["traefik"] kubelet-arg = [argument] })
    });
    let mut reinstalled_by_restart = Vec::new();
    thread::scope(|scope| {
        for request in order.map(|at| REQUESTS[at]) {
            let refusals = &["only one server can", "repair the other servers", "last two voters"];
            scope.spawn(move || muster.check_after_refusals(request, refusals, 3 * LIMIT).unwrap());
            netns::stop::pause(REQUEST_INTERVAL).unwrap();
        }
        for _ in 0..2 {
            let find_off = || (1..=3).find(|n| cluster.machine(*n).went_off());
            cluster.wait("a machine restarts", || find_off().is_some());
            let n = find_off().unwrap();
            cluster.note(&muster.status_text());
            reinstalled_by_restart.push((n, cluster.machine(n).restart(muster)));
        }
    });
    reinstalled_by_restart.sort_unstable();
    assert_eq!(reinstalled_by_restart, [(2, false), (3, true)]);
    cluster.settle();
    cluster.wait("no server holds or awaits a permit", || {
        muster.json(&["status", "-o", "json"])["cluster"]["permits"].is_null()
    });
    for n in 1..=3 {
        let options =
            std::fs::read_to_string(cluster.machine(n).path("etc/rancher/k3s/config.yaml")).unwrap();
        assert!(options.contains(argument), "{options}");
    }
}
