//! Tests how the first server makes the cluster, only once: what prevents it, who gets the grant, and when it is done.

use super::scene::{
    Change, FENCE, IDENTITY, NEWEST, OTHER, Obstacle, Scene, member, name, node_seen, outside, own,
};
use muster::cluster::phases::Work;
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

/// With each of these, the third server is not blank.
const OBSTACLES: &[Obstacle] = &[
    ("silence", |s| drop(s.reports.remove(&name(3))), "mini-pc-3 has not answered"),
    ("a WAL", |s| s.report(3).data.wal = true, "mini-pc-3 already holds k3s data"),
    ("a tombstone", |s| s.report(3).data.tombstone = true, "mini-pc-3 already holds k3s data"),
    ("SQLite", |s| s.report(3).data.state_db = true, "mini-pc-3 already holds k3s data"),
    (
        "an earlier start",
        |s| s.report(3).record = GateRecord::Joining { fence: FENCE },
        "mini-pc-3 was started for a cluster before",
    ),
    (
        "a grant of another time",
        |s| s.report(3).granted = Some(FENCE),
        "mini-pc-3 holds a grant that it has not used yet",
    ),
    ("a running etcd", |s| s.report(3).own = Some(own(3)), "k3s answers on mini-pc-3"),
    (
        "a cluster somewhere",
        |s| s.report(3).outside.push(outside(99, OTHER.ca, &[])),
        "mini-pc-3 sees a cluster at 10.77.0.99",
    ),
    (
        "an old copy of the store",
        |s| s.latest(3).seen_fence = Number { n: NEWEST.n + 1, ..NEWEST },
        "it is an old copy",
    ),
];

#[test]
fn each_obstacle_alone_keeps_the_cluster_from_being_made() {
    for (what, breaks, words) in OBSTACLES {
        let mut scene = Scene::blank();
        breaks(&mut scene);
        let decision = scene.decide();
        assert_eq!((decision.record, decision.grants.len()), (None, 0), "{what}");
        let why = decision.waiting.get(&name(1));
        assert!(why.is_some_and(|why| why.contains(words)), "{what}: {why:?}");
    }
}

#[test]
fn a_person_may_allow_the_init_without_a_server_that_cannot_answer() {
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
        let why = &decision.waiting[&name(1)];
        assert!(why.contains("hint: muster cluster init --abandon mini-pc-1"), "{what}: {why}");
    }
}

/// Whatever the others report, no second server makes the cluster.
#[test]
fn the_others_wait_for_a_first_server_that_is_silent() {
    let mut scene = Scene::initialising();
    scene.reports.remove(&name(1));
    let decision = scene.decide();
    assert_eq!((decision.record, decision.grants.len()), (None, 0));
    assert!(decision.waiting[&name(2)].contains("mini-pc-1 is making the cluster"));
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
