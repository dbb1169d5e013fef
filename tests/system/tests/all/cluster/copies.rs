//! Tests what happens if someone puts an older copy of the provisioner's store back while a server joins. That store
//! knows neither the lock nor the join, but the nodes know the newer numbers.

use super::Watched;
use rig::config::name;
use rig::lan::address;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

const SERVER: &str = "var/lib/rancher/k3s/server";
const RECORD: &str = "var/lib/muster/gate/record";
/// The address of a member that belongs to no machine.
const STRANGER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 99);

#[test]
#[ignore = "slow; needs machines"]
fn an_old_store_in_the_middle_of_a_join_changes_nothing() {
    let cluster = Watched::new(3, 0);
    nothing_is_made_before_every_server_has_answered(&cluster);
    let one_voter = copy(&cluster, "one-voter");
    nobody_joins_before_every_server_was_heard(&cluster);
    let two_voters = copy(&cluster, "two-voters");
    a_learner_is_promoted_and_the_copy_does_nothing(&cluster, two_voters);
    an_added_server_waits_for_the_newest_copy(&cluster, one_voter);
    a_server_that_just_got_the_lock_joins_once(&cluster);
    nobody_joins_beside_a_silent_voter_or_an_unknown_member(&cluster);
    cluster.nothing_went_wrong();
}

/// Copies the store while the provisioner is stopped, as an operator does.
fn copy(cluster: &Watched, what: &str) -> PathBuf {
    let copy = cluster.dir.join(what);
    cluster.provisioner.stop();
    fs::copy(cluster.provisioner.state("store.redb"), &copy).unwrap();
    cluster.provisioner.serve();
    copy
}

/// An operator moves the store away and puts a copy in its place. A running provisioner keeps the file that it has open.
fn swap_store(cluster: &Watched, copy: &Path, away: &Path) {
    let store = cluster.provisioner.state("store.redb");
    fs::rename(&store, away).unwrap();
    fs::copy(copy, store).unwrap();
}

/// First one server is on, then all three. One of them has data that nobody knows.
fn nothing_is_made_before_every_server_has_answered(cluster: &Watched) {
    let database = cluster.machine(3).path(SERVER).join("db/state.db");
    fs::create_dir_all(database.parent().unwrap()).unwrap();
    fs::write(&database, "").unwrap();
    cluster.machine(1).power_on();
    cluster.wait("the first alone waits", || cluster.reasons(1).contains("mini-pc-2 has not answered"));
    cluster.machine(2).power_on();
    cluster.machine(3).power_on();
    cluster.wait("with data somewhere all wait", || {
        (1..=2).all(|n| cluster.reasons(n).contains("mini-pc-3 already holds k3s data"))
    });
    assert_eq!(
        (1..=3).map(|n| cluster.machine(n).starts()).sum::<usize>(),
        0,
        "{:#?}",
        cluster.provisioner.events()
    );
    // While the first is off, the init has begun but the cluster is not made. Then the others are switched off too.
    cluster.machine(1).power_off();
    fs::remove_file(database).unwrap();
    cluster.wait("the first is to make the cluster", || {
        cluster.provisioner.events().iter().any(|event| event.contains("mini-pc-1 is creating the cluster"))
    });
    cluster.machine(2).power_off();
    cluster.machine(3).power_off();
    // Their last reports count for 5 s, and the cluster can be made in less. Then one of them would get the lock. So
    // the provisioner is restarted, which loses all reports.
    cluster.provisioner.stop();
    cluster.provisioner.serve();
    cluster.machine(1).power_on();
    cluster.wait("it is made", || {
        let known = cluster.provisioner.status().cluster;
        known.state == "up" && known.lock.is_none() && cluster.etcd.voters(&[1])
    });
}

