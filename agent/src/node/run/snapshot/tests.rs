use super::*;
use crate::node::k3s::gate::record::DB;
use crate::node::k3s::gate::testing::{identity, member, saved};
use crate::node::k3s::snapshot_file::tests::sealed;
use crate::testing::{Cluster, loopback, node, shared_status, write_program};
use muster_protocol::ids::Digest;
use muster_protocol::roster::Member;
use muster_protocol::snapshot::{SignedSnapshot, Snapshot};
use std::fs::File;

#[tokio::test]
async fn a_server_without_room_does_not_fill_the_disk_of_etcd() {
    let cluster = Cluster::new();
    let root = node(&cluster, 2);
    saved(1, member()).save(&root).unwrap();
    // A sparse file, which is as large as the free space.
    let database = format!("{DB}/etcd/member/snap/db");
    root.write(&database, b"", 0o600).unwrap();
    File::create(root.path(&database)).unwrap().set_len(root.free_bytes().unwrap()).unwrap();
    write_program(&root, K3S, format!("#!/bin/sh\ntouch {:?}\n", root.path("/saved")).as_bytes());

    let shared = shared_status(&root, 2);
    renew(shared.clone(), Job::Take(identity())).await.unwrap_err();
    let why = shared.snapshot_copy().failure.unwrap();
    assert!(why.contains("MiB of free space") && !root.exists("/saved"), "{why}");
}

/// The cluster was restored from an old copy, because the worker with the newest one was off.
#[tokio::test]
async fn a_restore_from_an_old_copy_does_not_delete_the_newest_one() {
    let cluster = Cluster::new();
    let (id, (worker, newest)) = (cluster.trust.cluster, sealed(&cluster, b"all until the last hour"));
    let (server, mut copy) = sealed(&cluster, b"what was there three weeks ago");
    copy.snapshot = Snapshot { restored: Cluster::number(5), taken_at: 8, ..copy.snapshot };
    copy.signed = SignedSnapshot::new(id, &cluster.node(1), &copy.snapshot);
    let (at_server, at_worker) = (shared_status(&server, 1), shared_status(&worker, 4));
    at_server.set_snapshot(Some(copy.clone()));
    at_worker.set_snapshot(Some(newest.clone()));
    let listener = tokio::net::TcpListener::bind((loopback(71), http::PORT)).await.unwrap();
    let _server = Task::start(http::run(listener, at_server));

    let offer = Offer { copy: copy.clone(), from: vec![loopback(71)] };
    renew(at_worker.clone(), next(&at_worker, vec![offer], None, 0).unwrap()).await.unwrap();
    assert_eq!(snapshot_file::load(&worker.path(SNAPSHOT), id).unwrap(), Some(copy));
    assert_eq!(at_worker.snapshot_copy().taken_at, Some(8));
    let before = worker.path("/var/lib/muster/snapshot-before-restore-7");
    assert_eq!(snapshot_file::load(&before, id).unwrap(), Some(newest));
}

#[tokio::test]
async fn the_download_for_a_restore_is_deleted_when_its_grant_is_gone() {
    let root = node(&Cluster::new(), 1);
    let download = format!("/var/lib/muster/restore-{}", Digest([7; 32]));
    let files = [&download, &format!("{download}.part"), restore::RESTORED, SNAPSHOT];
    files.iter().chain([&GRANT]).for_each(|path| root.write(path, b"", 0o600).unwrap());
    let (mut granted, mut problems) = (GrantedSnapshot::default(), Problems::default());
    granted.fetch(&root, None, None, &mut problems).await;
    assert_eq!(files.map(|path| root.exists(path)), [true; 4]);
    root.remove(GRANT).unwrap();
    granted.fetch(&root, None, None, &mut problems).await;
    assert_eq!(files.map(|path| root.exists(path)), [false, false, true, true]);
}

#[test]
fn only_six_of_many_workers_download_a_snapshot() {
    let cluster = Cluster::new();
    let ((root, copy), mut roster) = (sealed(&cluster, b"etcd"), cluster.roster());
    let worker = roster.nodes[3].clone();
    roster.nodes.extend((6..=20).map(|n| Member { key: cluster.node(n).public(), ..worker.clone() }));
    let downloads = |n: &u8| {
        let shared = shared_status(&root, *n);
        shared.set_roster(roster.clone());
        next(&shared, vec![Offer { copy: copy.clone(), from: vec![Cluster::address(1)] }], None, 0).is_some()
    };
    assert_eq!([1..=3, 4..=20].map(|nodes| nodes.filter(downloads).count()), [3, 6]);
}

#[tokio::test]
async fn a_snapshot_whose_time_k3s_has_rounded_up_is_accepted() {
    let (root, _) = sealed(&Cluster::new(), b"etcd");
    saved(1, member()).save(&root).unwrap();
    let directory = root.path(SNAPSHOTS);
    std::fs::create_dir_all(&directory).unwrap();
    let script = format!("#!/bin/sh\necho etcd >{directory:?}/{HOURLY}-mini-pc-1-$(($(date +%s) + 1))\n");
    write_program(&root, K3S, script.as_bytes());
    let shared = shared_status(&root, 1);
    take(shared.clone(), identity()).await.unwrap();
    assert!(shared.snapshot().is_some());
}

#[tokio::test]
async fn old_snapshots_are_pruned_even_if_the_new_one_fails() {
    let (root, _) = sealed(&Cluster::new(), b"etcd");
    saved(1, member()).save(&root).unwrap();
    write_program(&root, K3S, b"#!/bin/sh\n[ $2 = prune ] && : >$0.pruned\n");
    take(shared_status(&root, 1), identity()).await.unwrap_err();
    assert!(root.exists(&format!("{K3S}.pruned")));
}
