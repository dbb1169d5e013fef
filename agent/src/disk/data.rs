//! Finds out what is on a data disk, and formats a blank one.
//!
//! A half-made file system is not blank, so a format first writes a note behind the place of the file system. The note is
//! removed before the first mount. A disk is formatted again only while it has the note and nothing at its start.

use super::device::{CHUNK, Disk, read};
use super::plan::Sizes;
use super::survey::{head_of, is_zero, ranges_to_read, tail_of};
use super::{gpt, marker, owner, signatures};
use crate::program::{FileSystemTool, Program};
use muster_protocol::marker::{LENGTH, OFFSET};
use std::io;

/// Shorter than a sector, so that a power cut cannot tear it.
const NOTE: &[u8] = b"Muster is formatting this blank data disk. It has never been mounted.\n";
const NOTE_BYTES: usize = 4096;
/// Up to the end of the sector with ext4's magic number. mke2fs writes it last, after a flush.
const START_BYTES: usize = 1536;
/// The ends of a blank disk are read this far. That covers the first spare superblocks of Btrfs and ext4, which remain
/// when the start of a file system was erased.
const EDGE: u64 = 160 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Found {
    /// Only zeros, or only the traces of a format that was interrupted.
    Blank,
    /// A file system on the whole disk, by the kernel's name for it.
    FileSystem(&'static str),
    PartitionTable,
    /// Anything else, in words.
    Other(String),
}

/// It only reads. An error means that nothing is known.
pub(crate) fn examine(disk: &mut dyn Disk) -> io::Result<Found> {
    // Its data partition would pass for the only file system on it.
    if let Some(marker) = marker::read_marker(disk)?
        && !owner::is_taken(disk, &marker, &Sizes::STANDARD)?
    {
        return Ok(Found::Other(format!("the Muster installation of node {}", marker.node)));
    }
    let size = disk.size();
    let (head, names) = (head_of(disk, 0..size)?, formats(disk)?);
    let has_table =
        gpt::listed(&head, disk.block_bytes()).is_some() || signatures::mbr_partitions(&head).is_some();
    Ok(match (file_system(&names), has_table) {
        (Some(kind), false) => Found::FileSystem(kind),
        (Some(kind), true) => Found::Other(format!("both {kind} and a partition table")),
        (None, _) if !names.is_empty() => Found::Other(names.join(", ")),
        (None, true) => Found::PartitionTable,
        (None, false)
            if head.get(..START_BYTES).is_some_and(is_zero) && (has_note(disk)? || is_blank(disk)?) =>
        {
            Found::Blank
        }
        (None, false) => Found::Other("data of an unknown kind".into()),
    })
}

/// The names of all formats on a disk or partition.
pub(crate) fn formats(disk: &mut dyn Disk) -> io::Result<Vec<&'static str>> {
    let size = disk.size();
    Ok(signatures::found(&head_of(disk, 0..size)?, &tail_of(disk, 0..size)?, size))
}

/// A file system that has another format beside it is not mounted: it may be one half of a RAID.
pub(crate) fn file_system(formats: &[&str]) -> Option<&'static str> {
    match formats {
        ["ext file system"] | ["ext file system", "Muster data disk"] => Some("ext4"),
        ["XFS"] => Some("xfs"),
        ["Btrfs"] => Some("btrfs"),
        _ => None,
    }
}

