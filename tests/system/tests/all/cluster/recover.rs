//! Tests how a person recovers the cluster after two of three servers are lost: with two commands, on the third.

use super::Lab;
use crate::machine::name;
use crate::programs;
use crate::provisioner::CLUSTER;
use muster_protocol::etcd::GateRecord;
use std::fs;

const KEPT: &str = "example.com/kept";
const RECOVERED: [&str; 5] = ["cluster", "recovered", "mini-pc-1", "--confirm", CLUSTER];

#[test]
fn a_cluster_that_lost_its_quorum_goes_on_with_one_server() {
    let Some(mut lab) = Lab::new('q', 3) else { return };
    (1..=3).for_each(|n| lab.power_on(n));
    lab.wait("three voters", Lab::three_voters);
    lab.wait("the lock is free", |lab| lab.provisioner.lock().is_none());
    keep_a_value(&lab);
    let told = lab.machine(1).cannot_recover(&["--confirm", CLUSTER]);
    assert!(told.contains("the cluster has a quorum"), "{told}");

    [2, 3].iter().for_each(|n| lab.power_off(*n));
    lab.wait("the quorum is lost", |lab| {
        lab.own(1).is_some_and(|own| own.members.is_err() && own.leader.is_none())
    });
    let told = lab.machine(1).cannot_recover(&["--confirm", "other"]);
    assert!(told.contains("not confirmed") && told.contains("hint: "), "{told}");
    the_power_fails_during_the_recovery(&mut lab);
    lab.machine(1).recover(&["--confirm", CLUSTER]);
    lab.wait("the first server is the only one", |lab| lab.voters(&[1]));
    lab.wait("the provisioner knows", |lab| lab.provisioner.try_run(&RECOVERED));
    assert!(has_value(&lab), "what was acknowledged is still there");

    // Together they had a quorum of the old cluster.
    let starts = [2, 3].map(|n| lab.starts(n));
    [2, 3].iter().for_each(|n| lab.power_on(*n));
    lab.wait("both are refused", |lab| [2, 3].iter().all(|n| lab.says(*n, "was removed from the cluster")));
    assert_eq!([2, 3].map(|n| lab.starts(n)), starts, "k3s never starts with the old data");
    comes_back(&mut lab, 2);
    lab.wait("the third has joined with an empty database", Lab::three_voters);
    assert!(has_value(&lab));
}

/// The snapshot makes another cluster with the same CA.
#[test]
fn a_damaged_database_is_replaced_by_a_snapshot() {
    let Some(mut lab) = Lab::new('s', 1) else { return };
    let etcdutl = programs::etcd().unwrap().with_file_name("etcdutl");
    if !etcdutl.exists() {
        return eprintln!("SKIP: needs etcdutl beside etcd");
    }
    lab.power_on(1);
    lab.wait("the cluster is made", |lab| lab.voters(&[1]) && lab.provisioner.lock().is_none());
    keep_a_value(&lab);
    let before = lab.own(1).unwrap().identity;
    let snapshot = lab.machine(1).take_snapshot();
    lab.power_off(1);
    lab.machine(1).put("var/lib/rancher/k3s/server/db/etcd/member/snap/db", b"damaged");
    fs::copy(etcdutl, lab.machine(1).path("var/lib/muster/k3s/current/etcdutl")).unwrap();
    // The snapshot is a local file, although k3s also uploads snapshots.
    lab.machine(1).put("etc/rancher/k3s/config.yaml.d/s3.yaml", b"etcd-s3: true\n");
    let starts = lab.starts(1);
    lab.power_on(1);
    lab.wait("k3s fails", |lab| lab.starts(1) > starts);
    lab.machine(1).recover(&["--snapshot", &snapshot, "--confirm", CLUSTER]);
    lab.wait("it is the only server again", |lab| lab.voters(&[1]));
    assert_ne!(lab.own(1).unwrap().identity, before);
    lab.wait("the provisioner knows", |lab| lab.provisioner.try_run(&RECOVERED));
    assert!(has_value(&lab));
    lab.wait("it is ready", |lab| lab.is_ready(1));
}

/// The gate refuses k3s until the same command has ended.
fn the_power_fails_during_the_recovery(lab: &mut Lab) {
    let mut command = lab.machine(1).recovery(&["--confirm", CLUSTER]);
    lab.machine(1).start(&mut command);
    lab.wait("k3s resets its database", |lab| {
        matches!(lab.machine(1).kept().record, GateRecord::Joining { .. })
    });
    lab.power_off(1);
    let starts = lab.starts(1);
    lab.power_on(1);
    lab.wait("the gate refuses", |lab| lab.says(1, "`muster-agent recover` has begun"));
    assert_eq!(lab.starts(1), starts);
}

fn comes_back(lab: &mut Lab, n: u8) {
    let ask = ["node", "reinstall", &name(n).to_string(), "--yes"];
    lab.wait("it is to be replaced", |lab| lab.provisioner.try_run(&ask));
    lab.wait("it is to restart", |lab| lab.machine(n).wants_restart());
    assert!(lab.nodes.get_mut(&n).unwrap().restart(&lab.provisioner), "it is installed anew");
    lab.wait("it is a voter", |lab| lab.carry_on(&[1, n]) && lab.listed(1, n).is_some());
}

fn keep_a_value(lab: &Lab) {
    let label = format!("{KEPT}=yes");
    lab.wait("a value is acknowledged", |lab| {
        lab.machine(1).kubectl(&["label", "node", "mini-pc-1", &label, "--overwrite"]).is_some()
    });
    assert!(has_value(lab));
}

fn has_value(lab: &Lab) -> bool {
    let node = lab.machine(1).kubectl(&["get", "node", "mini-pc-1", "-o", "json"]);
    node.is_some_and(|node| node.contains(KEPT))
}
