//! Downloads a file from the provisioner. It resumes broken downloads and verifies the digest.

use crate::net::fetch::{FetchError, Source};
use muster_protocol::ids::Digest;
use sha2::{Digest as _, Sha256};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

/// The size of one request. A broken download loses at most this much.
const PART: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("the download was interrupted after {have} of {want} bytes")]
    Broke { have: u64, want: u64, source: FetchError },
    #[error("deleted a corrupt download: its digest is {have}, expected {want}")]
    Digest { have: Digest, want: Digest },
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// Downloads files and reports the progress.
pub struct Fetcher<'a> {
    pub source: &'a mut dyn Source,
    /// Called with the bytes done and the total.
    pub progress: &'a mut dyn FnMut(u64, u64),
}

impl Fetcher<'_> {
    /// Downloads a file to `path`.
    /// After an error, a partial file may stay there, and the next call resumes it.
    pub fn fetch(&mut self, digest: Digest, bytes: u64, path: &Path) -> Result<(), DownloadError> {
        let write = |source| DownloadError::Write { path: path.into(), source };
        let mut options = OpenOptions::new();
        let mut file =
            options.read(true).write(true).create(true).truncate(false).open(path).map_err(write)?;
        let mut hasher = Sha256::new();
        let mut have = copy_hashed((&file).take(bytes + 1), io::sink(), &mut hasher).map_err(write)?;
        if have > bytes {
            (hasher, have) = (Sha256::new(), 0);
            file.set_len(0).map_err(write)?;
            file.seek(SeekFrom::Start(0)).map_err(write)?;
        }
        let mut buffer = vec![0; usize::try_from(PART.min(bytes)).unwrap_or(0)];
        while have < bytes {
            let length = usize::try_from((bytes - have).min(PART)).unwrap_or(0);
            let part = &mut buffer[..length];
            let broke = |source| DownloadError::Broke { have, want: bytes, source };
            self.source.part(&digest, have, part).map_err(broke)?;
            file.write_all(part).map_err(write)?;
            hasher.update(&*part);
            have += length as u64;
            (self.progress)(have, bytes);
        }
        let found = Digest(hasher.finalize().into());
        if found != digest {
            file.set_len(0).map_err(write)?;
            return Err(DownloadError::Digest { have: found, want: digest });
        }
        file.sync_all().map_err(write)
    }
}

/// SHA-256 of a file, read in pieces.
pub fn digest_of(path: &Path) -> io::Result<Digest> {
    let mut hasher = Sha256::new();
    copy_hashed(File::open(path)?, io::sink(), &mut hasher)?;
    Ok(Digest(hasher.finalize().into()))
}

/// Copies everything and hashes it on the way. Returns the number of bytes.
pub(crate) fn copy_hashed(mut from: impl Read, mut to: impl Write, hasher: &mut Sha256) -> io::Result<u64> {
    let mut buffer = vec![0; 256 << 10];
    let mut bytes = 0;
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(bytes),
            n => {
                hasher.update(&buffer[..n]);
                to.write_all(&buffer[..n])?;
                bytes += n as u64;
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::testing::scratch;

    /// Artifacts in memory. Counts the requests, and fails after `patience` of them.
    pub(crate) struct MemoryArtifacts {
        pub(crate) files: Vec<Vec<u8>>,
        pub(crate) patience: usize,
        pub(crate) asked: usize,
    }

    impl MemoryArtifacts {
        pub(crate) fn new(files: Vec<Vec<u8>>) -> Self {
            Self { files, patience: usize::MAX, asked: 0 }
        }
    }

    impl Source for MemoryArtifacts {
        fn part(&mut self, digest: &Digest, offset: u64, into: &mut [u8]) -> Result<(), FetchError> {
            self.asked += 1;
            if self.patience == 0 {
                return Err(FetchError::Connection {
                    digest: *digest,
                    source: io::ErrorKind::ConnectionReset.into(),
                });
            }
            self.patience -= 1;
            let file = self.whole(digest, u64::MAX)?;
            let offset = usize::try_from(offset).unwrap();
            into.copy_from_slice(&file[offset..offset + into.len()]);
            Ok(())
        }

        fn whole(&mut self, digest: &Digest, _at_most: u64) -> Result<Vec<u8>, FetchError> {
            let file = self.files.iter().find(|file| Digest::of(file) == *digest);
            file.cloned().ok_or(FetchError::Status { digest: *digest, status: 404 })
        }
    }

    fn fetch(artifacts: &mut MemoryArtifacts, file: &[u8], path: &Path) -> Result<(), DownloadError> {
        let mut fetcher = Fetcher { source: artifacts, progress: &mut |_, _| {} };
        fetcher.fetch(Digest::of(file), file.len() as u64, path)
    }

    #[test]
    fn a_broken_transfer_is_resumed_where_it_broke() {
        let root = scratch();
        let file: Vec<u8> = (0..700_000_u32).flat_map(u32::to_le_bytes).collect();
        let mut artifacts = MemoryArtifacts::new(vec![file.clone()]);
        artifacts.patience = 2;
        let broke = fetch(&mut artifacts, &file, &root.path("/x"));
        assert!(matches!(broke, Err(DownloadError::Broke { have, .. }) if have == 2 * PART), "{broke:?}");
        artifacts.patience = 1;
        fetch(&mut artifacts, &file, &root.path("/x")).unwrap();
        assert_eq!(std::fs::read(root.path("/x")).unwrap(), file);
    }

    #[test]
    fn a_complete_file_is_not_fetched_again() {
        let root = scratch();
        std::fs::write(root.path("/x"), b"whole").unwrap();
        let mut artifacts = MemoryArtifacts::new(vec![]);
        fetch(&mut artifacts, b"whole", &root.path("/x")).unwrap();
        assert_eq!(artifacts.asked, 0);
    }

    #[test]
    fn wrong_bytes_are_thrown_away_and_then_fetched_again() {
        let root = scratch();
        let mut artifacts = MemoryArtifacts::new(vec![b"right".to_vec()]);
        for bad in [b"WR".as_slice(), b"wrong", b"much too long"] {
            std::fs::write(root.path("/x"), bad).unwrap();
            if let Err(error) = fetch(&mut artifacts, b"right", &root.path("/x")) {
                assert!(matches!(error, DownloadError::Digest { .. }));
                assert_eq!(std::fs::metadata(root.path("/x")).unwrap().len(), 0);
                fetch(&mut artifacts, b"right", &root.path("/x")).unwrap();
            }
            assert_eq!(std::fs::read(root.path("/x")).unwrap(), b"right");
        }
    }
}
