//! Refuses a file from which k3s could not restore, before k3s is stopped for it.

use crate::node::k3s::snapshot_file::SNAPSHOT;
use anyhow::ensure;
use muster_protocol::snapshot::is_etcd_database;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

const DIGEST_BYTES: u64 = 32;
/// The last record of a ZIP file without a comment.
const ZIP_END_BYTES: u64 = 22;

pub(super) fn check_snapshot(path: &Path) -> anyhow::Result<()> {
    let metadata = path.metadata()?;
    ensure!(metadata.is_file(), "it is not a regular file");
    let file = File::open(path)?;
    let mut start = Vec::new();
    (&file).take(20).read_to_end(&mut start)?;
    // k3s unpacks a file by its name.
    let is_complete = if start.starts_with(b"PK") && path.extension().is_some_and(|ending| ending == "zip") {
        let mut signature = [0; 4];
        file.read_exact_at(&mut signature, metadata.len().saturating_sub(ZIP_END_BYTES))?;
        signature == *b"PK\x05\x06"
    } else {
        ensure!(
            is_etcd_database(&start),
            "it is not an etcd snapshot; only `muster cluster restore --from` takes the encrypted {SNAPSHOT}"
        );
        ends_with_its_digest(&file, metadata.len())?
    };
    ensure!(is_complete, "it is incomplete or damaged");
    Ok(())
}

/// etcd appends the SHA-256 of the database, and restores no file without it.
fn ends_with_its_digest(file: &File, length: u64) -> io::Result<bool> {
    let Some(end) = length.checked_sub(DIGEST_BYTES) else { return Ok(false) };
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    for offset in (0..end).step_by(buffer.len()) {
        buffer.truncate(usize::try_from(end - offset).unwrap_or(usize::MAX));
        file.read_exact_at(&mut buffer, offset)?;
        hash.update(&buffer);
    }
    let mut appended = [0; DIGEST_BYTES as usize];
    file.read_exact_at(&mut appended, end)?;
    Ok(hash.finalize()[..] == appended)
}
