//! Packs a raw root file system into zstd frames, with a table of their digests.
//!
//! An installer downloads, checks and writes each frame by itself. So it can stop anywhere and go on there
//! later. Frames of zeros are not stored. What is inside the image does not matter here.

use anyhow::{Context, ensure};
use muster_protocol::ids::{Arch, Digest};
use muster_protocol::image::{FRAME_BYTES, Frame, ImageIndex, Stored};
use sha2::Digest as _;
use std::io::{Read, Write};

/// What the image's table says about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageInfo {
    pub arch: Arch,
    pub version: String,
    /// Unix seconds.
    pub built_at: Option<u64>,
    /// The kernel whose modules are in the image.
    pub kernel_release: String,
}

/// Reads `raw` to its end, writes the stored frames to `blob`, and returns the table.
pub fn pack(about: ImageInfo, raw: &mut impl Read, blob: &mut impl Write) -> anyhow::Result<ImageIndex> {
    let cannot_compress = |at: u64| format!("cannot compress the frame at byte {at}");
    let cannot_write = |bytes: u64| format!("cannot write the packed image after {bytes} bytes");
    let (mut frames, mut hash) = (Vec::new(), sha2::Sha256::new());
    let (mut raw_bytes, mut blob_bytes) = (0_u64, 0_u64);
    let mut frame = Vec::with_capacity(FRAME_BYTES as usize);
    let mut compressor = zstd::bulk::Compressor::new(LEVEL).with_context(|| cannot_compress(0))?;
    loop {
        frame.clear();
        let read = raw.by_ref().take(FRAME_BYTES).read_to_end(&mut frame);
        read.with_context(|| format!("cannot read the root file system after {raw_bytes} bytes"))?;
        if frame.is_empty() {
            break;
        }
        let stored = if frame.iter().all(|byte| *byte == 0) {
            Stored::Zero
        } else {
            let packed = compressor.compress(&frame).with_context(|| cannot_compress(raw_bytes))?;
            let offset = blob_bytes;
            blob.write_all(&packed).with_context(|| cannot_write(offset))?;
            hash.update(&packed);
            blob_bytes += packed.len() as u64;
            // Compression makes a frame of 4 MiB longer by a few bytes at most.
            Stored::Zstd { offset, bytes: packed.len() as u32 }
        };
        frames.push(Frame { raw: Digest::of(&frame), stored });
        raw_bytes += frame.len() as u64;
    }
    ensure!(!frames.is_empty(), "the root file system is empty");
    blob.flush().with_context(|| cannot_write(blob_bytes))?;
    Ok(ImageIndex {
        arch: about.arch,
        version: about.version,
        built_at: about.built_at,
        kernel_release: about.kernel_release,
        raw_bytes,
        blob: Digest(hash.finalize().into()),
        blob_bytes,
        frames,
    })
}

/// The image is a compressed file system. Level 12 would make it a tenth smaller, but unpacking it would take three times
/// as long.
const LEVEL: i32 = -1;

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::wire;
    use proptest::prelude::*;

    fn about() -> ImageInfo {
        let (version, kernel_release) = ("debian-13-test".into(), "6.12.1".into());
        ImageInfo { arch: Arch::X86_64, version, built_at: None, kernel_release }
    }

    /// Does the same as an installer, without a disk.
    fn unpack(index: &ImageIndex, blob: &[u8]) -> Vec<u8> {
        assert_eq!(Digest::of(blob), index.blob);
        assert_eq!(blob.len() as u64, index.blob_bytes);
        let mut raw = Vec::new();
        for (number, frame) in index.frames.iter().enumerate() {
            let want = (index.raw_bytes - number as u64 * FRAME_BYTES).min(FRAME_BYTES) as usize;
            let content = match frame.stored {
                Stored::Zero => vec![0; want],
                Stored::Zstd { offset, bytes } => {
                    let packed = &blob[offset as usize..offset as usize + bytes as usize];
                    zstd::bulk::decompress(packed, FRAME_BYTES as usize).unwrap()
                }
            };
            assert_eq!((content.len(), Digest::of(&content)), (want, frame.raw));
            raw.extend_from_slice(&content);
        }
        raw
    }

    fn packed(raw: &[u8]) -> (ImageIndex, Vec<u8>) {
        let mut blob = Vec::new();
        let index = pack(about(), &mut &raw[..], &mut blob).unwrap();
        (index, blob)
    }

    #[test]
    fn zero_frames_take_no_room_and_the_last_frame_is_short() {
        let mut raw = vec![0; 2 * FRAME_BYTES as usize];
        raw.extend_from_slice(b"the end");
        let (index, blob) = packed(&raw);
        assert_eq!(index.frames.len(), 3);
        assert!(matches!(index.frames[0].stored, Stored::Zero));
        assert!(
            matches!(index.frames[2].stored, Stored::Zstd { offset: 0, bytes } if u64::from(bytes) == index.blob_bytes)
        );
        assert_eq!(unpack(&index, &blob), raw);
    }

    #[test]
    fn the_same_image_gives_the_same_table_and_blob() {
        let raw: Vec<u8> = (0..5_000_000_u32).map(|n| (n.wrapping_mul(n) >> 7) as u8).collect();
        let (first, second) = (packed(&raw), packed(&raw));
        assert_eq!((wire::encode(&first.0), first.1), (wire::encode(&second.0), second.1));
    }

    #[test]
    fn an_empty_image_is_refused() {
        assert!(pack(about(), &mut std::io::empty(), &mut Vec::new()).is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]
        #[test]
        fn what_was_packed_is_unpacked(
            pieces in proptest::collection::vec((any::<u8>(), 1_usize..3_000_000), 1..5),
        ) {
            let raw: Vec<u8> = pieces.iter().flat_map(|(byte, count)| std::iter::repeat_n(*byte, *count)).collect();
            let (index, blob) = packed(&raw);
            prop_assert_eq!(unpack(&index, &blob), raw);
        }
    }
}
