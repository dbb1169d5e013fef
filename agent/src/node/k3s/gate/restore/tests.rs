use super::super::local::LocalState;
use super::super::refusal::GateRefusal;
use super::super::tests::{give, pass, write_wal};
use super::super::{GateError, testing};
use super::*;
use crate::state::{Numbers, SEEN};
use crate::testing::{Cluster, cluster::online_key, node};

fn restored(cluster: &Cluster, n: u64) -> Signed<Restored> {
    cluster.sign(&Restored { fence: Cluster::number(n) })
}

#[tokio::test]
async fn a_server_from_before_the_restore_never_starts_and_keeps_its_data_aside() {
    let cluster = Cluster::new();
    let root = node(&cluster, 2);
    write_wal(&root, "mini-pc-2-1a2b3c4d");
    testing::saved(5, testing::member()).save(&root).unwrap();
    let preview = || LocalState::read(&root).unwrap().preview(&root);
    assert!(receive(&root, &cluster.trust, &restored(&cluster, 4)).unwrap());
    assert!(preview().is_ok(), "it has joined after that restore");
    assert!(receive(&root, &cluster.trust, &restored(&cluster, 9)).unwrap());
    assert!(matches!(pass(&root).await, Err(GateError::Refused(GateRefusal::BeforeRestore))));

    move_aside(&root, Cluster::number(9)).unwrap();
    assert!(root.exists(&format!("{DB}-before-{}/etcd/member/wal/0.wal", Cluster::number(9))));
    assert!(matches!(preview(), Err(GateError::Refused(GateRefusal::NoGrant))));
    give(&root, &cluster, &testing::join_grant(8));
    assert!(matches!(preview(), Err(GateError::Refused(GateRefusal::StaleFence { .. }))));
    give(&root, &cluster, &testing::join_grant(10));
    assert!(preview().is_ok());
}

#[test]
fn only_the_present_online_key_can_say_that_the_cluster_was_restored() {
    let cluster = Cluster::new();
    let (root, id) = (node(&cluster, 4), cluster.trust.cluster);
    let take = |signed: &Signed<Restored>| receive(&root, &cluster.trust, signed).unwrap();
    let statement = Restored { fence: Cluster::number(9) };
    let unreachable = Restored { fence: Number { delegation: u32::MAX, ..statement.fence } };
    assert!(!take(&Signed::by_key(id, &cluster.node(1), &statement)));
    assert!(!take(&Signed::by_online(id, &online_key(id, 77, 9), &statement)));
    assert!(!take(&cluster.sign(&unreachable)));
    assert!(take(&restored(&cluster, 9)) && !take(&restored(&cluster, 9)) && !take(&restored(&cluster, 8)));
    root.save(SEEN, &Numbers { delegation: cluster.online.number + 1, ..root.numbers().unwrap() }).unwrap();
    assert!(!take(&restored(&cluster, 10)));
    assert_eq!(fence(&root, &cluster.trust), Cluster::number(9));
}
