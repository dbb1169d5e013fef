//! Reads the node image back from the disk. Frames of this run are compared with what was written, frames of
//! an earlier run with the image's frame table.
//!
//! One thread reads from the disk, without caches. Others compute the digests.

use super::ordered::ordered;
use super::write::{Checksums, SlotWriter, WriteError, checksum};
use crate::disk::device::Disk;
use crate::disk::survey::is_zero;
use muster_protocol::ids::Digest;
use muster_protocol::image::Stored;

#[derive(Debug, thiserror::Error)]
#[error(
    "read-back verification failed for {count} frames of the node image, starting at frame {first}; the disk may be faulty"
)]
pub struct Unverified {
    count: usize,
    first: usize,
}

/// Turns the wrong frames that [`SlotWriter::verify`] has found into an error.
pub(crate) fn check_none_wrong(wrong: &[usize]) -> Result<(), Unverified> {
    wrong.first().map_or(Ok(()), |first| Err(Unverified { count: wrong.len(), first: *first }))
}

impl SlotWriter<'_> {
    /// Reads every frame back and returns the wrong ones.
    pub fn verify(
        &self,
        disk: &mut dyn Disk,
        written: &Checksums,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Vec<usize>, WriteError> {
        let mut wrong = Vec::new();
        self.read_back(disk, written, |frame, right| {
            if !right {
                wrong.push(frame);
            }
            progress(self.place(frame) - self.start + self.length(frame));
            true
        })?;
        Ok(wrong)
    }

    /// How many frames from the start are already right. A resumed install continues after them.
    ///
    /// An unreadable frame counts as wrong: a power cut can leave a sector unreadable until it is written again.
    pub fn complete_frames(&self, disk: &mut dyn Disk) -> usize {
        let mut kept = 0;
        let read = self.read_back(disk, &Checksums::new(), |_frame, right| {
            kept += usize::from(right);
            right
        });
        if let Err(error) = read {
            tracing::warn!("{:#}; writing that frame again", anyhow::Error::new(error));
        }
        kept
    }

    /// Reads frames in order and calls `judged` with the result of each, until that returns `false`.
    fn read_back(
        &self,
        disk: &mut dyn Disk,
        written: &Checksums,
        mut judged: impl FnMut(usize, bool) -> bool,
    ) -> Result<(), WriteError> {
        /// Why reading ended early. `Enough` is no error.
        enum Stop {
            Enough,
            Failed(WriteError),
        }
        let mut frames = 0..self.index.frames.len();
        let feed = || {
            let frame = frames.next()?;
            let mut raw = vec![0; usize::try_from(self.length(frame)).unwrap_or(0)];
            Some(match disk.read_at(self.place(frame), &mut raw) {
                Ok(()) => Ok((frame, raw)),
                Err(source) => Err(Stop::Failed(WriteError::Disk { frame, source })),
            })
        };
        let judge = |(frame, raw): (usize, Vec<u8>)| Ok((frame, self.is_right(frame, &raw, written)));
        let end =
            ordered(
                self.workers,
                feed,
                judge,
                |(frame, right)| {
                    if judged(frame, right) { Ok(()) } else { Err(Stop::Enough) }
                },
            );
        match end {
            Ok(()) | Err(Stop::Enough) => Ok(()),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    fn is_right(&self, frame: usize, raw: &[u8], written: &Checksums) -> bool {
        let entry = &self.index.frames[frame];
        match (entry.stored, written.get(&frame)) {
            (Stored::Zero, _) => is_zero(raw),
            (Stored::Zstd { .. }, Some(written)) => checksum(raw) == *written,
            (Stored::Zstd { .. }, None) => Digest::of(raw) == entry.raw,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::blockdev::BlockDevice;
    use muster_protocol::ids::Arch;
    use muster_protocol::image::{Frame, ImageIndex};

    #[test]
    fn writing_resumes_at_an_unreadable_frame_but_verifying_fails_there() {
        let index = ImageIndex {
            arch: Arch::X86_64,
            version: String::new(),
            built_at: None,
            kernel_release: String::new(),
            raw_bytes: 8192,
            blob: Digest([0; 32]),
            blob_bytes: 0,
            frames: vec![Frame { raw: Digest([0; 32]), stored: Stored::Zero }; 2],
        };
        // The second frame is behind the end of the file.
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4096).unwrap();
        let mut disk = BlockDevice::read_only(file.path(), 512).unwrap();
        for workers in [0, 2] {
            let slot = SlotWriter { index: &index, start: 0, frame: 4096, workers };
            assert_eq!(slot.complete_frames(&mut disk), 1);
            assert!(slot.verify(&mut disk, &Checksums::new(), &mut |_done| {}).is_err());
        }
    }
}
