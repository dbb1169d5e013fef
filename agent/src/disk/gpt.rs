//! Writes and reads the GPT (UEFI 2.10 §5.3).

use super::device::{CHUNK, Disk, read};
use super::plan::{ENTRIES_BYTES, Guid, Partition, Plan};
use std::io;
use std::ops::Range;

/// Writes the table. The backup comes first, so that a power cut leaves at least one complete copy,
/// or none at all.
pub fn write(disk: &mut dyn Disk, plan: &Plan) -> io::Result<u64> {
    let mut bytes = 0;
    for (offset, block) in table(plan) {
        disk.write_at(offset, &block)?;
        bytes += block.len() as u64;
    }
    disk.flush()?;
    Ok(bytes)
}

/// Where the primary header is, and its bytes. It contains a checksum of the whole table.
pub(crate) fn primary(plan: &Plan) -> (u64, Vec<u8>) {
    let block = u64::from(plan.block_bytes);
    (block, header(plan, crc32(&entries(plan)), block, plan.size - block, 2 * block))
}

/// Whether the disk has exactly this plan's primary header. Any program that changes the partitions changes it.
pub(crate) fn is_ours(disk: &mut dyn Disk, plan: &Plan) -> io::Result<bool> {
    let (at, header) = primary(plan);
    Ok(read(disk, at, header.len())? == header)
}

/// Whether the disk has this plan's backup header. It is written after the whole wipe.
pub(super) fn has_backup(disk: &mut dyn Disk, plan: &Plan) -> io::Result<bool> {
    let block = u64::from(plan.block_bytes);
    let header = read(disk, plan.size - block, plan.block_bytes as usize)?;
    Ok(disk_guid(&header) == Some(plan.disk))
}

/// The GUID of the disk in a GPT header. Checksums are ignored: a damaged header still shows whose disk it is.
pub(super) fn disk_guid(header: &[u8]) -> Option<Guid> {
    let guid = header.get(56..72)?.try_into().ok()?;
    header.starts_with(b"EFI PART").then_some(Guid(guid))
}

/// The length of the protective MBR, the primary header and its entries.
pub(super) fn area(block_bytes: u32) -> usize {
    2 * block_bytes as usize + ENTRIES_BYTES as usize
}

/// Whether somebody has moved or resized the partitions of this plan. Tools keep the disk's GUID when they do that.
/// Damaged entries are not a change, and the last partition may have grown. `head` has the first bytes of the disk.
pub(super) fn is_repartitioned(head: &[u8], plan: &Plan) -> bool {
    let block = plan.block_bytes as usize;
    let sum = head.get(block + 88..block + 92).and_then(|sum| sum.try_into().ok()).map(u32::from_le_bytes);
    let is_valid = head.get(2 * block..area(plan.block_bytes)).map(crc32) == sum;
    let numbered = numbered(head, plan.block_bytes).filter(|_| is_valid).unwrap_or_default();
    plan.parts().into_iter().zip(numbered).any(|(part, found)| {
        let is_last = part.number == plan.data.number;
        found
            .is_some_and(|found| found.start != part.bytes.start || (found.end != part.bytes.end && !is_last))
    })
}

/// A partition in the table of an install that the install did not create.
pub(crate) struct ChangedPartition {
    pub(crate) start: u64,
    /// An operator's confirmation refers to these words, so they depend only on the table.
    pub(crate) description: String,
}

/// The partitions that were added to this plan's table, or have replaced one of its own. A resized one keeps its GUID.
pub(crate) fn find_changed_partitions(disk: &mut dyn Disk, plan: &Plan) -> io::Result<Vec<ChangedPartition>> {
    let block = u64::from(plan.block_bytes);
    let entries = match read_valid_entries(disk, plan, block)? {
        Some(primary) => primary,
        None => read_valid_entries(disk, plan, plan.size - block)?.unwrap_or_default(),
    };
    let mut changed = Vec::new();
    for (entry, number) in entries.chunks_exact(128).zip(1..) {
        if entry[..16] == [0; 16] || plan.parts().iter().any(|own| entry[16..32] == own.guid.0) {
            continue;
        }
        let start = little_endian(&entry[32..40]).saturating_mul(block);
        let end = little_endian(&entry[40..48]).saturating_add(1).saturating_mul(block);
        let how = if number > plan.data.number { "added" } else { "replaced" };
        let description = format!("{how} partition {number} ({} MiB)", end.saturating_sub(start) >> 20);
        changed.push(ChangedPartition { start, description });
    }
    Ok(changed)
}

