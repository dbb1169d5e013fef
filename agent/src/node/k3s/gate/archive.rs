//! Archives old datastores before a join, copies one before a recovery, and deletes the oldest of them.

use super::record::DB;
use crate::node::probe::HOURLY;
use crate::remove::remove_tree;
use crate::state::{Root, StateError};
use muster_protocol::ids::Number;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

/// How many old datastores are kept. Each failed join can leave a worthless one, so the last good one
/// survives two failed joins. More would take too much space: each can have 2 GiB, and as much in a snapshot.
pub(super) const KEPT: usize = 3;

/// How the names of automatic snapshots begin: k3s's scheduled ones, those before a change, and the hourly one.
const AUTOMATIC: [&str; 3] = ["etcd-snapshot-", "muster-", HOURLY];

/// Renames the whole datastore, so that k3s does not find it, and deletes all but the newest [`KEPT`]. If
/// deleting fails, the join goes on, and the next call tries again.
pub(super) fn archive(root: &Root, fence: Number) -> Result<(), StateError> {
    let db = root.path(DB);
    let path = db.with_file_name(free_name(root, fence));
    let moved = fs::rename(&db, &path).and_then(|()| crate::durable::sync_parent(&db));
    moved.map_err(|source| StateError::Write { path, source })?;
    delete_surplus(root);
    Ok(())
}

/// A name for the next old datastore under this fence.
pub(super) fn free_name(root: &Root, fence: Number) -> String {
    let known = archives(root);
    let again = known.iter().filter(|archive| archive.fence == fence).map(|archive| archive.again + 1).max();
    Archive { fence, again: again.unwrap_or(1) }.name()
}

/// Copies etcd's files into this directory beside the datastore. The directory is there only when it is complete.
/// It deletes no old datastore, because the recovery may need a snapshot in one.
pub(super) fn archive_copy(root: &Root, name: &str) -> Result<(), StateError> {
    let db = root.path(DB);
    let (half, path) = (db.with_file_name("db-copy.part"), db.with_file_name(name));
    let copied = remove_tree(&half)
        .and_then(|()| copy_folder(&db.join("etcd"), &half.join("etcd")))
        .and_then(|()| replace(&half, &path));
    copied.map_err(|source| StateError::Write { path, source })
}

/// Puts etcd's files back from the copy, which stays.
pub(super) fn restore_copy(root: &Root, name: &str) -> Result<(), StateError> {
    let db = root.path(DB);
    let (half, path) = (db.join("etcd.part"), db.join("etcd"));
    let copied = remove_tree(&half)
        .and_then(|()| copy_folder(&db.with_file_name(name).join("etcd"), &half))
        .and_then(|()| remove_tree(&path))
        .and_then(|()| replace(&half, &path));
    copied.map_err(|source| StateError::Write { path, source })
}

fn replace(half: &Path, path: &Path) -> io::Result<()> {
    nix::unistd::sync();
    fs::rename(half, path)?;
    crate::durable::sync_parent(path)
}

fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).recursive(true).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// The bytes in a directory.
pub(super) fn size(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let one = |entry: fs::DirEntry| match entry.metadata() {
        Ok(facts) if facts.is_dir() => size(&entry.path()),
        Ok(facts) => facts.len(),
        Err(_) => 0,
    };
    entries.map(one).sum()
}

pub(super) fn delete_surplus(root: &Root) {
    for old in surplus(archives(root)) {
        let path = root.path(DB).with_file_name(old.name());
        if let Err(error) = remove_tree(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot delete an old datastore; it is no longer needed");
        }
    }
    for kept in archives(root) {
        let path = root.path(DB).with_file_name(kept.name());
        if let Err(error) = prune_snapshots(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot delete the snapshots of an old datastore");
        }
    }
}

