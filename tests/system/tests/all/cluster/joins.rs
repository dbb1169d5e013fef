//! Interrupts joins at the worst moments: kills the joining server or the provisioner.

use super::Watched;
use rig::config::name;
use rig::lan::address;

#[test]
#[ignore = "slow; needs machines"]
fn a_killed_server_or_provisioner_only_delays_a_join() {
    let cluster = Watched::new(3, 0);
    a_learner_is_killed_beside_one_voter_and_the_next_right_after_its_add(&cluster);
    a_learner_is_killed_beside_two_voters_and_starts_with_nobody_to_ask(&cluster);
    the_provisioner_is_killed_while_one_joins_and_another_waits(&cluster);
    cluster.nothing_went_wrong();
}

/// The server that joins: the first one that is listed as a started learner.
fn joiner(cluster: &Watched) -> Option<u8> {
    [2, 3]
        .into_iter()
        .find(|n| cluster.etcd.listed(1, *n).is_some_and(|member| member.learner && member.name.is_some()))
}

/// Whether its log is in sync: it knows a leader, and every voter has been connected to it for 5 s. If it were killed
/// earlier, it would not be promoted but removed.
fn in_sync(cluster: &Watched, voters: &[u8], n: u8) -> bool {
    let Some(learner) = cluster.etcd.own(n).filter(|own| own.learner && own.leader.is_some()) else {
        return false;
    };
    let heard = |by: &u8| cluster.etcd.own(*by).is_some_and(|own| own.connected.contains(&learner.member_id));
    voters.iter().all(heard)
}

/// How often the leader of these servers has promoted it.
fn promotions(cluster: &Watched, by: &[u8], n: u8) -> usize {
    let said = format!("Promoted learner {}-", name(n));
    by.iter().map(|by| cluster.machine(*by).said(&said)).sum()
}

/// A killed learner is still promoted. Beside a single voter the quorum is then lost, and only the learner's own disk
/// can restore it. The next server is killed after it was listed and before its etcd starts.
fn a_learner_is_killed_beside_one_voter_and_the_next_right_after_its_add(cluster: &Watched) {
    cluster.set_fault(&[1], Some("promotion-waits"));
    (1..=3).for_each(|n| cluster.machine(n).power_on());
    cluster.wait("one is a learner beside one voter", || joiner(cluster).is_some());
    let joiner = joiner(cluster).unwrap();
    let other = 5 - joiner;
    // etcd promotes only a learner that has 90 % of the log. A new cluster's log is so short that the few writes after the
    // kill could leave it behind.
    cluster.etcd.write_entries(cluster.machine(1), 400);
    cluster.wait("it is in sync", || in_sync(cluster, &[1], joiner));
    holds_the_lock(cluster, joiner, "as a learner in sync");
    cluster.machine(joiner).power_off();
    cluster.set_fault(&[1], None);
    cluster.wait("the dead learner is promoted", || promotions(cluster, &[1], joiner) == 1);
    holds_the_lock(cluster, joiner, "as a dead voter");
    assert_eq!(cluster.machine(other).starts(), 0, "{} waits for its turn", name(other));
    // From here on no learner is promoted or removed. So the next server must continue with its own grant. It cannot be
    // removed from the list and added again.
    cluster.set_fault(&[1, joiner], Some("promotion-waits"));
    cluster.machine(other).set_fault(Some("join-stops-after-add"));
    cluster.machine(joiner).power_on();
    cluster.wait("started again it is the second voter, and the next is added", || {
        let added = cluster.etcd.listed(1, other).is_some_and(|member| member.name.is_none());
        added && cluster.machine(other).said("stopped after the member add") == 1
    });
    let id = || {
        let mut members = cluster.etcd.members(1).into_iter();
        members.find(|member| member.peer == Some(address(other))).map(|member| member.id)
    };
    let entry = id();
    cluster.wait("the provisioner knows the entry", || is_listed(cluster, entry));
    holds_the_lock(cluster, other, "as an entry in the list");
    cluster.machine(other).power_off();
    cluster.machine(other).set_fault(None);
    cluster.machine(other).power_on();
    cluster.wait("started again it is a learner in sync", || in_sync(cluster, &[1, joiner], other));
    assert_eq!(id(), entry, "under its first entry");
    holds_the_lock(cluster, other, "as a learner in sync");
    cluster.set_fault(&[1, joiner], None);
    cluster.wait("it is the third voter", || cluster.etcd.three_voters());
    cluster.wait("all are ready", || (1..=3).all(|n| cluster.machine(n).is_ready()));
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
}

