use super::*;
use crate::detect;
use crate::node::k3s::gate::record::DB;
use crate::node::k3s::gate::testing::{identity, member, saved};
use crate::testing::{Cluster, node};
use std::fs::File;

fn shared(root: &Root, cluster: &Cluster, n: u8) -> Arc<SharedStatus> {
    let inventory = detect::inventory(root.as_path());
    Arc::new(SharedStatus::new(root.clone(), cluster.trust.clone(), cluster.node(n), inventory))
}

#[tokio::test]
async fn a_server_without_room_does_not_fill_the_disk_of_etcd() {
    let cluster = Cluster::new();
    let root = node(&cluster, 2);
    saved(1, member()).save(&root).unwrap();
    // A sparse file, which is as large as the free space.
    let database = format!("{DB}/etcd/member/snap/db");
    root.write(&database, b"", 0o600).unwrap();
    File::create(root.path(&database)).unwrap().set_len(root.free_bytes().unwrap()).unwrap();
    root.write(K3S, format!("#!/bin/sh\ntouch {:?}\n", root.path("/saved")).as_bytes(), 0o755).unwrap();

    let why = renew(shared(&root, &cluster, 2), Job::Take(identity())).await.unwrap_err().to_string();
    assert!(why.contains("MiB of free space") && !root.exists("/saved"), "{why}");
}
