//! Replaces etcd's leader, running and dead, while a client writes through the other servers.

use super::Watched;
use rig::clients::writer::Writer;
use rig::config::name;
use rig::lan::address;
use std::time::Duration;

pub(super) fn a_server_is_replaced_running_failed_and_as_the_leader(cluster: &Watched) {
    a_replacement_that_would_cost_the_quorum_is_refused(cluster);

    let leader = leader(cluster);
    replace_alive(cluster, "alive", leader);
    let leader = self::leader(cluster);
    replace_dead(cluster, "dead-leader", leader);
    cluster.nothing_went_wrong();
}

/// Each reinstall is cancelled, so that the server returns with its disk. The row above completes them.
#[test]
#[ignore = "soak: part of `make soak`"]
fn a_reinstall_is_accepted_at_the_first_try_after_each_of_ten_power_cuts() {
    let cluster = Watched::new(3, 0);
    let muster = &cluster.provisioner;
    let is_whole = || {
        cluster.etcd.three_voters()
            && (1..=3).all(|n| cluster.machine(n).is_ready())
            && muster.lock().is_none()
    };
    cluster.power_on();
    for cut in 0..10_u64 {
        cluster.wait("three servers are ready", is_whole);
        let leader = leader(&cluster);
        let n = if cut.is_multiple_of(3) { leader } else { leader % 3 + 1 };
        let cable = cluster.lan.port(&name(n));
        // Otherwise the host's kernel would refuse connections in its place, and no probe would time out.
        cable.link(false).unwrap();
        cluster.machine(n).power_off();
        // This only shortens the command's attempt to ask the dead server for its pod data.
        cluster.lan.provisioner().ip(&["neigh", "flush", "to", &address(n).to_string()]).unwrap();
        let delay = Duration::from_millis(cut * 800);
        netns::stop::pause(delay).unwrap();
        muster.must(&["node", "reinstall", &name(n), "--yes"]);
        assert_eq!(cluster.change(n).unwrap().0, "replace");
        cluster.note(&format!(
            "accepted for server {n}, asked {delay:?} after the cut; the leader was {leader}"
        ));
        // Its exit code also covers the uncordon, which fails during an election.
        muster.run(&["node", "cancel", &name(n)], rig::wait::LIMIT).unwrap();
        assert_eq!(cluster.change(n), None);
        cable.link(true).unwrap();
        cluster.machine(n).power_on();
    }
    cluster.wait("three servers are ready", is_whole);
    cluster.etcd.assert_one_cluster_and_one_change_at_a_time();
}

fn leader(cluster: &Watched) -> u8 {
    let is_leader = |n: &u8| cluster.etcd.own(*n).is_some_and(|own| own.leader == Some(own.member_id));
    cluster.wait("there is a leader", || (1..=3).any(|n| is_leader(&n)));
    (1..=3).find(is_leader).unwrap()
}

/// One of three is off: no other one may leave.
fn a_replacement_that_would_cost_the_quorum_is_refused(cluster: &Watched) {
    cluster.machine(3).power_off();
    cluster.wait("two are left", || cluster.etcd.carry_on(&[1, 2]));
    cluster.wait("another one is refused", || {
        // Without `--yes` it only says what would happen.
        let told = cluster.provisioner.refused(&["node", "reinstall", "mini-pc-2"]);
        told.contains("1 of 3 etcd voters would be healthy") && told.contains("hint: ")
    });
    cluster.machine(3).power_on();
    cluster.wait("three voters again", || cluster.etcd.three_voters());
}

/// The server runs. Its pods are evicted, it gives up etcd's leadership, and it restarts into the installer.
fn replace_alive(cluster: &Watched, title: &'static str, n: u8) {
    let others = others(n);
    let writer = Writer::start(cluster, &[others[0], others[1]].map(address)).unwrap();
    order(cluster, n);
    let told = cluster.provisioner.refused(&["node", "reinstall", &name(others[0]), "--yes"]);
    assert!(told.contains("is busy"), "{told}");
    cluster.wait("it is to restart", || cluster.machine(n).went_off());
    assert!(cluster.etcd.own(n).is_none(), "its etcd has ended");
    assert!(
        cluster.etcd.listed(others[0], n).is_none() && cluster.etcd.listed(others[1], n).is_none(),
        "and left the list"
    );
    assert!(cluster.machine(n).restart(&cluster.provisioner), "it is reinstalled");
    joins_again(cluster, n);
    end(cluster, writer, title);
}

/// The server's disk has failed, and it gets a new one.
fn replace_dead(cluster: &Watched, title: &'static str, n: u8) {
    let others = others(n);
    let writer = Writer::start(cluster, &[others[0], others[1]].map(address)).unwrap();
    cluster.machine(n).power_off();
    order(cluster, n);
    cluster
        .wait("it has left the cluster", || cluster.change(n).is_some_and(|(_, phase)| phase == "restart"));
    cluster.note(&cluster.provisioner.status_text());
    cluster.machine(n).seed_new_disk(&cluster.provisioner);
    cluster.machine(n).power_on();
    joins_again(cluster, n);
    end(cluster, writer, title);
}

fn others(n: u8) -> Vec<u8> {
    (1..=3).filter(|other| *other != n).collect()
}

fn order(cluster: &Watched, n: u8) {
    let ask = ["node", "reinstall", &name(n)];
    // Without `--yes` nothing happens.
    let question = cluster.provisioner.refused(&ask);
    assert!(question.contains("not confirmed"), "{question}");
    cluster.note(&question);
    cluster.provisioner.must(&[ask[0], ask[1], ask[2], "--yes"]);
}

fn joins_again(cluster: &Watched, n: u8) {
    cluster.wait("it is a voter again", || cluster.etcd.three_voters());
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
    cluster.wait("all are ready", || (1..=4).all(|n| cluster.machine(n).is_ready()));
    assert_eq!(cluster.machine(n).starts(), 1, "its k3s started once");
}

fn end(cluster: &Watched, writer: Writer, title: &str) {
    let written = writer.end(&[1, 2, 3].map(address)).unwrap();
    assert!(written.names.len() > 50, "only {} writes", written.names.len());
    cluster.note(&format!("{title}: the longest time without a write was {:?}", written.longest_gap));
    // etcd chooses a new leader after five to ten seconds, and on a busy host later. Without a quorum, nothing could be
    // written until the server is back.
    assert!(
        written.longest_gap.as_secs() < 40,
        "{title}: nothing could be written for {:?}",
        written.longest_gap
    );
}
