//! Replaces a file in one step. After a crash or a power cut, it is the old one or the new one.
//!
//! Downloads and images are too large for memory, and are streamed through `store::partial`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Only the owner can read the file.
pub const PRIVATE: u32 = 0o600;
/// The umask decides.
pub const ORDINARY: u32 = 0o666;

pub fn replace(target: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    NewFile::beside(target, bytes, mode)?.replace(target)
}

/// Renames within a directory, and flushes that directory.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    match File::open(to.with_file_name(".")).and_then(|directory| directory.sync_all()) {
        // A directory may be writable but not readable, and some network file systems cannot flush one.
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => Ok(()),
        flushed => flushed,
    }
}

/// A complete file under a temporary name. Dropping it removes it.
#[derive(Debug)]
pub struct NewFile {
    pub file: File,
    path: PathBuf,
    is_renamed: bool,
}

impl NewFile {
    /// Also removes what a killed run has left for this target.
    pub fn beside(target: &Path, bytes: &[u8], mode: u32) -> io::Result<Self> {
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        let path = target.with_file_name(format!(".{name}.muster-new"));
        let _leftover = fs::remove_file(&path);
        Self::create(&path, bytes, mode)
    }

    /// Fails if `path` exists, so it never writes through a link.
    pub fn create(path: &Path, bytes: &[u8], mode: u32) -> io::Result<Self> {
        let file = File::options().write(true).create_new(true).mode(mode).open(path)?;
        let mut new = Self { file, path: path.into(), is_renamed: false };
        new.file.write_all(bytes)?;
        new.file.sync_all()?;
        Ok(new)
    }

    pub fn replace(mut self, target: &Path) -> io::Result<()> {
        rename(&self.path, target)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _gone = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};

    #[test]
    fn a_leftover_is_not_written_through_and_a_failure_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("other"), "kept").unwrap();
        symlink(path("other"), path(".key.muster-new")).unwrap();
        replace(&path("key"), b"secret", PRIVATE).unwrap();
        assert_eq!(["other", "key"].map(|name| fs::read_to_string(path(name)).unwrap()), ["kept", "secret"]);
        assert_eq!(fs::metadata(path("key")).unwrap().mode() & 0o777, PRIVATE);

        fs::create_dir(path("taken")).unwrap();
        assert!(replace(&path("taken"), b"image", ORDINARY).is_err());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3);
    }
}