/// The second asks for a grant. The third reports once and goes off again, so that it does not join at once.
fn nobody_joins_before_every_server_was_heard(cluster: &Watched) {
    cluster.machine(2).power_on();
    cluster.wait("the third was not heard", || cluster.reasons(2).contains("mini-pc-3 has not reported"));
    assert_eq!((cluster.machine(2).starts(), cluster.joins_granted()), (0, 0));
    // Otherwise the join may end between two polls.
    cluster.set_fault(&[1], Some("promotion-waits"));
    cluster.machine(3).power_on();
    cluster.wait("the second has the lock", || cluster.provisioner.lock() == Some(name(2)));
    cluster.machine(3).power_off();
    cluster.set_fault(&[1], None);
    cluster.wait("two are voters", || cluster.etcd.voters(&[1, 2]) && cluster.provisioner.lock().is_none());
}

/// The provisioner is stopped properly, and gets a copy from before the join. etcd's leader still promotes the learner.
fn a_learner_is_promoted_and_the_copy_does_nothing(cluster: &Watched, before: PathBuf) {
    cluster.set_fault(&[1, 2], Some("promotion-waits"));
    cluster.machine(3).power_on();
    cluster.wait("the third is a learner", || {
        cluster.etcd.listed(1, 3).is_some_and(|member| member.learner && member.name.is_some())
    });
    assert_eq!(cluster.provisioner.lock(), Some(name(3)));
    let (starts, newest) = (cluster.machine(3).starts(), cluster.dir.join("newest-1"));
    cluster.provisioner.stop();
    swap_store(cluster, &before, &newest);
    cluster.provisioner.serve();
    let granted = cluster.joins_granted();
    cluster.wait("the old copy is recognised", || is_refused(cluster));
    assert_eq!((cluster.provisioner.lock(), cluster.etcd.members(1).len()), (None, 3), "it knows no lock");
    let told = cluster.provisioner.refused(&["cluster", "unlock", "--confirm", "lab"]);
    assert!(told.contains("put the newest copy"), "{told}");
    cluster.set_fault(&[1, 2], None);
    cluster.wait("three voters", || cluster.etcd.three_voters());
    assert_eq!(
        (cluster.joins_granted(), cluster.machine(3).starts()),
        (granted, starts),
        "the provisioner did nothing for it"
    );
    assert!(is_refused(cluster), "and a person still sees the reason");
    put_newest_back(cluster, newest);
}

/// The copy from before the second server joined replaces the store of a running provisioner, which is then killed. The
/// joining server is listed, but has no etcd, and is killed too. It may start only after the newest copy is back.
fn an_added_server_waits_for_the_newest_copy(cluster: &Watched, before: PathBuf) {
    cluster.machine(3).power_off();
    cluster.etcd.remove(cluster.machine(1), address(3));
    cluster.machine(3).set_fault(Some("join-stops-after-add"));
    cluster.machine(3).power_on();
    cluster.wait("the third is added and its etcd is not started", || {
        cluster.etcd.listed(1, 3).is_some_and(|member| member.name.is_none())
            && cluster.machine(3).said("stopped after the member add") == 1
    });
    let newest = cluster.dir.join("newest-2");
    swap_store(cluster, &before, &newest);
    cluster.provisioner.kill();
    cluster.machine(3).power_off();
    cluster.machine(3).set_fault(None);
    cluster.provisioner.serve();
    let starts = cluster.machine(3).starts();
    cluster.machine(3).power_on();
    cluster.wait("the old copy is recognised, and the third gets no grant", || {
        is_refused(cluster)
            && cluster.machine(3).status().is_some_and(|status| status.sequence >= 5)
            && cluster.machine(3).says("no grant")
    });
    assert_eq!((cluster.joins_granted(), cluster.machine(3).starts()), (0, starts), "no grant was given");
    assert_eq!(cluster.etcd.members(1).len(), 3, "added once");
    cluster.wait("the others carry on", || cluster.etcd.carry_on(&[1, 2]));
    put_newest_back(cluster, newest);
}

