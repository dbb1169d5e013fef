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
    pub fn complete_frames(&self, disk: &mut dyn Disk) -> Result<usize, WriteError> {
        let mut kept = 0;
        self.read_back(disk, &Checksums::new(), |_frame, right| {
            kept += usize::from(right);
            right
        })?;
        Ok(kept)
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
