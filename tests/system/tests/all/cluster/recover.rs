//! Tests how an operator recovers the cluster after two of three servers are lost: with two commands, on the third.

use super::{Watched, gate_record};
use muster_protocol::etcd::GateRecord;
use netns::must;
use rig::config::CLUSTER;
use rig::config::name;
use rig::container::Container;
use rig::programs;
use rig::provisioner::BUSY;
use rig::wait::LIMIT;
use std::fs;
use std::process::Command;

const KEPT: &str = "example.com/kept";
const DATABASE: &str = "var/lib/rancher/k3s/server/db/etcd/member/snap/db";
const RECOVERED: [&str; 5] = ["cluster", "recovered", "mini-pc-1", "--confirm", CLUSTER];

#[test]
#[ignore = "slow; needs machines"]
fn a_cluster_that_lost_its_quorum_goes_on_with_one_server() {
    let cluster = Watched::new(3, 0);
    (1..=3).for_each(|n| cluster.machine(n).power_on());
    cluster.wait("three voters", || cluster.etcd.three_voters());
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
    keep_a_value(&cluster);
    let told = cannot_recover(cluster.machine(1), &["--confirm", CLUSTER]);
    assert!(told.contains("the cluster has quorum"), "{told}");

    [2, 3].iter().for_each(|n| cluster.machine(*n).power_off());
    cluster.wait("the quorum is lost", || {
        cluster.etcd.own(1).is_some_and(|own| own.members.is_err() && own.leader.is_none())
    });
    let told = cannot_recover(cluster.machine(1), &["--confirm", "other"]);
    assert!(told.contains("not confirmed") && told.contains("hint: "), "{told}");
    the_power_fails_during_the_recovery(&cluster, "reset-waits", || {
        matches!(gate_record(cluster.machine(1)), GateRecord::Joining { .. })
    });
    the_power_fails_during_the_recovery(&cluster, "reset-hangs", || {
        cluster.machine(1).count("agent.log", "stopped after the reset") == 1
    });
    // A container loses no writes with its power, as a disk may. Now only the recovery's copy has the data.
    cluster.machine(1).put(DATABASE, b"half written");
    must(&mut recovery(cluster.machine(1), &["--confirm", CLUSTER]));
    cluster.provisioner.must(&RECOVERED);
    cluster.wait("the first server is the only one", || cluster.etcd.voters(&[1]));
    assert!(has_value(&cluster), "what was acknowledged is still there");

    // Together they had a quorum of the old cluster.
    let starts = [2, 3].map(|n| cluster.machine(n).starts());
    [2, 3].iter().for_each(|n| cluster.machine(*n).power_on());
    cluster.wait("both are refused", || {
        [2, 3].iter().all(|n| cluster.machine(*n).says("was removed from the cluster"))
    });
    assert_eq!([2, 3].map(|n| cluster.machine(n).starts()), starts, "k3s never starts with the old data");
    comes_back(&cluster, 2);
    cluster.wait("the third has joined with an empty database", || cluster.etcd.three_voters());
    assert!(has_value(&cluster));
}

/// The snapshot makes another cluster with the same CA.
pub(super) fn a_damaged_database_is_replaced_by_a_snapshot(cluster: &Watched) {
    let etcdutl = programs::etcd().unwrap().with_file_name("etcdutl");
    assert!(etcdutl.exists(), "there is no etcdutl beside etcd");
    keep_a_value(cluster);
    let before = cluster.etcd.answer(1).identity;
    let snapshot = cluster.machine(1).take_snapshot();
    cluster.machine(1).power_off();
    cluster.machine(1).put(DATABASE, b"damaged");
    // The snapshot is a local file, although k3s also uploads snapshots.
    cluster.machine(1).put("etc/rancher/k3s/config.yaml.d/s3.yaml", b"etcd-s3: true\n");
    let starts = cluster.machine(1).starts();
    cluster.machine(1).power_on();
    cluster.wait("k3s fails", || cluster.machine(1).starts() > starts);
    must(&mut recovery(cluster.machine(1), &["--snapshot", &snapshot, "--confirm", CLUSTER]));
    cluster.provisioner.must(&RECOVERED);
    cluster.wait("it is the only server again", || cluster.etcd.voters(&[1]));
    assert_ne!(cluster.etcd.answer(1).identity, before);
    assert!(has_value(cluster));
    cluster.wait("it is ready", || cluster.machine(1).is_ready());
}

/// `fault` halts k3s's reset at the point of the power cut. The gate refuses k3s until the same command has ended.
fn the_power_fails_during_the_recovery(cluster: &Watched, fault: &str, is_halted: impl FnMut() -> bool) {
    let mut command = recovery(cluster.machine(1), &["--confirm", CLUSTER]);
    cluster.machine(1).set_fault(Some(fault));
    cluster.machine(1).start(&mut command);
    cluster.wait(&format!("the recovery has reached {fault}"), is_halted);
    cluster.machine(1).power_off();
    cluster.machine(1).set_fault(None);
    let starts = cluster.machine(1).starts();
    cluster.machine(1).power_on();
    cluster.wait("the gate refuses", || cluster.machine(1).says("`muster-agent recover` was started"));
    assert_eq!(cluster.machine(1).starts(), starts);
}

/// `muster-agent recover`, which looks for a quorum for seconds, not for minutes.
fn recovery(server: &Container, options: &[&str]) -> Command {
    fs::copy(programs::built("examples/recover-soon"), server.path("run/muster/bin/recover-soon")).unwrap();
    let mut command = server.inside("/run/muster/bin/recover-soon");
    command.arg("recover").args(options);
    command
}

/// Runs the real command, which must refuse at once. Returns its message.
fn cannot_recover(server: &Container, options: &[&str]) -> String {
    let done = server.inside("/run/muster/bin/muster-agent").arg("recover").args(options).output().unwrap();
    assert!(!done.status.success(), "it has recovered");
    String::from_utf8_lossy(&done.stderr).into_owned()
}

fn comes_back(cluster: &Watched, n: u8) {
    let ask = ["node", "reinstall", &name(n), "--yes"];
    // An old server may have begun to rejoin by itself.
    cluster.provisioner.check_after_refusals(&ask, &[BUSY], LIMIT).unwrap();
    cluster.wait("it is to restart", || cluster.machine(n).went_off());
    assert!(cluster.machine(n).restart(&cluster.provisioner), "it is reinstalled");
    cluster.wait("it is a voter", || cluster.etcd.carry_on(&[1, n]) && cluster.etcd.listed(1, n).is_some());
}

fn keep_a_value(cluster: &Watched) {
    let label = format!("{KEPT}=yes");
    cluster.wait("a value is acknowledged", || {
        cluster.machine(1).kubectl(&["label", "node", "mini-pc-1", &label, "--overwrite"]).is_some()
    });
    assert!(has_value(cluster));
}

fn has_value(cluster: &Watched) -> bool {
    let node = cluster.machine(1).kubectl(&["get", "node", "mini-pc-1", "-o", "json"]);
    node.is_some_and(|node| node.contains(KEPT))
}