fn is_blank(disk: &mut dyn Disk) -> io::Result<bool> {
    let ranges = ranges_to_read(disk.size(), &Sizes { edge: EDGE, ..Sizes::STANDARD });
    // Those leave out the place of the marker.
    for range in ranges.into_iter().chain(std::iter::once(OFFSET..OFFSET + LENGTH)) {
        if !is_zero(&read(disk, range.start, usize::try_from(range.end - range.start).unwrap_or(0))?) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Makes ext4 on a disk that is open exclusively, unless it is not blank.
pub(crate) fn format(disk: &mut dyn Disk) -> io::Result<()> {
    if examine(disk)? != Found::Blank {
        return Err(io::Error::other("it is no longer blank"));
    }
    let end = note_offset(disk);
    disk.write_at(end, &note())?;
    // This flushes first.
    disk.lend(&mut |path| {
        let mut mke2fs = Program::without_timeout(FileSystemTool::Mke2fs("mke2fs".as_ref()));
        mke2fs.args([
            "-q",
            "-F",
            "-t",
            "ext4",
            "-b",
            "4096",
            "-m",
            "0",
            "-L",
            "muster-disk",
            "-e",
            "remount-ro",
        ]);
        // Discarding can take minutes, and a blank disk does not need it.
        mke2fs.args(["-E", "nodiscard"]).arg(path).arg(format!("{}k", end / 1024));
        let output = mke2fs.run_blocking()?;
        let said = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        if output.status.success() { Ok(()) } else { Err(io::Error::other(format!("mke2fs failed: {said}"))) }
    })?;
    disk.flush()
}

pub(crate) fn has_note(disk: &mut dyn Disk) -> io::Result<bool> {
    let at = note_offset(disk);
    Ok(read(disk, at, NOTE_BYTES)? == note())
}

/// From now on, no damage to the file system can lead to another format.
pub(crate) fn remove_note(disk: &mut dyn Disk) -> io::Result<()> {
    if has_note(disk)? {
        disk.write_at(note_offset(disk), &[0; NOTE_BYTES])?;
    }
    disk.flush()
}

fn note_offset(disk: &dyn Disk) -> u64 {
    (disk.size() / CHUNK).saturating_sub(1) * CHUNK
}

fn note() -> Vec<u8> {
    let mut block = NOTE.to_vec();
    block.resize(NOTE_BYTES, 0);
    block
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::blockdev::BlockDevice;
    use crate::disk::plan::plan;
    use crate::testing::a_marker;
    use std::os::unix::fs::FileExt;
    use tempfile::NamedTempFile;

    type Piece = (u64, &'static [u8]);

    const SIZE: u64 = 64 << 20;
    const EXT: (u64, &[u8]) = (0x438, b"\x53\xef");

    fn disk(size: u64, pieces: &[(u64, &[u8])]) -> (NamedTempFile, BlockDevice) {
        let file = NamedTempFile::new().unwrap();
        file.as_file().set_len(size).unwrap();
        pieces.iter().for_each(|(at, bytes)| file.as_file().write_all_at(bytes, *at).unwrap());
        let device = BlockDevice::exclusive(file.path(), 512).unwrap();
        (file, device)
    }

    #[test]
    #[ignore = "slow"]
    fn only_a_blank_disk_is_formatted() {
        let other = |what: &str| Found::Other(what.into());
        let (unknown, note) = (other("data of an unknown kind"), (SIZE - CHUNK, NOTE));
        let cases: [(&[Piece], Found); _] = [
            (&[(0, b"x")], unknown.clone()),
            (&[(OFFSET + 9000, b"x")], unknown.clone()),
            (&[(SIZE / 2, b"x")], unknown.clone()),
            (&[(SIZE - 1, b"x")], unknown.clone()),
            (&[(0, b"LUKS\xba\xbe")], other("LUKS")),
            (&[(512, b"LABELONE")], other("LVM physical volume")),
            (&[(128 << 10, b"\x0c\xb1\xba")], other("ZFS member")),
            (&[EXT, (SIZE - 8192, b"\xfc\x4e\x2b\xa9")], other("ext file system, md RAID member")),
            (&[(450, b"\x83"), (510, b"\x55\xaa")], Found::PartitionTable),
            (&[EXT, (450, b"\x83"), (510, b"\x55\xaa")], other("both ext4 and a partition table")),
            (&[EXT], Found::FileSystem("ext4")),
            (&[(0, b"XFSB")], Found::FileSystem("xfs")),
            (&[(0x1_0040, b"_BHRfS_M")], Found::FileSystem("btrfs")),
            // Somebody has used the disk after a format was interrupted.
            (&[note, (0, b"x")], unknown.clone()),
            (&[note, (4096, b"\xfc\x4e\x2b\xa9")], other("md RAID member")),
            (&[note, EXT], Found::FileSystem("ext4")),
        ];
        for (pieces, expected) in cases {
            let (file, mut device) = disk(SIZE, pieces);
            let before = std::fs::read(&file).unwrap();
            assert_eq!(examine(&mut device).unwrap(), expected, "{pieces:?}");
            assert!(format(&mut device).is_err() && std::fs::read(&file).unwrap() == before, "{pieces:?}");
        }
    }

    #[test]
    fn a_system_disk_and_a_disk_with_a_read_error_are_not_blank() {
        let (size, marker) = (24 << 30, a_marker());
        let (_file, mut device) = disk(size, &[]);
        marker::write_both(&mut device, &marker).unwrap();
        gpt::write(&mut device, &plan(size, 512, &Sizes::STANDARD, marker.cluster, marker.order).unwrap())
            .unwrap();
        assert!(
            matches!(examine(&mut device), Ok(Found::Other(what)) if what.contains("Muster installation"))
        );

        let (file, mut device) = disk(SIZE, &[]);
        file.as_file().set_len(SIZE - 512).unwrap();
        assert!(examine(&mut device).is_err() && format(&mut device).is_err());
    }

    #[test]
    #[ignore = "needs mke2fs"]
    fn an_interrupted_format_is_repeated_but_never_one_that_has_ended() {
        let (file, mut device) = disk(SIZE, &[]);
        let lose_superblock = || file.as_file().write_all_at(&[0; 512], 1024).unwrap();
        format(&mut device).unwrap();
        lose_superblock();
        format(&mut device).unwrap();
        assert_eq!(formats(&mut device).unwrap(), ["ext file system", "Muster data disk"]);
        remove_note(&mut device).unwrap();
        lose_superblock();
        assert!(matches!(examine(&mut device), Ok(Found::Other(_))));
    }
}
