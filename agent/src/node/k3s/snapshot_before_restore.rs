//! Keeps a node's last snapshot from before a restore. The cluster may have been restored from an older one, for example
//! while this node was off, and the restored cluster's snapshots replace all others.

use super::snapshot_file::SNAPSHOT;
use crate::durable::sync_parent;
use crate::state::{HOME, Root};
use anyhow::Context;
use muster_protocol::ids::{Digest, Number};
use muster_protocol::snapshot::Snapshot;
use std::{fs, io};

/// The Unix time of the snapshot follows.
const PREFIX: &str = "snapshot-before-restore-";
/// The wanted one survives two more wrong restores.
const KEPT: usize = 3;

/// Call this before the copy `old` is replaced by one whose cluster comes from the restore `restored`, and has this
/// `ca`. Another CA means that the old cluster was abandoned.
pub(crate) fn keep_if_restored(
    root: &Root,
    old: &Snapshot,
    restored: Number,
    ca: Digest,
) -> anyhow::Result<()> {
    if old.restored >= restored && old.identity.ca == ca {
        return Ok(());
    }
    let path = |taken_at: u64| root.path(HOME).join(format!("{PREFIX}{taken_at}"));
    // A link needs no space, and the node still has its copy if no new one comes.
    match fs::hard_link(root.path(SNAPSHOT), path(old.taken_at)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound) => {}
        linked => linked
            .and_then(|()| sync_parent(&path(old.taken_at)))
            .context("cannot keep the snapshot from before the restore")?,
    }
    let time = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(PREFIX)?.parse().ok();
    let mut others: Vec<u64> = fs::read_dir(root.path(HOME))?.flatten().filter_map(time).collect();
    others.retain(|taken_at| *taken_at != old.taken_at);
    others.sort_unstable();
    for taken_at in others.into_iter().rev().skip(KEPT - 1) {
        if let Err(error) = fs::remove_file(path(taken_at)) {
            tracing::warn!(taken_at, %error, "cannot delete a snapshot from before an earlier restore");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::k3s::snapshot_file::tests::sealed;
    use crate::testing::Cluster;

    #[test]
    fn the_last_snapshot_of_an_abandoned_cluster_is_kept() {
        let (root, kept) = sealed(&Cluster::new(), b"etcd");
        keep_if_restored(&root, &kept.snapshot, kept.snapshot.restored, Digest::of(b"new CA")).unwrap();
        assert!(root.exists(&format!("{HOME}/{PREFIX}{}", kept.snapshot.taken_at)));
    }

    #[test]
    fn a_restore_keeps_a_copy_and_only_the_last_three_stay() {
        let (root, kept) = sealed(&Cluster::new(), b"etcd");
        // Each is kept twice, as after a failed download. The last one is renewed without a restore.
        for (taken_at, from, to) in [(8, 1, 2), (9, 2, 3), (10, 3, 4), (11, 4, 5), (12, 5, 5)] {
            let old = Snapshot { taken_at, restored: Cluster::number(from), ..kept.snapshot.clone() };
            (0..2).for_each(|_| keep_if_restored(&root, &old, Cluster::number(to), old.identity.ca).unwrap());
        }
        let is_kept = [8, 9, 10, 11, 12].map(|taken_at| root.exists(&format!("{HOME}/{PREFIX}{taken_at}")));
        assert_eq!(is_kept, [false, true, true, true, false]);
    }
}
