//! Tests single decisions on hand-made reports: each obstacle alone, and what releases a lock. The simulation runs
//! reach these cases too, but there the gate and k3s often make a wrong decision harmless.

/// Before there is a cluster.
mod init;
/// After a lost quorum, or a lost cluster.
mod recover;
/// A node leaves the cluster.
mod replace;
/// After all servers were lost.
mod restore;
/// Makes the reports of three servers.
mod scene;
/// A node changes its system.
mod system;
/// A node changes its version.
mod upgrade;

use muster::cluster::phases::{JoinPhase, Work};
use muster::cluster::reasons::Wait;
use muster_protocol::etcd::{ClusterIdentity, EtcdMember, GateRecord, ServerReport};
use muster_protocol::grant::{Action, Start};
use scene::{
    FENCE, IDENTITY, NEWEST, NOW_MS, NOW_UNIX, OTHER, Obstacle, STRANGER, Scene, TOO_NEW, address, blank,
    latest, learner, member, name, node_seen, outside, unstarted,
};

#[test]
fn a_server_that_asks_gets_the_lock_first_and_its_grant_only_after_the_record_is_saved() {
    let mut scene = Scene::new();
    let decision = scene.decide();
    assert!(decision.grants.is_empty());
    scene.record = decision.record.unwrap();
    let lock = scene.record.change.clone().unwrap();
    assert_eq!((&lock.node, &lock.work), (&name(3), &Work::JOIN));
    let voters = vec![(name(1), address(1)), (name(2), address(2))];
    let join = Start::Join { identity: IDENTITY, voters };
    assert_eq!(scene.decide().grants, [(name(3), lock.fence, join)]);
}

#[test]
fn each_obstacle_alone_prevents_a_join_and_is_named() {
    let obstacles: &[Obstacle] = &[
        // Obstacles in the member list.
        (
            "a started learner",
            |s| s.also_listed(EtcdMember { peer: Some(address(STRANGER)), ..learner(9) }),
            Wait::Learner("mini-pc-9".into()),
        ),
        ("an unstarted stranger", |s| s.also_listed(unstarted(STRANGER)), Wait::MemberNotStarted(99)),
        (
            "a started stranger",
            |s| s.also_listed(member(STRANGER)),
            Wait::MemberNotDeclared("mini-pc-99".into()),
        ),
        (
            "it is listed by name",
            |s| s.also_listed(EtcdMember { peer: None, ..member(3) }),
            Wait::OldMemberListed(name(3), 3),
        ),
        ("it is listed by address", |s| s.also_listed(unstarted(3)), Wait::MemberNotStarted(3)),
        ("two lists", |s| s.own(2).members = Ok(vec![member(2)]), Wait::ListsDiffer(name(2), name(1))),
        ("no list", |s| (1..=2).for_each(|n| s.own(n).members = Err("busy".into())), Wait::NoMemberList),
        (
            "no list and no leader",
            |s| {
                (1..=2).for_each(|n| {
                    s.own(n).members = Err("no leader".into());
                    s.own(n).leader = None;
                });
            },
            Wait::NoLeader,
        ),
        // At the voters.
        ("a voter without etcd", |s| s.report(2).own = None, Wait::EtcdSilent(name(2))),
        ("a voter of 6 s ago", |s| s.latest(2).at_ms = NOW_MS - 6_000, Wait::StaleReport(name(2))),
        ("an unhealthy voter", |s| s.own(2).healthy = false, Wait::EtcdUnhealthy(name(2))),
        ("one that calls itself a learner", |s| s.own(2).learner = true, Wait::NotTheListedVoter(name(2))),
        ("one with another id", |s| s.own(2).member_id = 8, Wait::NotTheListedVoter(name(2))),
        ("no leader", |s| s.own(2).leader = None, Wait::KnowsNoLeader(name(2))),
        ("two leaders", |s| s.own(2).leader = Some(2), Wait::LeadersDiffer),
        ("voters apart", |s| s.own(2).connected.clear(), Wait::NotConnected(name(2), name(1))),
        (
            "another cluster's id",
            |s| s.own(2).identity = Some(ClusterIdentity { cluster_id: 8, ..IDENTITY }),
            Wait::InOtherCluster(name(2)),
        ),
        (
            "another CA somewhere",
            |s| s.report(3).outside.push(outside(STRANGER, OTHER.ca, &[])),
            Wait::SeesOtherCluster(name(3), address(STRANGER)),
        ),
        // At the joining server.
        ("SQLite", |s| s.report(3).data.state_db = true, Wait::DiskHasSqlite),
        ("unknown data", |s| s.report(3).data.wal = true, Wait::DiskHasForeignData),
        (
            "another cluster's disk",
            |s| {
                s.report(3).record =
                    GateRecord::Member { identity: OTHER, name: "x".into(), address: address(3) }
            },
            Wait::DiskInOtherCluster,
        ),
        (
            "a cluster of its own",
            |s| s.report(3).record = GateRecord::Initialising { nonce: [1; 16] },
            Wait::DiskBeganCluster,
        ),
        // At any server.
        ("an unknown clock", |s| s.report(3).clock_offset_ms = None, Wait::ClockUnknown(name(3))),
        ("a voter's clock", |s| s.report(1).clock_offset_ms = Some(-1_001), Wait::ClockOff(name(1), -1_001)),
        (
            "the lowest offset",
            |s| s.report(1).clock_offset_ms = Some(i64::MIN),
            Wait::ClockOff(name(1), i64::MIN),
        ),
        ("no snapshot since the last change", |s| s.record.changed_at = NOW_UNIX, Wait::Snapshot),
        (
            "the store is an old copy",
            |s| s.latest(1).seen_fence = TOO_NEW,
            Wait::OldStore(name(1), TOO_NEW, NEWEST),
        ),
    ];
    for (what, breaks, why) in obstacles {
        let mut scene = Scene::new();
        breaks(&mut scene);
        let decision = scene.decide();
        assert_eq!(scene.next().change, None, "{what}");
        assert!(decision.grants.is_empty(), "{what}");
        assert_eq!(decision.waiting.get(&name(3)), Some(why), "{what}");
    }
}

