use super::cluster::Servers;
use super::sim::World;
use crate::api::recovery::SnapshotPart;
use muster_protocol::status::SnapshotCopy;

/// What the status says after `minutes`, in which s1 has reported `copy`.
fn told(servers: &mut Servers, minutes: u64, copy: Option<SnapshotCopy>) -> SnapshotPart {
    servers.world.pass(minutes * 60_000);
    servers.copy = copy;
    servers.first_is_well();
    servers.world.tick_after(0);
    servers.world.status().cluster.snapshot.unwrap()
}

#[test]
fn a_missing_snapshot_is_a_warning_but_not_before_the_first_one_is_overdue() {
    let world = World::ready();
    assert_eq!(world.status().cluster.snapshot, None, "there is no cluster");
    let servers = &mut Servers::new();
    assert_eq!(told(servers, 0, None), SnapshotPart::default());
    assert_eq!(told(servers, 14, None), SnapshotPart::default());
    assert!(told(servers, 2, None).warning.unwrap().starts_with("no node reports a snapshot of etcd"));

    let taken_at = servers.world.now.unix();
    let part = told(servers, 0, Some(SnapshotCopy { taken_at: Some(taken_at), failure: None }));
    assert_eq!((part.taken_unix_ms, part.copies), (Some(taken_at * 1000), 1));
    assert!(part.warning.unwrap().starts_with("no worker reports"), "only a server has it");
}
