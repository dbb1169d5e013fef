//! Downloads one file. It continues where an earlier run stopped, and keeps the file only if its
//! digest is the published one.

use super::plan::Location;
use super::source::{Source, SourceError};
use crate::store::artifacts;
use crate::store::partial::{Partial, is_full};
use muster_protocol::ids::Digest;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(
        "`{url}` has the digest {have} instead of {want}, so it was discarded\nhint: download it again; if cluster.toml has [kata] sha256, it may be for another version"
    )]
    Digest { url: String, have: Digest, want: Digest },
    #[error("`{url}` is larger than any release file, so it was discarded")]
    Endless { url: String },
    #[error("cannot write `{}`", path.display())]
    Write { path: PathBuf, source: io::Error },
}

impl DownloadError {
    /// Whether the disk was full.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Write { source, .. } if is_full(source))
    }
}

/// The progress of a download. Another thread shows it.
#[derive(Debug, Default)]
pub struct Meter {
    have: AtomicU64,
    /// 0 if it is not known.
    total: AtomicU64,
    /// Bytes that came over the network in this run.
    received: AtomicU64,
}

impl Meter {
    pub fn begin(&self, have: u64, total: Option<u64>) {
        self.have.store(have, Relaxed);
        self.total.store(total.unwrap_or(0), Relaxed);
    }

    pub fn add(&self, bytes: u64) {
        self.have.fetch_add(bytes, Relaxed);
        self.received.fetch_add(bytes, Relaxed);
    }

    pub fn have(&self) -> u64 {
        self.have.load(Relaxed)
    }

    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }
}

/// GitHub allows at most 2 GiB.
const MOST_BYTES: u64 = 4 << 30;
/// So many connections in a row may break without any progress.
const TRIES: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// Puts the file with this digest into the directory of artifacts. Returns its size.
pub fn download(
    source: &Source,
    location: &Location,
    want: Digest,
    folder: &Path,
    meter: &Meter,
) -> Result<u64, DownloadError> {
    let complete = artifacts::path(folder, &want);
    let write = |path: &Path| {
        let path = path.to_path_buf();
        move |source| DownloadError::Write { path, source }
    };
    if complete.is_file() {
        let (have, bytes) = artifacts::digest_of(&complete).map_err(write(&complete))?;
        if have == want {
            meter.begin(bytes, Some(bytes));
            return Ok(bytes);
        }
    }
    let mut partial = Partial::resume(folder, &want.to_string()).map_err(write(&complete))?;
    let mut once_more = true;
    loop {
        let resumed = fill(source, location, &mut partial, meter)?;
        let (have, bytes) = partial.digest().map_err(write(&complete))?;
        if have == want {
            partial.persist(&complete).map_err(write(&complete))?;
            return Ok(bytes);
        }
        partial.clear().map_err(write(&complete))?;
        // The file may consist of parts of two different files. Then download it once more.
        if !resumed || !once_more {
            return Err(DownloadError::Digest { url: source.name_of(location), have, want });
        }
        once_more = false;
    }
}

/// Downloads the rest of the file, over as many connections as needed. Returns whether it was
/// put together from several.
#[expect(clippy::disallowed_methods, reason = "nothing tells when a server works again")]
fn fill(
    source: &Source,
    location: &Location,
    partial: &mut Partial,
    meter: &Meter,
) -> Result<bool, DownloadError> {
    let mut resumed = false;
    let mut broken = 0;
    loop {
        let path = partial.path().to_path_buf();
        let before = partial.bytes().map_err(|source| DownloadError::Write { path: path.clone(), source })?;
        resumed |= before > 0;
        match copy(source, location, partial, meter) {
            Ok(()) => return Ok(resumed),
            Err(DownloadError::Source(error)) if error.is_transient() => {
                if partial.bytes().is_ok_and(|now| now > before) {
                    broken = 0;
                }
                broken += 1;
                if broken == TRIES {
                    return Err(error.into());
                }
                std::thread::sleep(FIRST_PAUSE * 2_u32.pow(broken - 1));
            }
            Err(error) => return Err(error),
        }
    }
}

fn copy(
    source: &Source,
    location: &Location,
    partial: &mut Partial,
    meter: &Meter,
) -> Result<(), DownloadError> {
    let path = partial.path().to_path_buf();
    let write = |source| DownloadError::Write { path: path.clone(), source };
    let mut have = partial.bytes().map_err(write)?;
    let mut content = source.open(location, have)?;
    if content.start != have {
        partial.clear().map_err(write)?;
        have = 0;
    }
    meter.begin(have, content.total);
    let mut chunk = vec![0; 256 << 10];
    loop {
        let broke = |source_error| SourceError::Broke { url: source.name_of(location), source: source_error };
        let n = match content.reader.read(&mut chunk) {
            Ok(0) => return Ok(()),
            Ok(n) => n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(broke(error).into()),
        };
        partial.write_all(&chunk[..n]).map_err(write)?;
        have += n as u64;
        meter.add(n as u64);
        if have > MOST_BYTES {
            partial.clear().map_err(write)?;
            return Err(DownloadError::Endless { url: source.name_of(location) });
        }
    }
}