/// The server has the lock, and its grant may have arrived or not when both sides are killed. If it has the grant, its
/// number shows that the copy is old. If not, nobody knows the join.
fn a_server_that_just_got_the_lock_joins_once(cluster: &Watched) {
    cluster.machine(3).power_off();
    cluster.etcd.remove(cluster.machine(1), address(3));
    let before = copy(cluster, "third-removed");
    cluster.set_fault(&[1, 2], Some("promotion-waits"));
    cluster.machine(3).power_on();
    cluster.wait("the third has the lock", || cluster.provisioner.lock() == Some(name(3)));
    cluster.provisioner.kill();
    cluster.machine(3).power_off();
    cluster.set_fault(&[1, 2], None);
    let newest = cluster.dir.join("newest-3");
    swap_store(cluster, &before, &newest);
    cluster.provisioner.serve();
    cluster.machine(3).power_on();
    cluster.wait("refused or joined", || {
        is_refused(cluster) || (cluster.etcd.three_voters() && cluster.provisioner.lock().is_none())
    });
    if cluster.provisioner.status().cluster.frozen.is_some() {
        put_newest_back(cluster, newest);
    }
}

/// First one of two voters is off, then someone adds a learner that never starts. Both times etcd would refuse another
/// member, so the provisioner refuses it first and says why.
fn nobody_joins_beside_a_silent_voter_or_an_unknown_member(cluster: &Watched) {
    cluster.machine(3).power_off();
    cluster.etcd.remove(cluster.machine(1), address(3));
    let granted = cluster.joins_granted();
    cluster.machine(2).power_off();
    // With a blank disk it knows that it needs a grant. With its old disk it would start k3s and read the member list.
    cluster.machine(3).rename(SERVER, "old-server");
    cluster.machine(3).rename(RECORD, "old-record");
    let starts = cluster.machine(3).starts();
    cluster.machine(3).power_on();
    // Which reason comes first depends on the members' IDs and on how soon etcd notices.
    let reasons_without_second = [
        "mini-pc-2 has not reported for 5 s",
        "is not healthy",
        "sees no etcd leader",
        "etcd has no leader",
        "etcd lists no members",
    ];
    cluster.wait("the third waits for the second", || {
        let reasons = cluster.reasons(3);
        reasons_without_second.iter().any(|why| reasons.contains(why))
    });
    cluster.machine(3).power_off();
    cluster.machine(2).power_on();
    cluster.wait("two are voters again", || cluster.etcd.voters(&[1, 2]));
    // The leader's k3s would evict it.
    cluster.set_fault(&[1, 2], Some("promotion-waits"));
    cluster.etcd.add_stranger(cluster.machine(1), STRANGER);
    cluster.machine(3).power_on();
    cluster.wait("the third waits for the stranger", || {
        cluster.reasons(3).contains("etcd member has not started yet")
    });
    assert_eq!(
        (cluster.joins_granted(), cluster.provisioner.lock(), cluster.machine(3).starts()),
        (granted, None, starts)
    );
    cluster.etcd.remove(cluster.machine(1), STRANGER);
    cluster.set_fault(&[1, 2], None);
    cluster.wait("three voters", || cluster.etcd.three_voters());
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
    assert_eq!(cluster.joins_granted(), granted + 1);
}

/// `cluster status` says that nothing is handed out, why, and what helps.
fn is_refused(cluster: &Watched) -> bool {
    let told = cluster.provisioner.must(&["cluster", "status"]);
    told.contains("frozen, installs and joins are blocked")
        && told.contains("put the newest copy of store.redb back")
}

/// Puts the newest copy back, and waits until the current join is finished.
fn put_newest_back(cluster: &Watched, newest: PathBuf) {
    cluster.provisioner.kill();
    fs::rename(newest, cluster.provisioner.state("store.redb")).unwrap();
    cluster.provisioner.serve();
    cluster.wait("with the newest copy: three voters, the lock is free", || {
        cluster.etcd.three_voters() && cluster.provisioner.lock().is_none()
    });
    assert_eq!(cluster.provisioner.status().cluster.frozen, None);
}
