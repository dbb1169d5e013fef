//! Writes a file under a temporary name, then renames it. So a file is complete, or it does not exist.
//!
//! The writer holds a lock on the temporary file. So the next writer can find and remove what a killed one
//! has left.

use super::regular::{self, Folder, Unexpected};
use muster_protocol::ids::Digest;
use sha2::Digest as _;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Seek, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

const PREFIX: &str = ".partial-";
const RESUMABLE: &str = ".download-";

/// Removed when dropped, unless it was renamed or can be resumed.
#[derive(Debug)]
pub struct Partial {
    folder: Folder,
    file: File,
    path: PathBuf,
    resumable: bool,
}

impl Partial {
    /// Makes a new file in this directory. Files of dead writers are removed first, because
    /// they can have gigabytes.
    pub fn create(folder: &Path) -> io::Result<Self> {
        sweep(folder, |name| name.starts_with(PREFIX))?;
        loop {
            // Without the process ID: it is the same in all containers that share the directory.
            let path = folder.join(format!("{PREFIX}{:016x}", random()?));
            let folder = Folder::open(folder)?;
            let partial = Self { file: File::create_new(folder.pin(&path))?, folder, path, resumable: false };
            match partial.file.try_lock() {
                // Between the two steps above, another process may have taken this file
                // for one of a dead writer.
                Err(TryLockError::WouldBlock) => continue,
                Ok(()) if partial.file.metadata()?.nlink() == 0 => continue,
                // On a file system without locks, other processes cannot lock it either,
                // and so do not remove it.
                Ok(()) | Err(TryLockError::Error(_)) => return Ok(partial),
            }
        }
    }

    /// Opens the file with this name, with what an earlier run has written, or a new one. It
    /// stays when it is dropped. A file that may be somebody else's is refused.
    pub fn resume(folder: &Path, name: &str) -> io::Result<Self> {
        let path = folder.join(format!("{RESUMABLE}{name}"));
        let folder = Folder::open(folder)?;
        loop {
            let options = &mut OpenOptions::new();
            let mut file =
                folder.open_file(options.read(true).write(true).create(true).truncate(false), &path)?;
            if file.metadata()?.nlink() > 1 {
                return Err(Unexpected { path, what: "a file with other hard links" }.into());
            }
            if let Err(TryLockError::WouldBlock) = file.try_lock() {
                return Err(io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    "another muster process is writing it",
                ));
            }
            // Between the two steps above, another run may have completed and renamed it.
            let found = std::fs::symlink_metadata(folder.pin(&path));
            if found.is_ok_and(|found| found.ino() == file.metadata().map_or(0, |file| file.ino())) {
                file.seek(io::SeekFrom::End(0))?;
                return Ok(Self { folder, file, path, resumable: true });
            }
        }
    }

    /// Removes the files that can be resumed and have other names, unless somebody writes them.
    pub fn forget_others(folder: &Path, names: &[String]) -> io::Result<()> {
        sweep(folder, |file| {
            file.strip_prefix(RESUMABLE).is_some_and(|name| !names.iter().any(|kept| kept == name))
        })
    }

    pub fn bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// The digest and size of what was written so far.
    pub fn digest(&mut self) -> io::Result<(Digest, u64)> {
        // Not by its path: another file may be there by now.
        self.file.rewind()?;
        digest(&mut self.file)
    }

    pub fn clear(&mut self) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.rewind()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A full disk stops everything that writes to it. So a file that has filled the disk is not kept.
    fn give_up_if_full<T>(&mut self, written: io::Result<T>) -> io::Result<T> {
        self.resumable &= !written.as_ref().is_err_and(is_full);
        written
    }

    /// Flushes the file, makes it readable for all, and renames it within its directory. An existing file is replaced.
    pub fn persist(mut self, complete: &Path) -> io::Result<()> {
        // The user who serves it may not be the one who registered it. So the umask must not matter.
        self.file.set_permissions(PermissionsExt::from_mode(0o644))?;
        let flushed = self.file.sync_all();
        self.give_up_if_full(flushed)?;
        std::fs::rename(self.folder.pin(&self.path), self.folder.pin(complete))?;
        File::open(self.folder.pinned())?.sync_all()
    }
}

