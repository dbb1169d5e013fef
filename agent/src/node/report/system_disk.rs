//! Finds out whether `/var` can be written, and why not.

use crate::detect::text;
use crate::state::{Root, TRUST};
use nix::sys::stat::{major, minor};
use nix::sys::statvfs::statvfs;
use std::fs::File;
use std::os::unix::fs::MetadataExt;

/// No pod starts with less.
const MIN_FREE_BYTES: u64 = 16 << 20;
const MIN_FREE_INODES: u64 = 500;

/// Why nothing can be written to `/var`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskFault {
    NoSpace,
    NoInodes,
    ReadOnly,
    IoErrors,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SystemDiskSeen {
    pub(crate) fault: Option<DiskFault>,
    /// `None` for Btrfs, which has no fixed number of them.
    pub(crate) free_inodes_percent: Option<u64>,
    /// ext4 has noted damage, which the next boot's check repairs.
    pub(crate) has_errors: bool,
}

/// This writes nothing. The kernel answers from memory.
pub(crate) fn inspect_system_disk(root: &Root) -> SystemDiskSeen {
    let path = root.path(TRUST);
    // After an error, the mount may still claim to be writable.
    let refusal = File::options().write(true).open(&path).err().and_then(|error| error.raw_os_error());
    let counts = statvfs(&path).ok();
    let free_bytes = counts.map(|it| it.blocks_available().saturating_mul(it.fragment_size()));
    let inodes = counts.filter(|it| it.files() > 0);
    let fault = match refusal {
        Some(libc::EROFS) => Some(DiskFault::ReadOnly),
        Some(libc::EIO) => Some(DiskFault::IoErrors),
        _ if free_bytes.is_some_and(|bytes| bytes < MIN_FREE_BYTES) => Some(DiskFault::NoSpace),
        _ if inodes.is_some_and(|it| it.files_available() < MIN_FREE_INODES) => Some(DiskFault::NoInodes),
        _ => None,
    };
    SystemDiskSeen {
        fault,
        free_inodes_percent: inodes.map(|it| it.files_available().saturating_mul(100) / it.files()),
        has_errors: count_ext4_errors(root).is_some_and(|count| count > 0),
    }
}

fn count_ext4_errors(root: &Root) -> Option<u64> {
    let device = root.path(TRUST).metadata().ok()?.dev();
    let name = text::link_name(root.path(&format!("/sys/dev/block/{}:{}", major(device), minor(device))))?;
    text::number(root.path(&format!("/sys/fs/ext4/{name}/errors_count")))
}
