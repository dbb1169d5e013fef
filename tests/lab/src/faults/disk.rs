//! Reads a machine's disk from outside: the marker, the partitions, and whether slot A has exactly the node image.

use anyhow::{Context, Result, ensure};
use muster_protocol::marker::{COPY_BYTES, COPY_STRIDE, Marker, OFFSET};
use rig::guest::disk::Disk;
use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

const SECTOR: u64 = 512;
/// Entry of one partition in a GPT (UEFI 2.10, 5.3.3); the table begins at LBA 2.
const ENTRY: u64 = 128;

/// The first two partitions, as in docs/disk.md. The tests need them before the disk has a partition table.
pub(super) const ESP: Range<u64> = 2 << 20..514 << 20;
pub(super) const ROOT_A: Range<u64> = 514 << 20..8706 << 20;

pub(super) fn marker(disk: &Disk) -> Result<Option<Marker>> {
    let (mut first, mut second) = ([0; COPY_BYTES], [0; COPY_BYTES]);
    disk.read(OFFSET, &mut first)?;
    disk.read(OFFSET + COPY_STRIDE, &mut second)?;
    Ok(Marker::newest(&first, &second))
}

/// Where partition `number` lies, counted from 1.
pub(super) fn partition(disk: &Disk, number: u64) -> Result<Range<u64>> {
    let mut entry = [0; ENTRY as usize];
    disk.read(2 * SECTOR + (number - 1) * ENTRY, &mut entry)?;
    let lba = |at: usize| -> Result<u64> { Ok(u64::from_le_bytes(entry[at..at + 8].try_into()?)) };
    let (first, last) = (lba(32)?, lba(40)?);
    ensure!(first > 2 && last > first, "the disk has no partition {number}");
    Ok(first * SECTOR..(last + 1) * SECTOR)
}

/// Whether the data partition was unmounted: its journal needs no recovery.
pub(super) fn is_data_clean(disk: &Disk) -> Result<bool> {
    /// `s_feature_incompat` in the superblock of ext4, and its flag INCOMPAT_RECOVER.
    const FEATURES: u64 = 1024 + 0x60;
    const RECOVER: u8 = 4;
    let mut features = [0; 4];
    disk.read(partition(disk, 4)?.start + FEATURES, &mut features)?;
    Ok(features[0] & RECOVER == 0)
}

/// The first byte in which slot A differs from the image. `None` if they are the same.
pub(super) fn differs(disk: &Disk, image: &Path) -> Result<Option<u64>> {
    let start = partition(disk, 2)?.start;
    let mut file = File::open(image).with_context(|| image.display().to_string())?;
    let (mut want, mut have) = (vec![0; 4 << 20], vec![0; 4 << 20]);
    let mut at = 0;
    loop {
        let length = file.read(&mut want)?;
        if length == 0 {
            return Ok(None);
        }
        disk.read(start + at, &mut have[..length])?;
        if want[..length] != have[..length] {
            let offset = want.iter().zip(&have).position(|(want, have)| want != have).unwrap_or(0);
            return Ok(Some(at + offset as u64));
        }
        at += length as u64;
    }
}
