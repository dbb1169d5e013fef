//! `wipe`: erases the places by which tools recognise old partition tables, file systems and RAIDs.
//!
//! It begins with a single block: the primary header of the new partition table. An interrupted install resumes
//! only on a disk with this header. Before it is written, the disk has its old contents, which the order must
//! allow. If another system writes its own table later, the header is gone, and the contents decide again.

use crate::disk::device::{CHUNK, Disk, zero};
use crate::disk::gpt;
use crate::disk::plan::{Plan, Sizes};
use muster_protocol::fat::HEAD_BYTES;
use muster_protocol::marker::{LENGTH, OFFSET};
use muster_protocol::slot::SlotId;
use std::io;
use std::ops::Range;

pub fn wipe(disk: &mut dyn Disk, plan: &Plan, sizes: &Sizes, image_bytes: u64) -> io::Result<u64> {
    let (at, header) = gpt::primary(plan);
    disk.write_at(at, &header)?;
    disk.flush()?;
    let mut bytes = header.len() as u64;
    for ranges in [bootable(plan).to_vec(), ranges(plan, sizes, image_bytes)] {
        for range in ranges {
            bytes += range.end - range.start;
            zero(disk, range)?;
        }
        disk.flush()?;
    }
    Ok(bytes)
}

/// What the firmware needs to find a boot loader: both partition tables, and the boot sector of our ESP. It
/// is erased and flushed first. Otherwise a power cut during the wipe could leave a damaged boot loader that
/// the firmware starts.
fn bootable(plan: &Plan) -> [Range<u64>; 4] {
    let (esp, header) = (plan.esp.bytes.start, header(plan));
    [0..header.start, header.end..CHUNK.min(OFFSET), plan.usable.end..plan.size, esp..esp + HEAD_BYTES as u64]
}

/// The block of the primary header.
fn header(plan: &Plan) -> Range<u64> {
    let block = u64::from(plan.block_bytes);
    block..2 * block
}

/// Both ends of the disk (partition tables, RAID and ZFS labels) and of each future partition, in order and without
/// overlap. The marker and the new header are left out. So is the place of the image in slot A, because it is
/// overwritten anyway, and a resumed install reuses what is there.
pub fn ranges(plan: &Plan, sizes: &Sizes, image_bytes: u64) -> Vec<Range<u64>> {
    let (header, marker) = (header(plan), OFFSET..OFFSET + LENGTH);
    let image = plan.slots[SlotId::A].bytes.start..plan.slots[SlotId::A].bytes.start + image_bytes;
    let mut wanted = vec![0..sizes.edge, plan.size - sizes.edge..plan.size];
    for part in plan.parts() {
        let edge = CHUNK.min(part.bytes.end - part.bytes.start);
        wanted.push(part.bytes.start..part.bytes.start + edge);
        wanted.push(part.bytes.end - edge..part.bytes.end);
    }
    wanted.sort_by_key(|range| range.start);
    let mut ranges = Vec::new();
    let mut done = 0;
    for range in wanted {
        let fresh = range.start.max(done)..range.end;
        done = done.max(range.end);
        let pieces = without(fresh, &header).into_iter().flat_map(|piece| without(piece, &marker));
        ranges.extend(pieces.flat_map(|piece| without(piece, &image)));
    }
    ranges
}

/// The parts of a range outside the hole.
fn without(range: Range<u64>, hole: &Range<u64>) -> Vec<Range<u64>> {
    let before = range.start..range.end.min(hole.start);
    let after = range.start.max(hole.end)..range.end;
    [before, after].into_iter().filter(|piece| piece.start < piece.end).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::plan::plan;
    use muster_protocol::ids::{ClusterId, Number};

    #[test]
    fn a_wipe_spares_the_marker_and_the_image_and_covers_all_edges() {
        let plan = plan(24 << 30, 512, &Sizes::STANDARD, ClusterId([1; 16]), Number::default()).unwrap();
        let image = 600 << 20;
        let ranges = ranges(&plan, &Sizes::STANDARD, image);
        let touched = |at: u64| ranges.iter().any(|range| range.contains(&at));
        assert!(touched(511) && !touched(512) && !touched(1023) && touched(1024), "the new header stays");
        assert!(touched(0) && touched(OFFSET - 1) && touched(OFFSET + LENGTH) && touched(plan.size - 1));
        assert!(!touched(OFFSET) && !touched(OFFSET + LENGTH - 1));
        let a = plan.slots[SlotId::A].bytes.start;
        assert!(!touched(a) && !touched(a + image - 1));
        for part in [&plan.esp, &plan.slots[SlotId::B], &plan.data] {
            assert!(touched(part.bytes.start) && touched(part.bytes.end - 1), "{}", part.name);
        }
        for pair in ranges.windows(2) {
            assert!(pair[0].end <= pair[1].start, "{pair:?}");
        }
    }

    #[test]
    fn a_hole_may_miss_cut_or_swallow_a_range() {
        assert_eq!(without(0..10, &(20..30)), vec![0..10]);
        assert_eq!(without(0..10, &(3..5)), vec![0..3, 5..10]);
        assert_eq!(without(3..5, &(0..10)), Vec::<Range<u64>>::new());
        assert_eq!(without(0..10, &(5..30)), vec![0..5]);
    }
}