#[test]
fn a_missing_snapshot_is_ordered_from_the_leader_once() {
    let mut scene = Scene::new();
    (1..=2).for_each(|n| scene.report(n).newest_snapshot = None);
    let commands = scene.decide().commands;
    assert!(
        matches!(commands.as_slice(), [(leader, Action::Snapshot { .. })] if *leader == name(1)),
        "{commands:?}"
    );
}

#[test]
fn a_server_that_has_never_reported_prevents_a_join() {
    let mut scene = Scene::new();
    scene.all_list(&[member(1)]);
    scene.reports.remove(&name(2));
    let decision = scene.decide();
    assert_eq!(scene.next().change, None);
    assert_eq!(decision.waiting[&name(3)], Wait::ThirdServerMissing(name(2)));

    let mut scene = Scene::new();
    scene.all_list(&[member(1), member(2)]);
    scene.reports.remove(&name(2));
    assert_eq!(scene.decide().waiting[&name(3)], Wait::NeverReported(name(2), NOW_MS));
}

/// A store that was restored from a copy does not know the locks it gave since. The node that holds such a grant does.
#[test]
fn a_server_with_a_grant_that_the_record_does_not_know_joins_first_and_alone() {
    let mut scene = Scene::new();
    scene.all_list(&[member(1)]);
    *scene.report(2) = ServerReport::blank();
    scene.latest(2).wants_grant = true;
    scene.latest(3).wants_grant = true;
    let holder = |scene: &Scene| scene.next().change.map(|lock| lock.node);
    assert_eq!(holder(&scene), Some(name(2)), "the first that asks");
    scene.report(3).granted = Some(FENCE);
    assert_eq!(holder(&scene), Some(name(3)), "it gets a newer one");
    scene.latest(3).wants_grant = false;
    assert_eq!(holder(&scene), None, "it is about to start");
    assert_eq!(scene.decide().waiting[&name(2)], Wait::JoinsFirst(name(3)));
    scene.latest(3).at_ms = NOW_MS - 60_000;
    assert_eq!(holder(&scene), None, "also when it has been silent since");
}

#[test]
fn a_server_keeps_the_lock_until_all_list_it_as_a_voter_and_it_is_ready() {
    let mut added = Scene::joining(JoinPhase::Begun);
    added.also_listed(unstarted(3));
    added.assert_locked("added");
    assert_eq!(added.next().change.unwrap().work, Work::Join { phase: JoinPhase::Listed });

    let mut started = Scene::joining(JoinPhase::Listed);
    started.also_listed(learner(3));
    started.third_runs(true);
    started.assert_locked("a learner");
    assert_eq!(started.next().change.unwrap().work, Work::Join { phase: JoinPhase::Started });

    let mut votes = Scene::joining(JoinPhase::Started);
    votes.also_listed(member(3));
    votes.third_runs(false);
    votes.assert_locked("a voter whose Node is not there");
    votes.report(3).nodes = vec![node_seen(3, false)];
    votes.assert_locked("a voter whose Node is not ready");
    votes.report(3).nodes = vec![node_seen(3, true)];
    votes.own(3).ready = false;
    votes.assert_locked("a voter whose API is not ready");
    votes.own(3).ready = true;
    votes.own(1).connected = vec![2];
    votes.assert_locked("a voter that the first does not hear");
    votes.own(1).connected = vec![2, 3];
    votes.latest(3).at_ms = NOW_MS - 6_000;
    votes.assert_locked("a voter that fell silent");
    votes.latest(3).at_ms = NOW_MS;

    let decision = votes.decide();
    assert_eq!(decision.events, ["mini-pc-3 is a voter; the lock is released"]);
    let next = decision.record.unwrap();
    assert_eq!((next.change, next.changed_at), (None, NOW_UNIX));
}

