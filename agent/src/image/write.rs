//! Writes the node image into a slot, frame by frame.
//!
//! A frame is written only after its digest was verified. Downloading, decompressing and writing overlap.
//! Frames are written in order, so that a resumed install can keep those at the start that are complete.

use super::ordered::ordered;
use crate::disk::device::{Disk, zero};
use crate::net::fetch::{FetchError, Source};
use anyhow::ensure;
use muster_protocol::ids::Digest;
use muster_protocol::image::{ImageIndex, Stored};
use ruzstd::decoding::FrameDecoder;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError};

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("cannot download frame {frame} of the node image")]
    Fetch { frame: usize, source: FetchError },
    #[error("frame {frame} of the node image is corrupt ({why}) and was not written")]
    Frame { frame: usize, why: anyhow::Error },
    #[error("disk I/O failed at frame {frame}")]
    Disk { frame: usize, source: io::Error },
}

/// Writes one image into one slot, and verifies it.
pub struct SlotWriter<'a> {
    pub index: &'a ImageIndex,
    /// The offset of the slot on the disk.
    pub start: u64,
    /// The uncompressed size of a frame.
    pub frame: u64,
    pub workers: usize,
}

/// A checksum for each frame of this run whose digest was right. It finds what a disk gets wrong. A second SHA-256 would
/// take longer than everything else on a machine without instructions for it.
pub(crate) type Checksums = BTreeMap<usize, u64>;

/// Every step is invertible, so one wrong word always changes the result.
pub(super) fn checksum(raw: &[u8]) -> u64 {
    let (words, rest) = raw.as_chunks::<8>();
    let rest = rest.iter().map(|byte| u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    words.chain(rest).fold(0, |sum, word| (sum ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29))
}

/// The number of a frame, and its bytes unless they are all zero.
type Ready = (usize, Option<Vec<u8>>);

impl SlotWriter<'_> {
    /// Writes every frame from `first` on. If the disk seems empty (`blank`), frames of zeros are skipped;
    /// `verify` checks them later. `progress` gets the number of bytes done so far.
    pub fn write(
        &self,
        disk: &mut dyn Disk,
        source: &mut dyn Source,
        first: usize,
        blank: bool,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Checksums, WriteError> {
        let mut checksums = Checksums::new();
        let mut frames =
            (first..self.index.frames.len()).map(|frame| (frame, self.index.frames[frame].stored));
        let feed = || {
            let (frame, stored) = frames.next()?;
            Some(match stored {
                Stored::Zero => Ok((frame, None)),
                Stored::Zstd { offset, bytes } => {
                    let mut packed = vec![0; bytes as usize];
                    match source.part(&self.index.blob, offset, &mut packed) {
                        Ok(()) => Ok((frame, Some(packed))),
                        Err(source) => Err(WriteError::Fetch { frame, source }),
                    }
                }
            })
        };
        let idle = Mutex::new(Vec::new());
        let unpack = |(frame, packed): Ready| match packed {
            None => Ok((frame, None)),
            Some(packed) => {
                let raw =
                    self.unpack(frame, &packed, &idle).map_err(|why| WriteError::Frame { frame, why })?;
                Ok((frame, Some(raw)))
            }
        };
        ordered(self.workers, feed, unpack, |(frame, raw)| {
            let at = self.place(frame);
            let written = match raw {
                Some(raw) => {
                    checksums.insert(frame, checksum(&raw));
                    disk.write_at(at, &raw)
                }
                None if blank => Ok(()),
                None => zero(disk, at..at + self.length(frame)),
            };
            written.map_err(|source| WriteError::Disk { frame, source })?;
            progress(self.place(frame) - self.start + self.length(frame));
            Ok(())
        })?;
        disk.flush().map_err(|source| WriteError::Disk { frame: self.index.frames.len(), source })?;
        Ok(checksums)
    }

    pub fn write_zeros(&self, disk: &mut dyn Disk, frames: &[usize]) -> Result<(), WriteError> {
        for frame in frames.iter().copied() {
            let at = self.place(frame);
            zero(disk, at..at + self.length(frame)).map_err(|source| WriteError::Disk { frame, source })?;
        }
        disk.flush().map_err(|source| WriteError::Disk { frame: self.index.frames.len(), source })
    }

    /// Decompresses and verifies a frame. `idle` holds decoders to reuse, which saves a quarter of the time.
    fn unpack(
        &self,
        frame: usize,
        packed: &[u8],
        idle: &Mutex<Vec<FrameDecoder>>,
    ) -> anyhow::Result<Vec<u8>> {
        let mut raw = vec![0; usize::try_from(self.length(frame)).unwrap_or(0)];
        let kept = || idle.lock().unwrap_or_else(PoisonError::into_inner);
        let mut decoder = kept().pop().unwrap_or_else(|| {
            let mut decoder = FrameDecoder::new();
            // Limit the memory that a frame's header can request.
            // zstd rounds the window up, so allow twice the size.
            decoder.set_max_window_size((2 * self.frame).max(8 << 20));
            decoder
        });
        let have = decoder.decode_all(packed, &mut raw)?;
        ensure!(have == raw.len(), "got {have} bytes, expected {}", raw.len());
        ensure!(Digest::of(&raw) == self.index.frames[frame].raw, "digest mismatch");
        // Decoders are reused only after success.
        kept().push(decoder);
        Ok(raw)
    }

    pub(super) fn place(&self, frame: usize) -> u64 {
        self.start + frame as u64 * self.frame
    }

    pub(super) fn length(&self, frame: usize) -> u64 {
        self.index.raw_bytes_of(frame, self.frame)
    }
}
