//! Compresses the files, and limits their size.

use crate::api::workloads::PackedText;
use anyhow::ensure;
use muster_protocol::ids::Digest;
use muster_protocol::workloads::MAX_FILE_BYTES;
use zstd::zstd_safe::CParameter;

pub(super) const MAX_FILES: usize = 256;
pub(super) const MAX_NAME_BYTES: usize = 200;
/// The provisioner answers nobody else while it checks new files.
const MAX_TOTAL_BYTES: usize = 16 << 20;
/// As Base64, all files fit into one request of 1 MiB with `cluster.toml`. They are also in each backup.
const MAX_TOTAL_PACKED_BYTES: usize = 640 << 10;
/// The agent needs a buffer of this size, 1 MiB.
const WINDOW_LOG: u32 = 20;
const LEVEL: i32 = 9;

pub fn pack_text(text: &str) -> std::io::Result<PackedText> {
    let mut compressor = zstd::bulk::Compressor::new(LEVEL)?;
    compressor.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
    compressor.compress(text.as_bytes()).map(PackedText)
}

pub fn unpack_text(packed: &PackedText, digest: Digest) -> anyhow::Result<String> {
    let bytes = zstd::bulk::decompress(&packed.0, MAX_FILE_BYTES)?;
    ensure!(Digest::of(&bytes) == digest, "its contents do not match its digest");
    Ok(String::from_utf8(bytes)?)
}

/// The size of all files so far.
#[derive(Default)]
pub(super) struct SizeBudget {
    files: usize,
    bytes: usize,
    packed_bytes: usize,
}

impl SizeBudget {
    pub(super) fn add_file(&mut self, name: &str, text: &str, packed: &PackedText) -> anyhow::Result<()> {
        ensure!(
            name.len() <= MAX_NAME_BYTES,
            "{name}: the path is longer than {MAX_NAME_BYTES} bytes\nhint: rename it"
        );
        self.files += 1;
        self.bytes += text.len();
        self.packed_bytes += packed.0.len();
        for (used, limit, words) in [
            (self.files, MAX_FILES, format!("{MAX_FILES} files")),
            (self.bytes, MAX_TOTAL_BYTES, format!("{} MiB", MAX_TOTAL_BYTES >> 20)),
            (
                self.packed_bytes,
                MAX_TOTAL_PACKED_BYTES,
                format!("{} KiB after compression", MAX_TOTAL_PACKED_BYTES >> 10),
            ),
        ] {
            ensure!(
                used <= limit,
                "{name}: with this file, the manifests exceed {words}\nhint: apply some of them with kubectl, Flux or Argo CD"
            );
        }
        Ok(())
    }
}