/// The entries of the header at this offset, if it has the plan's disk GUID and their checksum.
fn read_valid_entries(disk: &mut dyn Disk, plan: &Plan, header_at: u64) -> io::Result<Option<Vec<u8>>> {
    let block = u64::from(plan.block_bytes);
    let header = read(disk, header_at, plan.block_bytes as usize)?;
    let at = little_endian(&header[72..80]).saturating_mul(block);
    let length = (little_endian(&header[80..84]) * 128).min(CHUNK);
    if disk_guid(&header) != Some(plan.disk) || at.saturating_add(length) > plan.size {
        return Ok(None);
    }
    let mut entries = read(disk, at, length.next_multiple_of(block) as usize)?;
    entries.truncate(length as usize);
    Ok((crc32(&entries).to_le_bytes() == header[88..92]).then_some(entries))
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// Offsets and bytes of everything to write, in this order.
pub fn table(plan: &Plan) -> Vec<(u64, Vec<u8>)> {
    let block = u64::from(plan.block_bytes);
    let entries = entries(plan);
    let sum = crc32(&entries);
    let last = plan.size - block;
    let backup_entries = last - ENTRIES_BYTES;
    vec![
        (backup_entries, entries.clone()),
        (last, header(plan, sum, last, block, backup_entries)),
        (2 * block, entries.clone()),
        primary(plan),
        (0, protective_mbr(plan)),
    ]
}

fn entries(plan: &Plan) -> Vec<u8> {
    let mut bytes = vec![0; ENTRIES_BYTES as usize];
    for (place, part) in bytes.chunks_exact_mut(128).zip(plan.parts()) {
        place.copy_from_slice(&entry(part, u64::from(plan.block_bytes)));
    }
    bytes
}

fn entry(part: &Partition, block: u64) -> [u8; 128] {
    let mut entry = [0; 128];
    entry[..16].copy_from_slice(&part.kind.0);
    entry[16..32].copy_from_slice(&part.guid.0);
    entry[32..40].copy_from_slice(&(part.bytes.start / block).to_le_bytes());
    entry[40..48].copy_from_slice(&(part.bytes.end / block - 1).to_le_bytes());
    for (at, unit) in part.name.encode_utf16().take(36).enumerate() {
        entry[56 + 2 * at..58 + 2 * at].copy_from_slice(&unit.to_le_bytes());
    }
    entry
}

fn header(plan: &Plan, entries_sum: u32, mine: u64, other: u64, entries_at: u64) -> Vec<u8> {
    let block = u64::from(plan.block_bytes);
    let mut header = Vec::with_capacity(plan.block_bytes as usize);
    header.extend_from_slice(b"EFI PART");
    header.extend_from_slice(&0x0001_0000_u32.to_le_bytes());
    header.extend_from_slice(&92_u32.to_le_bytes());
    // The header's checksum, which is set below, and four reserved bytes.
    header.extend_from_slice(&[0; 8]);
    for at in [mine, other, plan.usable.start, plan.usable.end - block] {
        header.extend_from_slice(&(at / block).to_le_bytes());
    }
    header.extend_from_slice(&plan.disk.0);
    header.extend_from_slice(&(entries_at / block).to_le_bytes());
    header.extend_from_slice(&128_u32.to_le_bytes());
    header.extend_from_slice(&128_u32.to_le_bytes());
    header.extend_from_slice(&entries_sum.to_le_bytes());
    let sum = crc32(&header);
    header[16..20].copy_from_slice(&sum.to_le_bytes());
    header.resize(plan.block_bytes as usize, 0);
    header
}

/// An MBR with one partition of type EE over the whole disk,
/// so that tools without GPT support do not see a free disk.
fn protective_mbr(plan: &Plan) -> Vec<u8> {
    let blocks = plan.size / u64::from(plan.block_bytes) - 1;
    let mut mbr = vec![0; plan.block_bytes as usize];
    let entry = &mut mbr[446..462];
    // The first and last CHS address, with the values that the standard demands.
    entry[..8].copy_from_slice(&[0x00, 0x00, 0x02, 0x00, 0xee, 0xff, 0xff, 0xff]);
    entry[8..12].copy_from_slice(&1_u32.to_le_bytes());
    entry[12..16].copy_from_slice(&u32::try_from(blocks).unwrap_or(u32::MAX).to_le_bytes());
    mbr[510..512].copy_from_slice(&[0x55, 0xaa]);
    mbr
}

/// The partitions in a disk's primary GPT. Checksums are ignored, because a damaged table still shows that
/// the disk was used. `head` has the first bytes of the disk.
pub fn listed(head: &[u8], block_bytes: u32) -> Option<Vec<Range<u64>>> {
    Some(numbered(head, block_bytes)?.into_iter().flatten().collect())
}

/// The same in the order of the partitions' numbers. `None` is a free number.
fn numbered(head: &[u8], block_bytes: u32) -> Option<Vec<Option<Range<u64>>>> {
    let block = u64::from(block_bytes);
    let header = head.get(block_bytes as usize..)?;
    if header.get(..8)? != b"EFI PART" {
        return None;
    }
    let number = |at: usize| Some(u64::from_le_bytes(header.get(at..at + 8)?.try_into().ok()?));
    let word = |at: usize| Some(u32::from_le_bytes(header.get(at..at + 4)?.try_into().ok()?));
    let start = usize::try_from(number(72)?.checked_mul(block)?).ok()?;
    let (count, size) = (word(80)?.min(128) as usize, word(84)? as usize);
    let size = if size < 128 { 128 } else { size };
    let mut ranges = Vec::new();
    for at in 0..count {
        let Some(entry) = at.checked_mul(size).and_then(|at| head.get(start.checked_add(at)?..)) else {
            break;
        };
        let Some(entry) = entry.get(..128) else { break };
        if entry[..16] == [0; 16] {
            ranges.push(None);
            continue;
        }
        let lba = |at: usize| entry[at..at + 8].try_into().map(u64::from_le_bytes).unwrap_or(0);
        let (first, last) = (lba(32).saturating_mul(block), lba(40).saturating_add(1).saturating_mul(block));
        ranges.push(Some(first..last.max(first)));
    }
    Some(ranges)
}

/// CRC-32 (IEEE 802.3).
pub fn crc32(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |crc, byte| (crc >> 8) ^ CRC_OF_BYTE[usize::from(crc as u8 ^ byte)])
}

