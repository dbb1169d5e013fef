//! New settings, a reboot and a reinstall are requested within one second, in each order, while a client writes.

use super::etcd::count_running;
use rig::clients::writer::Writer;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::lan::address;
use rig::locked;
use rig::wait::LIMIT;
use std::sync::{Arc, Mutex};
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
    let cluster = Cluster::start(Mode::Light, Config::new(3, 0));
    let voters = Arc::new(Mutex::new(vec![1, 2, 3]));
    for (round, order) in ORDERS.into_iter().enumerate() {
        let servers = [1, 2, 3].map(address);
        let writer = Writer::start(&cluster, &servers).unwrap();
        let counter = count_running(&cluster, voters.clone(), Duration::from_millis(100));
        compete(&cluster, &voters, order, &format!("max-pods={}", 70 + round));
        let (counts, written) = (counter.end(), writer.end(&servers).unwrap());
        cluster.note(&format!(
            "{order:?}: samples by running voters {counts:?}; {} writes, longest gap {:?}",
            written.names.len(),
            written.longest_gap
        ));
        assert_eq!(counts.keys().next(), Some(&2), "{:#?}", cluster.provisioner.events());
    }
}

/// The operator repeats a command until it is accepted. Follows etcd's `voters` until all three have taken effect.
fn compete(cluster: &Cluster, voters: &Mutex<Vec<u8>>, order: [usize; 3], argument: &str) {
    let muster = &cluster.provisioner;
    muster.edit(|config| config.set("k3s", "extra", toml::toml! { kubelet-arg = [argument] }));
    let boot_id = || cluster.machine(2).run("cat /proc/sys/kernel/random/boot_id");
    let (first_boot, installs) = (boot_id(), cluster.machine(3).installs());
    let follow_until = |what: &str, is_done: &dyn Fn() -> bool| {
        cluster.wait(what, || {
            let members = muster.status().etcd.unwrap_or_default().members;
            let votes = |n: &u8| {
                members.iter().any(|it| !it.learner && it.name.iter().any(|it| it.starts_with(&name(*n))))
            };
            if !members.is_empty() {
                *locked(voters) = (1..=3).filter(votes).collect();
            }
            is_done()
        });
    };
    thread::scope(|scope| {
        let commands = order.map(|at| {
            let refusals = &["only one server can", "repair the other servers", "last two voters"];
            let command =
                scope.spawn(move || muster.check_after_refusals(REQUESTS[at], refusals, LIMIT).unwrap());
            netns::stop::pause(REQUEST_INTERVAL).unwrap();
            command
        });
        follow_until("all three are accepted", &|| commands.iter().all(|command| command.is_finished()));
    });
    follow_until("no server holds or awaits a permit", &|| {
        muster.json(&["status", "-o", "json"])["cluster"]["permits"].is_null()
    });
    cluster.settle();
    assert!(boot_id() != first_boot && cluster.machine(3).installs() == installs + 1);
    for n in 1..=3 {
        let options = cluster.machine(n).run("cat /etc/rancher/k3s/config.yaml");
        assert!(options.contains(argument), "{options}");
    }
}
