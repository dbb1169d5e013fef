//! Finds the files that are served, by name. TFTP and HTTP ask here, and never look up a path.
//!
//! All transfers of one file share one open file, so two hundred machines that boot need one descriptor. A
//! file is not served if it is no longer a regular file of the published size.

use muster_protocol::ids::Digest;
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock, Weak},
};

/// The table of served files. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Published(Arc<RwLock<BTreeMap<String, Entry>>>);

#[derive(Debug)]
struct Entry {
    path: PathBuf,
    size: u64,
    digest: Digest,
    open: Weak<File>,
}

/// An open file, to be read at any offset.
#[derive(Debug, Clone)]
pub struct Opened {
    pub file: Arc<File>,
    pub size: u64,
    pub digest: Digest,
}

#[derive(Debug, thiserror::Error)]
pub enum NotServed {
    #[error(
        "there is no such file (hint: if another DHCP server names it as the boot file, remove it there)"
    )]
    Unknown,
    #[error("cannot open {}", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("{} is not the file of {size} bytes that was published", path.display())]
    Changed { path: PathBuf, size: u64 },
}

impl Published {
    /// Serves the file at `path` under `name`, instead of an earlier file with that name.
    /// Running transfers go on.
    pub fn publish(&self, name: &str, path: &Path, size: u64, digest: Digest) {
        let mut table = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if table.get(name).is_none_or(|old| (&*old.path, old.size, old.digest) != (path, size, digest)) {
            table.insert(name.into(), Entry { path: path.into(), size, digest, open: Weak::new() });
        }
    }

    /// Stops serving all other names. Running transfers go on.
    pub fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).retain(|name, _| is_kept(name));
    }

    /// The published name that a TFTP client means. Some ROMs read the name in option 67 up to the next zero byte, and
    /// so add what follows it in the DHCP packet: the end mark, or another option with its length.
    pub fn meant_by(&self, asked: &[u8]) -> Option<String> {
        let is_name = |byte: &u8| matches!(byte, b' '..=b'~' | b'\t' | b'\r' | b'\n');
        let table = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let begins = |name: &&String| {
            let rest = asked.strip_prefix(name.as_bytes());
            rest.is_some_and(|rest| rest.is_empty() || !rest.iter().all(is_name))
        };
        table.keys().filter(begins).max_by_key(|name| name.len()).cloned()
    }

    pub fn open(&self, name: &str) -> Result<Opened, NotServed> {
        let (path, size, digest) = {
            let table = self.0.read().unwrap_or_else(PoisonError::into_inner);
            let entry = table.get(name).ok_or(NotServed::Unknown)?;
            if let Some(file) = entry.open.upgrade() {
                return Ok(Opened { file, size: entry.size, digest: entry.digest });
            }
            (entry.path.clone(), entry.size, entry.digest)
        };
        // Without the lock, because a slow disk must not delay the other names.
        let open = |path: &Path| -> io::Result<(File, bool)> {
            let metadata = std::fs::metadata(path)?;
            // Checked before it is opened, because opening a FIFO would block.
            if !metadata.is_file() {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            let file = File::open(path)?;
            let metadata = file.metadata()?;
            Ok((file, metadata.is_file() && metadata.len() == size))
        };
        let (file, as_published) =
            open(&path).map_err(|source| NotServed::Open { path: path.clone(), source })?;
        if !as_published {
            return Err(NotServed::Changed { path, size });
        }
        let file = Arc::new(file);
        let mut table = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = table.get_mut(name).filter(|entry| entry.digest == digest && entry.path == path)
        {
            entry.open = Arc::downgrade(&file);
        }
        Ok(Opened { file, size, digest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::{NamedTempFile, TempPath};

    fn digest(n: u8) -> Digest {
        Digest([n; 32])
    }

    fn file(bytes: &[u8]) -> TempPath {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        file.into_temp_path()
    }

    #[test]
    fn only_published_names_are_found() {
        let published = Published::default();
        let path = file(b"abc");
        published.publish("boot.efi", &path, 3, digest(1));
        let first = published.open("boot.efi").unwrap();
        let second = published.open("boot.efi").unwrap();
        assert!(Arc::ptr_eq(&first.file, &second.file), "one descriptor for both");
        for name in ["", "Boot.efi", "./boot.efi", path.to_str().unwrap(), "../boot.efi"] {
            assert!(matches!(published.open(name), Err(NotServed::Unknown)), "{name}");
        }
        published.retain(|name| name != "boot.efi");
        assert!(matches!(published.open("boot.efi"), Err(NotServed::Unknown)));
    }

    #[test]
    fn a_name_with_bytes_of_the_dhcp_packet_behind_it_is_recognised() {
        let published = Published::default();
        let path = file(b"abc");
        published.publish("boot.efi", &path, 3, digest(1));
        published.publish("boot.efi.old.efi", &path, 3, digest(1));
        let meant = |asked: &[u8]| published.meant_by(asked);
        for asked in [&b"boot.efi"[..], b"boot.efia\x11", b"boot.efi\xff", b"boot.efiB\n10.77.0.1a\x11"] {
            assert_eq!(meant(asked).as_deref(), Some("boot.efi"), "{}", asked.escape_ascii());
        }
        assert_eq!(meant(b"boot.efi.old.efi\xff").as_deref(), Some("boot.efi.old.efi"));
        for other in [&b""[..], b"boot.ef\xff", b"boot.efi.sig", b"boot.efi ", b"boot.efi\r\n", b"/boot.efi"]
        {
            assert_eq!(meant(other), None, "{}", other.escape_ascii());
        }
    }

    #[test]
    fn a_file_that_changed_its_size_is_not_served() {
        let published = Published::default();
        let path = file(b"abcd");
        published.publish("a", &path, 3, digest(1));
        assert!(matches!(published.open("a"), Err(NotServed::Changed { .. })));
        path.close().unwrap();
        assert!(matches!(published.open("a"), Err(NotServed::Open { .. })));
        published.publish("dir", Path::new("/"), 3, digest(1));
        assert!(matches!(published.open("dir"), Err(NotServed::Open { .. })));
    }

    #[test]
    fn a_new_file_under_a_name_does_not_disturb_the_old_one() {
        let published = Published::default();
        let (old, new) = (file(b"old"), file(b"newer"));
        published.publish("a", &old, 3, digest(1));
        let before = published.open("a").unwrap();
        published.publish("a", &new, 5, digest(2));
        let after = published.open("a").unwrap();
        assert_eq!((before.size, before.digest), (3, digest(1)));
        assert_eq!((after.size, after.digest), (5, digest(2)));
        assert_eq!(before.file.metadata().unwrap().len(), 3);
    }
}
