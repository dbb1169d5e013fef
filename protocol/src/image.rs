//! The index of a node image. The image consists of frames; each is verified before it is written.

use crate::ids::{Arch, Digest};
use crate::wire::{Growing, Wire};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Uncompressed bytes of a frame; the last one may be shorter.
pub const FRAME_BYTES: u64 = 4 << 20;

/// An order names the SHA-256 of this index, including its level; the index names everything else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageIndex {
    pub arch: Arch,
    /// For operators: `debian-13-20261124`.
    pub version: String,
    /// Unix seconds at which it was built from Debian's packages. `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_at: Option<u64>,
    /// The kernel whose modules are inside; only a UKI with the same release can boot the image.
    pub kernel_release: String,
    pub raw_bytes: u64,
    /// The file with the compressed frames, downloaded in ranges.
    pub blob: Digest,
    pub blob_bytes: u64,
    pub frames: Vec<Frame>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    /// SHA-256 of the uncompressed bytes.
    pub raw: Digest,
    pub stored: Stored,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Stored {
    /// Only zeros; not in the file.
    Zero,
    /// One zstd frame (RFC 8878) at this place in the file.
    Zstd { offset: u64, bytes: u32 },
}

impl Wire for ImageIndex {
    type Form = Growing;
}

/// Why an index is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadImage {
    #[error("the image is empty, or its length {raw_bytes} is not a multiple of 4096")]
    Length { raw_bytes: u64 },
    #[error("the image is {raw_bytes} bytes long and needs {want} frames, but its table has {have}")]
    FrameCount { raw_bytes: u64, want: u64, have: usize },
    #[error(
        "frame {frame} is outside the stored file ({blob_bytes} bytes), or exceeds the maximum frame size"
    )]
    Frame { frame: usize, blob_bytes: u64 },
}

impl ImageIndex {
    /// Refuses an index that would make the agent download, keep or write too much.
    /// `frame_bytes` is [`FRAME_BYTES`], except in tests with small disks.
    pub fn check(&self, frame_bytes: u64) -> Result<(), BadImage> {
        let raw_bytes = self.raw_bytes;
        if raw_bytes == 0 || !raw_bytes.is_multiple_of(4096) {
            return Err(BadImage::Length { raw_bytes });
        }
        let want = raw_bytes.div_ceil(frame_bytes);
        if self.frames.len() as u64 != want {
            return Err(BadImage::FrameCount { raw_bytes, want, have: self.frames.len() });
        }
        for (frame, entry) in self.frames.iter().enumerate() {
            if let Stored::Zstd { offset, bytes } = entry.stored {
                let bytes = u64::from(bytes);
                // Data that does not compress grows by less than 1/128 and a few bytes (RFC 8878 §3.1.1.2).
                let longest = frame_bytes + frame_bytes / 128 + 1024;
                let inside = offset.checked_add(bytes).is_some_and(|end| end <= self.blob_bytes);
                if bytes == 0 || bytes > longest || !inside {
                    return Err(BadImage::Frame { frame, blob_bytes: self.blob_bytes });
                }
            }
        }
        Ok(())
    }

    /// Uncompressed length of one frame.
    pub fn raw_bytes_of(&self, frame: usize, frame_bytes: u64) -> u64 {
        let start = (frame as u64).saturating_mul(frame_bytes);
        self.raw_bytes.saturating_sub(start).min(frame_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn index() -> ImageIndex {
        ImageIndex {
            arch: Arch::X86_64,
            version: "test".into(),
            built_at: None,
            kernel_release: "6.12.48".into(),
            raw_bytes: FRAME_BYTES + 4096,
            blob: Digest([1; 32]),
            blob_bytes: 1000,
            frames: vec![
                Frame { raw: Digest([2; 32]), stored: Stored::Zstd { offset: 0, bytes: 1000 } },
                Frame { raw: Digest([3; 32]), stored: Stored::Zero },
            ],
        }
    }

    #[test]
    fn a_sound_table_passes_and_its_last_frame_is_short() {
        let index = index();
        assert_eq!(index.check(FRAME_BYTES), Ok(()));
        assert_eq!(index.raw_bytes_of(0, FRAME_BYTES), FRAME_BYTES);
        assert_eq!(index.raw_bytes_of(1, FRAME_BYTES), 4096);
        assert_eq!(index.raw_bytes_of(2, FRAME_BYTES), 0);
    }

    #[test]
    fn a_table_of_the_wrong_length_is_refused() {
        let mut index = index();
        index.frames.pop();
        assert!(matches!(index.check(FRAME_BYTES), Err(BadImage::FrameCount { want: 2, have: 1, .. })));
        index.raw_bytes = 1000;
        assert!(matches!(index.check(FRAME_BYTES), Err(BadImage::Length { .. })));
        index.raw_bytes = 0;
        assert!(matches!(index.check(FRAME_BYTES), Err(BadImage::Length { .. })));
    }

    #[test]
    fn a_frame_outside_its_file_is_refused() {
        for (offset, bytes) in [(1, 1000), (u64::MAX, 1), (0, 0), (0, 5 << 20)] {
            let mut index = index();
            index.blob_bytes = if bytes > 1000 { u64::MAX } else { 1000 };
            index.frames[0].stored = Stored::Zstd { offset, bytes };
            assert!(
                matches!(index.check(FRAME_BYTES), Err(BadImage::Frame { frame: 0, .. })),
                "{offset} {bytes}"
            );
        }
    }
}
