//! Reads the data partition of a machine that is off: its files, and which blocks they use. It does so with debugfs, so
//! nothing is mounted and nothing is written.

use anyhow::{Context, Result};
use netns::said;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The sizes that a disk's sectors may have.
const SECTORS: [usize; 2] = [512, 4096];
/// Bytes of the primary partition table with its entries, at most.
const TABLE: usize = 2 * 4096 + 128 * 128;
const DATA: &str = "muster-data";

/// The ext4 of one machine's data partition.
#[derive(Debug)]
pub(super) struct Data {
    /// What debugfs opens.
    name: String,
    start: u64,
    end: u64,
    block: u64,
}

impl Data {
    /// `None`: the disk has no such partition (yet).
    pub(super) fn find(disk: &Path) -> Result<Option<Self>> {
        let mut table = vec![0; TABLE];
        let open = File::open(disk).with_context(|| format!("disk {}", disk.display()))?;
        open.read_exact_at(&mut table, 0).with_context(|| format!("disk {}", disk.display()))?;
        let Some(place) = partition(&table, DATA) else { return Ok(None) };
        // s_log_block_size, 24 bytes into the superblock at 1 KiB
        let mut log = [0; 4];
        open.read_exact_at(&mut log, place.start + 1024 + 24).context("the data partition's superblock")?;
        let block = 1024_u64 << u32::from_le_bytes(log).min(6);
        let name = format!("{}?offset={}", disk.display(), place.start);
        Ok(Some(Self { name, start: place.start, end: place.end, block }))
    }

    /// A file's content. It is empty if there is no such file.
    pub(super) fn read(&self, path: &str) -> Result<Vec<u8>> {
        cat(&self.name, path)
    }

    /// Reads a file as the next boot would see it: replays the journal, on a copy. This finds files that were written a
    /// few seconds before the machine was switched off.
    pub(super) fn read_replayed(&self, path: &str, scratch: &Path) -> Result<Vec<u8>> {
        let (disk, _) = self.name.split_once('?').context("a disk's name")?;
        let copied = said(Command::new("cp").args(["--sparse=always", disk]).arg(scratch));
        let read = copied.and_then(|_| {
            let name = format!("{}?offset={}", scratch.display(), self.start);
            // Its exit code is ignored: after the replay, it fails to open the file again without the offset.
            let replayed = Command::new("e2fsck").args(["-y", "-E", "journal_only", &name]).output();
            replayed.context("starting e2fsck (package e2fsprogs)")?;
            cat(&name, path)
        });
        let _ = std::fs::remove_file(scratch);
        read
    }

    /// Where a file's bytes are on the whole disk.
    pub(super) fn places(&self, path: &str) -> Result<Vec<Range<u64>>> {
        let text = debugfs(&self.name, &format!("blocks {path}"))?;
        let text = String::from_utf8_lossy(&text);
        let numbers = text.split_whitespace().filter_map(|word| word.parse::<u64>().ok());
        Ok(numbers.map(|n| self.start + n * self.block..self.start + (n + 1) * self.block).collect())
    }

    /// Whether this byte is in a free block that has exactly this content. Then the file was written again into another
    /// block, and the old block was not used since.
    pub(super) fn was(&self, at: u64, content: &[u8]) -> Result<bool> {
        let Some(offset) = at.checked_sub(self.start).filter(|_| at < self.end) else { return Ok(false) };
        if self.owner(offset / self.block).is_some() {
            return Ok(false);
        }
        let (disk, _) = self.name.split_once('?').context("a disk's name")?;
        let mut block = vec![0; usize::try_from(self.block)?];
        File::open(disk)?.read_exact_at(&mut block, at - offset % self.block)?;
        let rest = block.strip_prefix(content);
        Ok(!content.is_empty() && rest.is_some_and(|rest| rest.iter().all(|byte| *byte == 0)))
    }