impl Write for Partial {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes);
        self.give_up_if_full(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if !self.resumable {
            let _renamed = std::fs::remove_file(self.folder.pin(&self.path));
        }
        // Closing is not enough: a child that another thread is starting shares the lock until it calls exec.
        let _without_locks = self.file.unlock();
    }
}

/// Whether the disk or the quota was full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn random() -> io::Result<u64> {
    getrandom::u64().map_err(|_| io::Error::other("cannot get random bytes from the OS"))
}

fn sweep(folder: &Path, which: impl Fn(&str) -> bool) -> io::Result<()> {
    let folder = Folder::open(folder)?;
    for entry in std::fs::read_dir(folder.pinned())? {
        let entry = entry?;
        if which(&entry.file_name().to_string_lossy())
            && let Ok(file) = regular::open(OpenOptions::new().read(true), &entry.path())
            && file.try_lock().is_ok()
        {
            let _gone = std::fs::remove_file(entry.path());
        }
    }
    Ok(())
}

/// The digest and size of the rest of this file.
pub(super) fn digest(file: &mut File) -> io::Result<(Digest, u64)> {
    let mut hash = sha2::Sha256::new();
    let mut chunk = vec![0; 256 << 10];
    let mut bytes = 0;
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok((Digest(hash.finalize().into()), bytes)),
            n => {
                hash.update(&chunk[..n]);
                bytes += n as u64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::tempdir;

    fn names(folder: &Path) -> usize {
        std::fs::read_dir(folder).unwrap().count()
    }

    #[test]
    fn what_a_killed_writer_left_is_removed_and_what_a_live_one_writes_stays() {
        let folder = tempdir().unwrap();
        std::fs::write(folder.path().join(".partial-4242-blob"), "half").unwrap();
        std::fs::write(folder.path().join("complete"), "whole").unwrap();
        let first = Partial::create(folder.path()).unwrap();
        assert_eq!(names(folder.path()), 2);
        let second = Partial::create(folder.path()).unwrap();
        assert!(first.path().exists() && second.path().exists() && first.path() != second.path());
    }

    #[test]
    fn an_abandoned_file_is_removed() {
        let folder = tempdir().unwrap();
        drop(Partial::create(folder.path()).unwrap());
        assert_eq!(names(folder.path()), 0);
    }

    #[test]
    fn a_resumable_file_stays_until_it_is_complete_or_no_longer_wanted() {
        let folder = tempdir().unwrap();
        for (text, length) in [("ab", 2), ("cd", 4)] {
            let mut partial = Partial::resume(folder.path(), "x").unwrap();
            partial.write_all(text.as_bytes()).unwrap();
            assert_eq!(partial.bytes().unwrap(), length);
            assert!(Partial::resume(folder.path(), "x").is_err(), "it is being written");
            Partial::forget_others(folder.path(), &[]).unwrap();
            drop(Partial::create(folder.path()).unwrap());
        }
        Partial::forget_others(folder.path(), &["x".into()]).unwrap();
        let complete = folder.path().join("complete");
        Partial::resume(folder.path(), "x").unwrap().persist(&complete).unwrap();
        assert_eq!((names(folder.path()), std::fs::read(&complete).unwrap()), (1, b"abcd".to_vec()));
        drop(Partial::resume(folder.path(), "y").unwrap());
        Partial::forget_others(folder.path(), &["x".into()]).unwrap();
        assert_eq!(names(folder.path()), 1);
    }

    #[test]
    fn a_file_that_filled_the_disk_is_removed() {
        let folder = tempdir().unwrap();
        for (kind, left) in [(io::ErrorKind::Interrupted, 1), (io::ErrorKind::StorageFull, 0)] {
            let mut partial = Partial::resume(folder.path(), "x").unwrap();
            partial.give_up_if_full::<()>(Err(kind.into())).unwrap_err();
            drop(partial);
            assert_eq!(names(folder.path()), left, "{kind}");
        }
    }

    #[test]
    fn a_planted_file_is_refused_by_name_and_what_it_leads_to_stays() {
        let (folder, other) = (tempdir().unwrap(), tempdir().unwrap());
        let (planted, target) = (folder.path().join(".download-x"), other.path().join("shadow"));
        std::fs::write(&target, "root:secret").unwrap();
        let link = || std::os::unix::fs::symlink(&target, &planted).unwrap();
        let hard_link = || std::fs::hard_link(&target, &planted).unwrap();
        let pipe = || nix::unistd::mkfifo(&planted, nix::sys::stat::Mode::S_IRWXU).unwrap();
        for plant in [&link as &dyn Fn(), &hard_link, &pipe] {
            plant();
            let error = Partial::resume(folder.path(), "x").unwrap_err().to_string();
            assert!(error.contains(&format!("hint: delete it with `rm {}`", planted.display())), "{error}");
            assert_eq!(std::fs::read_to_string(&target).unwrap(), "root:secret");
            std::fs::remove_file(&planted).unwrap();
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_link_in_place_of_the_folder_leads_only_where_its_planter_could_write() {
        assert!(nix::unistd::geteuid().is_root(), "only root can give files away");
        let (state, other) = (tempdir().unwrap(), tempdir().unwrap());
        let folder = state.path().join("artifacts");
        std::os::unix::fs::symlink(other.path(), &folder).unwrap();
        let give = |path: &Path| std::os::unix::fs::chown(path, Some(65_534), None).unwrap();
        assert!(Partial::resume(&folder, "old").is_ok(), "only root can have made this link");
        give(state.path());
        let error = Partial::resume(&folder, "x").unwrap_err().to_string();
        assert!(error.contains(&format!("`rm {}`", folder.display())), "{error}");
        assert!(Partial::create(&folder).is_err() && Partial::forget_others(&folder, &[]).is_err());
        assert_eq!(names(other.path()), 1);
        give(other.path());
        assert!(Partial::resume(&folder, "x").is_ok(), "the service's own folder on a larger disk");
    }

    #[test]
    fn a_folder_that_is_swapped_for_a_link_during_a_download_still_gets_the_file() {
        let (state, other) = (tempdir().unwrap(), tempdir().unwrap());
        let [folder, moved] = ["artifacts", "moved"].map(|name| state.path().join(name));
        let partial = Partial::resume(&folder, "x").unwrap();
        std::fs::rename(&folder, &moved).unwrap();
        std::os::unix::fs::symlink(other.path(), &folder).unwrap();
        partial.persist(&folder.join("x")).unwrap();
        assert!(moved.join("x").exists() && names(other.path()) == 0);
    }

    /// Without a writer, opening it would wait for ever.
    #[test]
    fn a_planted_pipe_does_not_stop_others_and_is_left_alone() {
        let folder = tempdir().unwrap();
        for name in [".partial-x", ".download-x"] {
            nix::unistd::mkfifo(&folder.path().join(name), nix::sys::stat::Mode::S_IRWXU).unwrap();
        }
        drop(Partial::create(folder.path()).unwrap());
        Partial::forget_others(folder.path(), &[]).unwrap();
        assert_eq!(names(folder.path()), 2);
    }

    #[test]
    fn a_complete_file_replaces_the_old_one() {
        let folder = tempdir().unwrap();
        let complete = folder.path().join("complete");
        std::fs::write(&complete, "damaged").unwrap();
        let mut partial = Partial::create(folder.path()).unwrap();
        partial.write_all(b"whole").unwrap();
        partial.persist(&complete).unwrap();
        assert_eq!((names(folder.path()), std::fs::read(&complete).unwrap()), (1, b"whole".to_vec()));
    }
}