const CRC_OF_BYTE: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = (byte as u32, 0);
        while bit < 8 {
            crc = (crc >> 1) ^ (0xedb8_8320 & 0_u32.wrapping_sub(crc & 1));
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use super::super::plan::{Sizes, plan};
    use super::*;
    use muster_protocol::ids::{ClusterId, Number};
    use proptest::prelude::*;

    #[test]
    fn the_check_value_of_crc_32_comes_out() {
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
    }

    #[test]
    fn the_table_lists_the_planned_partitions() {
        for block in [512, 4096] {
            let plan =
                plan(24 << 30, block, &Sizes::STANDARD, ClusterId([1; 16]), Number::default()).unwrap();
            let mut head = vec![0; 64 << 10];
            for (offset, bytes) in table(&plan) {
                if offset < head.len() as u64 {
                    head[offset as usize..offset as usize + bytes.len()].copy_from_slice(&bytes);
                }
            }
            let ranges: Vec<_> = plan.parts().iter().map(|part| part.bytes.clone()).collect();
            assert_eq!(listed(&head, block).unwrap(), ranges);
        }
    }

    proptest! {
        #[test]
        fn no_table_makes_the_reader_panic(noise in proptest::collection::vec(any::<u8>(), 0..2048)) {
            let mut head = vec![0; 512];
            head.extend_from_slice(b"EFI PART");
            head.extend_from_slice(&noise);
            listed(&head, 512);
            listed(&head[512..], 512);
        }
    }
}