    /// Whether this byte is in a free block of the data partition.
    pub(super) fn is_free(&self, at: u64) -> bool {
        (self.start..self.end).contains(&at) && self.owner((at - self.start) / self.block).is_none()
    }

    /// The inode that uses a block.
    fn owner(&self, block: u64) -> Option<String> {
        let inode = last_word(&self.name, &format!("icheck {block}"));
        inode.filter(|word| word.bytes().all(|c| c.is_ascii_digit()))
    }

    /// Describes to which file a byte of the disk belongs.
    pub(super) fn whose(&self, at: u64) -> String {
        if !(self.start..self.end).contains(&at) {
            return "outside the data partition".into();
        }
        let block = (at - self.start) / self.block;
        let Some(inode) = self.owner(block) else {
            return format!("block {block} of the data partition, which is free");
        };
        match last_word(&self.name, &format!("ncheck {inode}")) {
            Some(path) if path.starts_with('/') => path,
            Some(_) | None => format!("inode {inode} of the data partition (the journal is inode 8)"),
        }
    }
}

fn cat(name: &str, path: &str) -> Result<Vec<u8>> {
    debugfs(name, &format!("cat {path}"))
}

fn last_word(name: &str, request: &str) -> Option<String> {
    let text = debugfs(name, request).ok()?;
    String::from_utf8_lossy(&text).lines().last()?.split_whitespace().last().map(str::to_owned)
}

/// Returns debugfs's stdout. It reports a missing file only on stderr.
fn debugfs(name: &str, request: &str) -> Result<Vec<u8>> {
    let mut command = Command::new("debugfs");
    // -c: does not read the bitmaps. After a power cut, they are wrong until the journal is replayed.
    command.args(["-c", "-R", request, name]).stdin(Stdio::null()).stderr(Stdio::null());
    Ok(command.output().context("starting debugfs (package e2fsprogs)")?.stdout)
}

/// A partition's bytes, by its name in the primary table (UEFI specification, 5.3).
fn partition(table: &[u8], wanted: &str) -> Option<Range<u64>> {
    let has_header = |sector: &usize| table.get(*sector..).is_some_and(|rest| rest.starts_with(b"EFI PART"));
    let sector = SECTORS.into_iter().find(has_header)?;
    let entries = table.get(2 * sector..)?.chunks_exact(128).take(128);
    let sector = sector as u64;
    let number = |bytes: &[u8]| Some(u64::from_le_bytes(*bytes.first_chunk()?));
    entries.into_iter().find_map(|entry| {
        let units = entry[56..].chunks_exact(2).map(|unit| u16::from_le_bytes([unit[0], unit[1]]));
        let name: Vec<u16> = units.take_while(|unit| *unit != 0).collect();
        let (first, last) = (number(&entry[32..])?, number(&entry[40..])?);
        let named = String::from_utf16(&name).is_ok_and(|name| name == wanted);
        named.then_some(first.checked_mul(sector)?..last.checked_add(1)?.checked_mul(sector)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_found_by_its_name() {
        let mut table = vec![0; TABLE];
        table[512..520].copy_from_slice(b"EFI PART");
        let entry = &mut table[1024 + 3 * 128..1024 + 4 * 128];
        entry[32..40].copy_from_slice(&2048_u64.to_le_bytes());
        entry[40..48].copy_from_slice(&4095_u64.to_le_bytes());
        for (at, unit) in "muster-data".encode_utf16().enumerate() {
            entry[56 + 2 * at..58 + 2 * at].copy_from_slice(&unit.to_le_bytes());
        }
        assert_eq!(partition(&table, DATA), Some(1_048_576..2_097_152));
        let large_sectors = [&[0; 4096][..], &table[512..1024], &[0; 4096 - 512], &table[1024..]].concat();
        assert_eq!(partition(&large_sectors, DATA), Some(8_388_608..16_777_216));
        assert_eq!(partition(&table, "muster-root-a"), None);
        assert_eq!(partition(&table[..600], DATA), None);
        assert_eq!(partition(&[0; TABLE], DATA), None);
    }
}
