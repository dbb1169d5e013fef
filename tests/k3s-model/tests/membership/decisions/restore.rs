//! Tests when the cluster may be restored from a snapshot, and what follows.

use super::scene::{FENCE, IDENTITY, NEWEST, NOW_MS, Scene, address, member, name, node_seen, outside};
use muster::api::recovery::RestoreOrder;
use muster::cluster::reasons::{Refusal, Wait};
use muster::cluster::record::{Cluster, Record, Restore};
use muster::cluster::restore::ordered;
use muster_protocol::grant::{Action, Start};
use muster_protocol::ids::Digest;
use muster_protocol::keys::Fingerprint;
use muster_protocol::sealed::SealedBox;
use muster_protocol::snapshot::FromSnapshot;
use muster_protocol::wire;

const K3S: &str = "v1.36.3+k3s1";

/// The second server is to start from the snapshot.
fn order() -> RestoreOrder {
    let mut keys: SealedBox = wire::decode(&[[1].as_slice(), &[0; 54]].concat()).unwrap();
    keys.to = Fingerprint([2; 10]);
    RestoreOrder {
        first: name(2),
        k3s: K3S.into(),
        from: FromSnapshot { digest: Digest([5; 32]), bytes: 9, keys },
    }
}

impl Scene {
    fn restore(&self) -> Result<Record, Refusal> {
        self.seen(3, |view| ordered(&self.record, view, &order(), FENCE))
    }
}

#[test]
fn a_restore_is_refused_while_a_server_has_or_sees_newer_data() {
    let mut scene = Scene::new();
    assert_eq!(scene.restore(), Err(Refusal::StillRuns(name(1))));
    scene.latest(1).at_ms = NOW_MS - 16_000;
    scene.report(2).own = None;
    assert_eq!(scene.restore(), Err(Refusal::HasNewerData(name(2))));
    scene.latest(2).at_ms = NOW_MS - 16_000;
    scene.report(3).outside = vec![outside(1, IDENTITY.ca, &[member(1)])];
    assert_eq!(scene.restore(), Err(Refusal::SeesQuorum(name(3), address(1))));
    scene.report(3).outside.clear();
    assert_eq!(scene.restore().unwrap().cluster, Cluster::None);
}

#[test]
fn only_the_chosen_server_starts_and_only_from_the_snapshot() {
    let mut scene = Scene::blank();
    scene.record = scene.restore().unwrap();
    scene.latest(2).key = Fingerprint([9; 10]);
    assert_eq!(scene.decide().waiting[&name(2)], Wait::RestoreOtherKey);
    scene.latest(2).key = order().from.keys.to;
    scene.report(2).outside = vec![outside(1, IDENTITY.ca, &[])];
    assert_eq!(scene.next(), scene.record, "an old server still runs");
    scene.report(2).outside.clear();
    scene.reports.remove(&name(1));
    scene.record = scene.next();
    let grants = scene.decide().grants;
    assert!(
        matches!(grants.as_slice(), [(to, _, Start::Restore { from, .. })] if *to == name(2) && *from == order().from)
    );
}

/// The record is from a backup that knows nothing of the second server's join.
#[test]
fn the_old_node_of_a_lost_server_is_deleted_before_it_joins_but_never_that_of_a_member() {
    let mut scene = Scene::new();
    scene.record.restore = Some(Restore { fence: NEWEST, order: None, awaited: vec![name(2), name(3)] });
    scene.report(1).nodes = (1..=4).map(|n| node_seen(n, false)).collect();
    assert_eq!(scene.decide().commands, [(name(1), Action::DeleteNode { node: name(3) })]);
    assert_eq!(scene.next().change, None);
    scene.report(1).nodes.remove(2);
    let next = scene.next();
    assert_eq!((next.change.unwrap().node, next.restore.unwrap().awaited), (name(3), vec![]));
}
