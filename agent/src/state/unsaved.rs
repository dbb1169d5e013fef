//! Keeps the files that repairs and revocations need in `/run`, for as long as the disk refuses them.
//!
//! All readers see such a copy in place of the file on the disk. It outlasts a restart of the agent, but not a reboot.

use super::{ADOPTION_JOURNAL, HOLD, MANIFEST, ROSTER, Root, SEEN, StateError};
use crate::durable::{remove_if_there, write_whole};
use muster_protocol::wire;
use std::path::PathBuf;
use std::{fs, io};

const DIRECTORY: &str = "/run/muster/unsaved";
/// In the order in which they reach the disk. A node would refuse a stored manifest that is older than its numbers.
const ESSENTIAL: [&str; 5] = [MANIFEST, ROSTER, SEEN, ADOPTION_JOURNAL, HOLD];
/// A copy of [`SEEN`], which every report and command needs. After an error, ext4 in Linux 6.12 also refuses reads.
pub(super) const SEEN_MIRROR: &str = "/run/muster/seen";

impl StateError {
    /// Whether the disk is full, read-only or failing.
    pub(crate) fn is_disk_fault(&self) -> bool {
        let (Self::Read { source, .. } | Self::Write { source, .. }) = self else { return false };
        matches!(source.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT | libc::EROFS | libc::EIO))
    }
}

impl Root {
    /// Writes one of the [`ESSENTIAL`] files to the disk, or else to memory.
    pub(crate) fn write_or_remember(&self, absolute: &str, bytes: &[u8]) -> Result<(), StateError> {
        match (self.write_if_other(absolute, bytes, 0o600), self.locate_copy(absolute)) {
            (Err(error), Some(path)) if error.is_disk_fault() => {
                write_whole(&path, bytes, 0o600).map_err(|source| StateError::Write { path, source })
            }
            (written, _) => written.map(drop),
        }
    }

    /// Moves the files from memory to the disk.
    pub(crate) fn save_remembered(&self) -> Result<(), StateError> {
        for absolute in ESSENTIAL {
            if let Some(bytes) = self.read_remembered(absolute) {
                self.write_to_disk(absolute, &bytes, 0o600)?;
                self.forget(absolute)
                    .map_err(|source| StateError::Write { path: self.path(DIRECTORY), source })?;
            }
        }
        Ok(())
    }

    /// Call this when the service starts. Later writes keep the mirror up to date.
    pub(crate) fn mirror_numbers(&self) -> Result<(), StateError> {
        self.write(SEEN_MIRROR, &wire::encode(&self.numbers()?), 0o600)
    }

    pub(super) fn read_remembered(&self, absolute: &str) -> Option<Vec<u8>> {
        fs::read(self.locate_copy(absolute)?).ok()
    }

    pub(super) fn forget(&self, absolute: &str) -> io::Result<()> {
        self.locate_copy(absolute).filter(|path| path.exists()).map_or(Ok(()), |path| remove_if_there(&path))
    }

    /// `None` for a file that is never kept in memory.
    pub(super) fn locate_copy(&self, absolute: &str) -> Option<PathBuf> {
        let (_, name) = absolute.rsplit_once('/').filter(|_| ESSENTIAL.contains(&absolute))?;
        Some(self.path(DIRECTORY).join(name))
    }
}