/// Deletes an old datastore's automatic snapshots, which k3s no longer prunes. The newest complete one stays, because the
/// database may be damaged. So do those that an operator took, and all behind a link or on another mount.
fn prune_snapshots(archive: &Path) -> io::Result<()> {
    let (folder, device) = (archive.join("snapshots"), archive.metadata()?.dev());
    if !folder.symlink_metadata().is_ok_and(|facts| facts.is_dir() && facts.dev() == device) {
        return Ok(());
    }
    let mut automatic = Vec::new();
    for entry in fs::read_dir(&folder)?.flatten() {
        let (name, facts) = (entry.file_name().to_string_lossy().into_owned(), entry.metadata()?);
        if facts.is_file() && AUTOMATIC.iter().any(|prefix| name.starts_with(prefix)) {
            automatic.push((!name.ends_with(".part"), facts.modified()?, entry.path()));
        }
    }
    automatic.sort();
    automatic.iter().rev().skip(1).try_for_each(|(_, _, path)| fs::remove_file(path))
}

/// The name of an old datastore: `db-before-<fence>`, followed by `-2`, `-3` … if one grant moved several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Archive {
    fence: Number,
    again: u32,
}

const PREFIX: &str = "db-before-";

impl Archive {
    fn name(self) -> String {
        match self.again {
            1 => format!("{PREFIX}{}", self.fence),
            again => format!("{PREFIX}{}-{again}", self.fence),
        }
    }

    /// Accepts only names made by [`Self::name`]. Other directories belong to somebody else.
    fn parse(name: &str) -> Option<Self> {
        let (fence, again) = match name.strip_prefix(PREFIX)?.split_once('-') {
            Some((fence, again)) => (fence, again.parse().ok()?),
            None => (name.strip_prefix(PREFIX)?, 1),
        };
        Some(Self { fence: fence.parse().ok()?, again }).filter(|archive| archive.name() == name)
    }
}

/// All but the newest [`KEPT`]. They are compared by number, because the clock may have been wrong.
fn surplus(mut archives: Vec<Archive>) -> Vec<Archive> {
    archives.sort();
    archives.truncate(archives.len().saturating_sub(KEPT));
    archives
}