/// The provisioner is killed too, because a learner needs only its own disk.
fn a_learner_is_killed_beside_two_voters_and_starts_with_nobody_to_ask(cluster: &Watched) {
    cluster.machine(3).power_off();
    cluster.etcd.remove(cluster.machine(1), address(3));
    cluster.set_fault(&[1, 2], Some("promotion-waits"));
    let before = promotions(cluster, &[1, 2], 3);
    cluster.machine(3).power_on();
    cluster.wait("it is a learner beside two voters", || joiner(cluster) == Some(3));
    cluster.wait("it is in sync", || in_sync(cluster, &[1, 2], 3));
    holds_the_lock(cluster, 3, "as a learner in sync");
    cluster.provisioner.kill();
    cluster.machine(3).power_off();
    let starts = cluster.machine(3).starts();
    cluster.set_fault(&[1, 2], None);
    cluster.wait("the dead learner is promoted", || promotions(cluster, &[1, 2], 3) == before + 1);
    cluster.machine(3).power_on();
    cluster.wait("started again with nobody to ask it is the third voter", || cluster.etcd.three_voters());
    assert!(cluster.machine(3).starts() > starts, "by itself");
    cluster.provisioner.serve();
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
}

/// Two servers have left the cluster and ask at the same time. One of them gets the lock.
fn the_provisioner_is_killed_while_one_joins_and_another_waits(cluster: &Watched) {
    cluster.wait("three voters", || cluster.etcd.three_voters());
    cluster.set_fault(&[1], Some("promotion-waits"));
    cluster.machine(3).power_off();
    cluster.etcd.remove(cluster.machine(1), address(3));
    cluster.wait("two are left", || cluster.etcd.voters(&[1, 2]));
    // This one runs. It notices its removal, and its k3s ends with a tombstone.
    cluster.etcd.remove(cluster.machine(1), address(2));
    cluster.machine(3).power_on();
    cluster.wait("one is a learner", || joiner(cluster).is_some());
    let joiner = joiner(cluster).unwrap();
    let other = 5 - joiner;
    cluster
        .wait("it is in sync, the other waits", || in_sync(cluster, &[1], joiner) && waits(cluster, other));
    holds_the_lock(cluster, joiner, "as a learner in sync");
    let (starts, before) = (cluster.machine(other).starts(), cluster.joins_granted());
    cluster.provisioner.kill();
    cluster.provisioner.serve();
    cluster.wait("the provisioner knows the lock, the other waits", || waits(cluster, other));
    holds_the_lock(cluster, joiner, "under the next provisioner");
    assert_eq!((cluster.machine(other).starts(), cluster.joins_granted()), (starts, before));
    cluster.set_fault(&[1], None);
    cluster.wait("three voters", || cluster.etcd.three_voters());
    cluster.wait("all are ready", || (1..=3).all(|n| cluster.machine(n).is_ready()));
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
}

/// Whether `muster status` shows that it has the lock. The provisioner knows it by now, because a learner in sync has
/// been listed for 5 s.
fn holds_the_lock(cluster: &Watched, n: u8, what: &str) {
    assert_eq!(cluster.provisioner.lock(), Some(name(n)), "{what}: {:#?}", cluster.provisioner.events());
}

/// Whether `muster status` says that it waits for the server that joins.
fn waits(cluster: &Watched, n: u8) -> bool {
    cluster.reasons(n).contains("is joining")
}

/// Whether the provisioner has received and used a report that lists this etcd member.
fn is_listed(cluster: &Watched, member: Option<u64>) -> bool {
    let members = cluster.provisioner.status().etcd.unwrap_or_default().members;
    member.is_some_and(|id| members.iter().any(|listed| listed.id == id.to_string()))
}