/// Its power was cut after it was listed and before its etcd started. It has no data, so only the grant lets it start
/// again. (After five minutes, the leader's k3s would remove it from the list, and the join would begin again.)
#[test]
fn a_listed_server_that_has_not_started_gets_its_grant_again() {
    let mut scene = Scene::joining(JoinPhase::Listed);
    scene.also_listed(unstarted(3));
    let grants = scene.decide().grants;
    assert!(
        matches!(grants.as_slice(), [(node, FENCE, Start::Join { .. })] if *node == name(3)),
        "{grants:?}"
    );
    scene.assert_locked("added and cut");
    // The same if it has started once, whatever its own etcd lists.
    scene.also_listed(learner(3));
    scene.third_runs(true);
    scene.own(3).members = Ok(vec![member(3)]);
    scene.latest(3).wants_grant = true;
    assert_eq!(scene.decide().grants.len(), 1, "{:?}", scene.decide().waiting);
}

#[test]
fn the_others_must_be_healthy_for_each_further_grant() {
    let mut scene = Scene::joining(JoinPhase::Listed);
    scene.also_listed(unstarted(3));
    scene.own(2).healthy = false;
    assert!(scene.decide().grants.is_empty());
    scene.assert_locked("beside an unhealthy voter");
}

#[test]
fn a_joiner_that_started_and_was_evicted_loses_the_lock() {
    // Even if it is silent now: its disk was last seen with a WAL, which cannot join again under this fence.
    let mut silent = Scene::joining(JoinPhase::Started);
    silent.third_runs(true);
    silent.latest(3).at_ms = NOW_MS - 60_000;
    let decision = silent.decide();
    assert_eq!(decision.events, ["mini-pc-3 is no longer an etcd member; the lock is released"]);
    assert_eq!(decision.record.unwrap().change, None);
    // A disk that was replaced since then can join, so it keeps the lock. So does a server that has not reported yet.
    let mut replaced = Scene::joining(JoinPhase::Started);
    replaced.assert_locked("a disk without data");
    replaced.reports.remove(&name(3));
    replaced.assert_locked("no report since the provisioner started");
    // Or it was added again after the voters reported. It has read a newer list itself.
    let mut again = Scene::joining(JoinPhase::Started);
    again.third_runs(true);
    again.report(3).outside = vec![outside(1, IDENTITY.ca, &[member(1), member(2), learner(3)])];
    again.assert_locked("added anew");
    again.latest(3).at_ms = NOW_MS - 6_000;
    again.assert_locked("silent, but only for a short time");
    again.latest(3).at_ms = NOW_MS;
    again.report(3).outside = vec![outside(1, IDENTITY.ca, &[member(1), member(2)])];
    assert_eq!(again.next().change, None, "it has read that it is gone");
    // No report said that it was listed, but its disk has a WAL under this fence, and a voter's list is without it.
    let mut missed = Scene::joining(JoinPhase::Listed);
    missed.report(3).data.wal = true;
    missed.report(3).outside = vec![outside(1, IDENTITY.ca, &[member(1), member(2)])];
    assert_eq!(missed.next().change, None);
    // The voters do list it, so that list was older.
    missed.also_listed(learner(3));
    missed.assert_locked("listed after all");
}

#[test]
fn a_joiner_that_never_started_keeps_the_lock_and_tries_again_under_it() {
    for phase in [JoinPhase::Begun, JoinPhase::Listed] {
        let scene = Scene::joining(phase);
        scene.assert_locked("in no list");
        assert_eq!(scene.decide().grants.len(), 1);
    }
}

/// A restored record does not know the join, but the joiner's disk does.
#[test]
fn a_join_that_only_the_disk_knows_is_completed_before_another_begins() {
    let mut scene = Scene::new();
    scene.all_list(&[member(1)]);
    scene.reports.insert(name(2), latest(2, blank()).into());
    scene.latest(2).wants_grant = true;
    scene.report(3).record = GateRecord::Joining { fence: FENCE };
    assert_eq!(scene.next().change.unwrap().node, name(3));
    assert_eq!(scene.decide().waiting[&name(2)], Wait::JoinsFirst(name(3)));
}