fn archives(root: &Root) -> Vec<Archive> {
    let Some(Ok(entries)) = root.path(DB).parent().map(fs::read_dir) else { return Vec::new() };
    let named = |entry: fs::DirEntry| {
        // We never make links.
        let folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        Archive::parse(entry.file_name().to_str()?).filter(|_| folder)
    };
    entries.flatten().filter_map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::super::record::read_datastore;
    use super::*;
    use crate::testing::{Cluster, Scratch, scratch};

    fn fill(root: &Scratch, tag: &str) {
        fs::create_dir_all(root.path(DB).join("etcd/member/wal")).unwrap();
        fs::write(root.path(DB).join("tag"), tag).unwrap();
    }

    fn tags(root: &Scratch) -> Vec<String> {
        let mut archives = archives(root);
        archives.sort();
        let tag = |archive: Archive| root.path(DB).with_file_name(archive.name()).join("tag");
        archives.into_iter().map(|archive| fs::read_to_string(tag(archive)).unwrap()).collect()
    }

    #[test]
    fn data_is_moved_whole_and_never_over_an_earlier_one() {
        let root = scratch();
        for round in ["a", "b", "c"] {
            fill(&root, round);
            archive(&root, Cluster::number(7)).unwrap();
            assert!(read_datastore(&root).data.is_empty());
        }
        assert_eq!(tags(&root), ["a", "b", "c"]);
    }

    #[test]
    fn the_newest_stay_and_the_only_one_always_does() {
        let root = scratch();
        // Numbers above ten, so that comparing as text would fail. One grant moves several.
        for (fence, tag) in [(8, "a"), (9, "b"), (10, "c"), (10, "d"), (10, "e"), (11, "f")] {
            fill(&root, tag);
            archive(&root, Cluster::number(fence)).unwrap();
            assert_eq!(tags(&root).last().map(String::as_str), Some(tag));
        }
        assert_eq!(tags(&root), ["d", "e", "f"]);
        assert_eq!(surplus(vec![Archive { fence: Cluster::number(1), again: 1 }]), []);
        // Free names are not reused, because they would sort before older ones.
        fill(&root, "g");
        archive(&root, Cluster::number(10)).unwrap();
        assert_eq!(tags(&root), ["e", "g", "f"]);
    }

    #[test]
    fn a_copy_is_whole_and_can_be_put_back_twice() {
        let root = scratch();
        fill(&root, "x");
        let wal = root.path(DB).join("etcd/member/wal/0.wal");
        fs::write(&wal, "old").unwrap();
        let name = free_name(&root, Cluster::number(7));
        // What a power cut has left of an earlier try.
        let half = root.path(DB).with_file_name("db-copy.part/etcd/other");
        fs::create_dir_all(&half).unwrap();
        archive_copy(&root, &name).unwrap();
        assert!(!root.path(DB).with_file_name(&name).join("etcd/other").exists());
        assert_ne!(free_name(&root, Cluster::number(7)), name);
        for _ in 0..2 {
            fs::write(&wal, "new").unwrap();
            fs::write(root.path(DB).join("etcd/name"), "new").unwrap();
            restore_copy(&root, &name).unwrap();
            assert_eq!(fs::read_to_string(&wal).unwrap(), "old");
            assert!(!root.path(DB).join("etcd/name").exists());
            remove_tree(&root.path(DB).join("etcd")).unwrap();
            restore_copy(&root, &name).unwrap();
        }
        assert_eq!(size(&root.path(DB).join("etcd")), 3);
    }

    #[test]
    fn a_copy_leaves_the_snapshots_of_old_datastores_for_the_recovery() {
        let root = scratch();
        let snapshots = [(1, "a-1"), (2, "a-2"), (3, "a-3"), (3, "a-4")].map(|(fence, name)| {
            format!("{DB}-before-{}/snapshots/etcd-snapshot-{name}", Cluster::number(fence))
        });
        snapshots.iter().for_each(|path| root.write(path, b"", 0o600).unwrap());
        fill(&root, "x");
        archive_copy(&root, &free_name(&root, Cluster::number(7))).unwrap();
        assert!(snapshots.iter().all(|path| root.exists(path)));
        delete_surplus(&root);
        assert_eq!(archives(&root).len(), KEPT);
    }

    #[test]
    fn what_somebody_else_put_there_is_left_alone() {
        let root = scratch();
        let server = root.path(DB).parent().unwrap().to_path_buf();
        let foreign = [
            "db-before-christmas",
            "db-before-1.0",
            "db-before-01.0.1",
            "db-before-1.0.1-1",
            "etcd-backup-1",
        ];
        for name in foreign {
            fs::create_dir_all(server.join(name)).unwrap();
        }
        for fence in 1..=5 {
            fill(&root, "x");
            archive(&root, Cluster::number(fence)).unwrap();
        }
        assert!(foreign.iter().all(|name| server.join(name).is_dir()));
        assert_eq!(tags(&root).len(), KEPT);
    }

    #[test]
    fn an_old_datastore_keeps_its_newest_automatic_snapshot_and_those_of_the_operator() {
        let root = scratch();
        let oldest_first =
            ["on-demand-a-1", "muster-2-a-2", "hourly-muster-a-3", "etcd-snapshot-a-4", "muster-5-a-5.part"];
        fs::create_dir_all(root.path(DB).join("snapshots")).unwrap();
        for (unix, name) in (1..).zip(oldest_first) {
            let file = fs::File::create(root.path(DB).join("snapshots").join(name)).unwrap();
            file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(unix)).unwrap();
        }
        archive(&root, Cluster::number(7)).unwrap();
        let is_kept = |name| root.exists(&format!("{DB}-before-{}/snapshots/{name}", Cluster::number(7)));
        assert_eq!(oldest_first.map(is_kept), [true, false, false, true, false]);

        let linked = ["/nas/muster-1", "/nas/muster-2"];
        linked.iter().for_each(|path| root.write(path, b"", 0o600).unwrap());
        fill(&root, "x");
        std::os::unix::fs::symlink(root.path("/nas"), root.path(DB).join("snapshots")).unwrap();
        archive(&root, Cluster::number(8)).unwrap();
        assert!(linked.iter().all(|path| root.exists(path)));
    }
}
