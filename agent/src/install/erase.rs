//! Undoes an install: overwrites its whole disk with zeros, under a signed order.
//!
//! The order of the writes lets an erase continue after a power cut. The marker first stops calling the disk installed.
//! The ESP goes after the data, so that the machine can start its boot image until the last seconds. The marker goes last,
//! because only it proves that the order is for this disk.

use super::choose::{Candidate, DiskRefusal, choose, not_data};
use crate::disk::device::{CHUNK, Disk, read, zero};
use crate::disk::marker::{read_marker, write_both};
use crate::disk::owner::{is_taken, list_changed_partitions};
use crate::disk::plan::{Plan, Sizes, Unfit, plan};
use crate::disk::survey::{is_zero, survey};
use muster_protocol::data_disk::DataDisk;
use muster_protocol::fat::HEAD_BYTES;
use muster_protocol::ids::ClusterId;
use muster_protocol::marker::{LENGTH, Marker, MarkerState, OFFSET};
use muster_protocol::removal::EraseOrder;
use muster_protocol::signed::Verified;
use std::io;
use std::ops::Range;

/// How much is zeroed between two calls of `progress`.
const STRIDE_BYTES: u64 = 256 << 20;

pub struct EraseJob<'a> {
    pub order: &'a Verified<EraseOrder>,
    pub cluster: ClusterId,
    pub data_disks: &'a [DataDisk],
    pub sizes: Sizes,
}

#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    #[error("the disk no longer holds this node's install, so it was left as it is; it has: {found}")]
    OtherContents { found: String },
    #[error("the disk was left as it is, because it has the {partition}")]
    Unconfirmed { partition: String },
    #[error("the disk still has data after it was overwritten, and may be faulty: {found}")]
    NotEmpty { found: String },
    #[error(transparent)]
    Unfit(#[from] Unfit),
    #[error("disk I/O failed")]
    Disk(#[from] io::Error),
}

impl EraseJob<'_> {
    /// Finds the disk that the order names. `installed` is the one that has this node's install, if any has.
    pub fn choose_disk<'a>(
        &self,
        disks: &'a [Candidate],
        installed: Option<&str>,
    ) -> Result<&'a Candidate, DiskRefusal> {
        let chosen = choose(&self.order.get().disk, disks)?;
        // Disks without serial numbers can swap ports. An empty one would then count as erased.
        if let Some(other) = installed.filter(|name| *name != chosen.disk.name) {
            let what = format!("the install is now on `{other}`");
            return Err(DiskRefusal::Changed { name: chosen.disk.name.clone(), what });
        }
        not_data(&chosen.disk, self.data_disks).map(|()| chosen)
    }

    /// Erases the disk if it holds the order's install, and checks that it then reads as empty. `progress` gets a percentage.
    pub fn erase_disk(&self, disk: &mut dyn Disk, progress: &mut dyn FnMut(u8)) -> Result<(), EraseError> {
        let Some(marker) = self.find_ordered_marker(disk)? else {
            // The power may have failed after the last write.
            return self
                .find_contents(disk)?
                .map_or(Ok(()), |found| Err(EraseError::OtherContents { found }));
        };
        let plan = plan(disk.size(), disk.block_bytes(), &self.sizes, marker.cluster, marker.order)?;
        let changed = list_changed_partitions(disk, marker.cluster, marker.order, &self.sizes)?;
        if let Some(partition) =
            changed.into_iter().find(|it| !self.order.get().confirmed_partitions.contains(it))
        {
            return Err(EraseError::Unconfirmed { partition });
        }
        // Every release refuses to boot a disk in this state.
        write_both(disk, &Marker { state: MarkerState::Installing, ..marker })?;
        let mut zeroed_bytes = 0;
        for mut range in ranges_in_order(&plan) {
            while !range.is_empty() {
                let stride = range.start..range.end.min(range.start + STRIDE_BYTES);
                range.start = stride.end;
                zeroed_bytes += stride.end - stride.start;
                zero_quickly(disk, stride)?;
                progress(u8::try_from(zeroed_bytes * 100 / plan.size).unwrap_or(100));
            }
            disk.flush()?;
        }
        self.find_contents(disk)?.map_or(Ok(()), |found| Err(EraseError::NotEmpty { found }))
    }

    /// The disk's marker, if it is that of the order's install and no other system has taken the disk since.
    fn find_ordered_marker(&self, disk: &mut dyn Disk) -> io::Result<Option<Marker>> {
        let order = self.order.get();
        let is_ordered =
            |it: &Marker| it.cluster == self.cluster && it.order == order.install && it.key == order.key;
        let Some(marker) = read_marker(disk)?.filter(is_ordered) else { return Ok(None) };
        let is_same_disk = disk.size() == order.disk.size_bytes && !is_taken(disk, &marker, &self.sizes)?;
        Ok(is_same_disk.then_some(marker))
    }

    /// What is on the disk. `None` if it is empty and has no marker.
    fn find_contents(&self, disk: &mut dyn Disk) -> io::Result<Option<String>> {
        let contents = survey(disk, &[], self.cluster, &self.sizes)?;
        Ok((!contents.empty || !contents.found.is_empty()).then(|| contents.found.join(", ")))
    }
}

/// Every byte of the disk, once. Each range is flushed before the next.
fn ranges_in_order(plan: &Plan) -> [Range<u64>; 8] {
    let esp = &plan.esp.bytes;
    let data = plan.data.bytes.start..plan.usable.end;
    let slots = esp.end..data.start;
    // Without its boot sector, the firmware does not start a half erased boot loader.
    let boot_sector = esp.start..esp.start + HEAD_BYTES as u64;
    let boot_files = boot_sector.end..esp.end;
    let backup_table = plan.usable.end..plan.size;
    // A header with half of its entries would look like another system's partition table.
    let table_header = 0..2 * u64::from(plan.block_bytes);
    let table_entries = table_header.end..OFFSET;
    [data, slots, boot_sector, boot_files, backup_table, table_header, table_entries, OFFSET..OFFSET + LENGTH]
}

/// Lets the disk zero the range itself. Writes the zeros if it cannot, or if it only claims to have done it.
fn zero_quickly(disk: &mut dyn Disk, range: Range<u64>) -> io::Result<()> {
    let sample_bytes = usize::try_from(CHUNK.min(range.end - range.start)).unwrap_or(0);
    if disk.offload_zeroing(range.clone()).is_ok() && is_zero(&read(disk, range.start, sample_bytes)?) {
        return Ok(());
    }
    zero(disk, range)
}
