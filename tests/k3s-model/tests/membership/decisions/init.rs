//! Tests how the first server makes the cluster, only once: what prevents it, who gets the grant, and when it is done.

use super::scene::{
    Change, FENCE, IDENTITY, NEWEST, NOW_MS, OTHER, Obstacle, Scene, TOO_NEW, address, member, name,
    node_seen, outside, own,
};
use muster::cluster::phases::Work;
use muster::cluster::reasons::{NotBlank, Wait};
use muster::cluster::record::Cluster;
use muster_protocol::etcd::{EtcdMember, GateRecord};
use muster_protocol::grant::Start;
use muster_protocol::ids::Number;

#[test]
fn if_all_are_blank_only_the_first_gets_a_grant_and_only_after_the_record_is_saved() {
    let mut scene = Scene::blank();
    let decision = scene.decide();
    assert!(decision.grants.is_empty());
    scene.record = decision.record.unwrap();
    let lock = scene.record.change.clone().unwrap();
    assert_eq!((&lock.node, &lock.work), (&name(1), &Work::INIT));
    let Cluster::Initialising { node, nonce, installation } = &scene.record.cluster else { panic!() };
    assert_eq!((node, *installation), (&name(1), FENCE));
    let init = Start::Init { nonce: *nonce, installation: *installation };
    let decision = scene.decide();
    assert_eq!(decision.grants, [(name(1), lock.fence, init)]);
    assert_eq!(decision.record, None, "asked again it is the same init");
}

#[test]
fn each_obstacle_alone_keeps_the_cluster_from_being_made() {
    // With each of these, the third server is not blank.
    let third = |why: fn(_) -> NotBlank| Wait::NotMade(why(name(3)));
    let obstacles: &[Obstacle] = &[
        (
            "silence",
            |s| drop(s.reports.remove(&name(3))),
            third(|node| NotBlank::NeverReported(node, NOW_MS)),
        ),
        ("a WAL", |s| s.report(3).data.wal = true, third(NotBlank::HasData)),
        ("a tombstone", |s| s.report(3).data.tombstone = true, third(NotBlank::HasData)),
        ("SQLite", |s| s.report(3).data.state_db = true, third(NotBlank::HasData)),
        (
            "an earlier start",
            |s| s.report(3).record = GateRecord::Joining { fence: FENCE },
            third(NotBlank::StartedBefore),
        ),
        ("a grant of another time", |s| s.report(3).granted = Some(FENCE), third(NotBlank::HasGrant)),
        ("a running etcd", |s| s.report(3).own = Some(own(3)), third(NotBlank::RunsK3s)),
        (
            "a cluster somewhere",
            |s| s.report(3).outside.push(outside(99, OTHER.ca, &[])),
            third(|node| NotBlank::SeesCluster(node, address(99))),
        ),
        (
            "an old copy of the store",
            |s| s.latest(3).seen_fence = TOO_NEW,
            Wait::OldStore(name(3), TOO_NEW, NEWEST),
        ),
    ];
    for (what, breaks, why) in obstacles {
        let mut scene = Scene::blank();
        breaks(&mut scene);
        let decision = scene.decide();
        assert_eq!((decision.record, decision.grants.len()), (None, 0), "{what}");
        assert_eq!(decision.waiting.get(&name(1)), Some(why), "{what}");
    }
}

#[test]
fn an_operator_may_allow_the_init_without_a_server_that_cannot_answer() {
    let mut scene = Scene::blank();
    scene.reports.remove(&name(3));
    scene.record.without.push(name(3));
    assert!(matches!(scene.next().cluster, Cluster::Initialising { .. }));
}

#[test]
fn only_the_disk_that_began_the_init_continues_it() {
    let lost: &[Change] = &[
        ("a disk of another order", |s| s.latest(1).installation = Number { n: FENCE.n + 1, ..FENCE }),
        ("unknown data", |s| s.report(1).data.wal = true),
        ("another init", |s| s.report(1).record = GateRecord::Initialising { nonce: [1; 16] }),
        ("a join", |s| s.report(1).record = GateRecord::Joining { fence: FENCE }),
    ];
    for (what, breaks) in lost {
        let mut scene = Scene::initialising();
        breaks(&mut scene);
        let decision = scene.decide();
        assert_eq!((decision.record, decision.grants.len()), (None, 0), "{what}");
        assert_eq!(decision.waiting[&name(1)], Wait::FirstDiskGone(name(1)), "{what}");
    }
}

/// Whatever the others report, no second server makes the cluster.
#[test]
fn the_others_wait_for_a_first_server_that_is_silent() {
    let mut scene = Scene::initialising();
    scene.reports.remove(&name(1));
    let decision = scene.decide();
    assert_eq!((decision.record, decision.grants.len()), (None, 0));
    assert_eq!(decision.waiting[&name(2)], Wait::Initialising(name(1)));
}

#[test]
fn the_cluster_is_made_only_when_its_one_voter_leads_and_is_ready() {
    let less: &[Change] = &[
        ("a learner", |s| s.own(1).learner = true),
        ("no leader", |s| s.own(1).leader = None),
        ("unhealthy", |s| s.own(1).healthy = false),
        ("no API", |s| s.own(1).ready = false),
        ("no Node", |s| s.report(1).nodes.clear()),
        ("a Node that is not ready", |s| s.report(1).nodes = vec![node_seen(1, false)]),
        ("a list with another", |s| s.own(1).members = Ok(vec![member(1), member(2)])),
        ("a list of another", |s| s.own(1).members = Ok(vec![EtcdMember { id: 1, ..member(2) }])),
        ("no list", |s| s.own(1).members = Err("no leader".into())),
    ];
    for (what, breaks) in less {
        let mut scene = Scene::initialising();
        scene.first_leads();
        breaks(&mut scene);
        let next = scene.next();
        assert!(matches!(next.cluster, Cluster::Initialising { .. }) && next.change.is_some(), "{what}");
    }
    let mut scene = Scene::initialising();
    scene.first_leads();
    let next = scene.next();
    assert_eq!((next.cluster, next.change), (Cluster::Up { identity: IDENTITY }, None));
}
