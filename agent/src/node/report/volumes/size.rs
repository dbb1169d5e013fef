//! Adds up the blocks below some paths, until a deadline. It follows no link and enters no other file system.

use std::fs::{self, Metadata, ReadDir};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Each level keeps a directory open.
const MAX_DEPTH: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Size {
    pub(super) bytes: u64,
    /// There is a file that is not empty.
    pub(super) has_content: bool,
    /// The time ran out, or something could not be read.
    pub(super) is_partial: bool,
    /// Where other file systems begin.
    pub(super) mounts: Vec<PathBuf>,
}

impl Size {
    pub(super) fn of(roots: &[PathBuf], end: Instant) -> Self {
        let mut size = Self::default();
        roots.iter().for_each(|root| size.add_tree(root, end));
        size
    }

    fn add_tree(&mut self, root: &Path, end: Instant) {
        let Some(top) = self.check(root.symlink_metadata()) else { return };
        // How much of a raw disk is in use cannot be seen.
        self.is_partial |= top.file_type().is_block_device();
        let mut open = Vec::from_iter(self.add(root, &top));
        while let Some(directory) = open.last_mut() {
            let Some(entry) = directory.next() else {
                open.pop();
                continue;
            };
            if Instant::now() >= end {
                self.is_partial = true;
                return;
            }
            let Some(entry) = self.check(entry) else { continue };
            let Some(facts) = self.check(entry.metadata()) else { continue };
            if facts.dev() != top.dev() && facts.is_dir() {
                self.mounts.push(entry.path());
            } else if facts.is_dir() && open.len() == MAX_DEPTH {
                self.is_partial = true;
            } else {
                open.extend(self.add(&entry.path(), &facts));
            }
        }
    }

    /// Counts one entry, and opens it if it is a directory.
    fn add(&mut self, path: &Path, facts: &Metadata) -> Option<ReadDir> {
        self.bytes = self.bytes.saturating_add(facts.blocks().saturating_mul(512));
        self.has_content |= facts.is_file() && facts.len() > 0;
        facts.is_dir().then(|| self.check(fs::read_dir(path)))?
    }

    /// Pods may delete files meanwhile, which is no error.
    fn check<T>(&mut self, result: io::Result<T>) -> Option<T> {
        result.inspect_err(|error| self.is_partial |= error.kind() != io::ErrorKind::NotFound).ok()
    }
}
