//! The two boot images on the EFI system partition.
//!
//! systemd-boot starts the default one, in `EFI/Linux`. The inactive one is in `EFI/MUSTER`. The entries of both directories
//! are in the same sector, so one write exchanges them, and no power cut can lose either
//! (`docs/decisions/0009-a-system-is-a-pair.md`).

use super::fat::{ENTRY, Entry, Volume};
use crate::disk::device::Disk;
use crate::disk::plan::Partition;
use anyhow::{Context, ensure};
use muster_protocol::fat::{directory_entries, entry};

const DIRECTORY: u8 = 0x10;
const FILE: u8 = 0x20;
/// The entries `.` and `..`, with which every directory begins.
const DOTS: usize = 2 * ENTRY;

/// The directory of a boot image, below `EFI`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootDirectory {
    /// The boot loader starts this one.
    Default,
    /// Only the boot entry of a trial starts this one.
    Inactive,
}

impl BootDirectory {
    fn name(self) -> &'static str {
        match self {
            Self::Default => "Linux",
            Self::Inactive => "MUSTER",
        }
    }

    /// The path of a boot image in it.
    pub fn path(self, uki_name: &str) -> String {
        format!("EFI/{}/{uki_name}.efi", self.name())
    }
}

pub struct Esp<'a> {
    volume: Volume<'a>,
    efi: Entry,
}

impl<'a> Esp<'a> {
    pub fn open(disk: &'a mut dyn Disk, part: &Partition) -> anyhow::Result<Self> {
        let mut volume = Volume::open(disk, part)?;
        let efi = find(volume.list_root()?, "EFI").context("the ESP has no directory `EFI`")?;
        Ok(Self { volume, efi })
    }

    /// The name of the boot image in this directory, without `.efi`.
    pub fn uki_name(&mut self, directory: BootDirectory) -> anyhow::Result<Option<String>> {
        Ok(self.find_file(directory)?.and_then(|file| Some(file.name.strip_suffix(".efi")?.to_owned())))
    }

    /// Reads a boot image, whichever directory has it.
    pub fn read(&mut self, uki_name: &str) -> anyhow::Result<Vec<u8>> {
        let (_, file) = self.locate(uki_name)?;
        self.volume.read(file.first, file.length as usize)
    }

    /// Checks that a boot image of this size can replace the inactive one.
    pub fn check_room(&mut self, bytes: u64) -> anyhow::Result<()> {
        self.find_file(BootDirectory::Default)?;
        let old = self.find_file(BootDirectory::Inactive)?;
        self.volume.free_unused(old.as_ref())?;
        let room = self.volume.room();
        ensure!(bytes <= room, "the boot image has {bytes} bytes, but the ESP has room for {room}");
        Ok(())
    }

    /// Replaces the inactive boot image. It gets its name last, after it was read back.
    pub fn write_inactive(&mut self, uki_name: &str, uki: &[u8]) -> anyhow::Result<()> {
        let directory = match self.find_directory(BootDirectory::Inactive)? {
            Some(directory) => directory.first,
            None => self.create_inactive()?,
        };
        self.find_file(BootDirectory::Inactive)?;
        self.fill(directory, &[])?;
        self.volume.free_unused(None)?;
        let (first, length) = (self.volume.add(uki)?, u32::try_from(uki.len())?);
        self.fill(directory, &directory_entries(&format!("{uki_name}.efi"), 0, FILE, first, length))
    }

    /// Makes this boot image the one that systemd-boot starts.
    pub fn make_default(&mut self, uki_name: &str) -> anyhow::Result<()> {
        if self.locate(uki_name)?.0 == BootDirectory::Default {
            return Ok(());
        }
        let (default, inactive) = (
            self.find_default()?,
            self.find_directory(BootDirectory::Inactive)?.context("a directory is missing")?,
        );
        ensure!(default.sector == inactive.sector, "another program has moved the directories in `EFI`");
        self.volume.change(default.sector, |sector| {
            // The number of a directory's first cluster is in these bytes of its entry.
            for byte in [20, 21, 26, 27] {
                sector.swap(default.offset + byte, inactive.offset + byte);
            }
            Ok(())
        })
    }

    /// Creates the inactive directory, with its entry in the sector of the default one.
    fn create_inactive(&mut self) -> anyhow::Result<u32> {
        self.volume.free_unused(None)?;
        let first = self.volume.add(&vec![0; self.volume.cluster_bytes()])?;
        self.fill(first, &[])?;
        let (default, new) =
            (self.find_default()?, directory_entries(BootDirectory::Inactive.name(), 0, DIRECTORY, first, 0));
        self.volume.change(default.sector, |sector| {
            let entries = sector.as_chunks_mut::<ENTRY>().0;
            let free = entries.iter().position(|entry| matches!(entry[0], 0 | 0xe5));
            let (before, rest) =
                entries.split_at_mut(free.context("other programs have filled the directory `EFI`")?);
            // The long name of a deleted file would become that of the new directory.
            for orphan in before.iter_mut().rev().take_while(|entry| entry[11] == 0x0f) {
                orphan[0] = 0xe5;
            }
            // Leftovers behind the end mark would become entries.
            if rest[0][0] == 0 {
                rest.fill([0; ENTRY]);
            }
            rest[0].copy_from_slice(&new);
            Ok(())
        })?;
        Ok(first)
    }

    /// Gives a directory exactly these entries. Those of the longest name fit into one sector.
    fn fill(&mut self, directory: u32, entries: &[u8]) -> anyhow::Result<()> {
        let dots = [
            entry(b".          ", DIRECTORY, directory, 0),
            entry(b"..         ", DIRECTORY, self.efi.first, 0),
        ];
        self.volume.change(self.volume.place(directory), |sector| {
            sector.fill(0);
            sector[..DOTS].copy_from_slice(dots.as_flattened());
            sector
                .get_mut(DOTS..DOTS + entries.len())
                .context("the name is too long")?
                .copy_from_slice(entries);
            Ok(())
        })
    }

    fn locate(&mut self, uki_name: &str) -> anyhow::Result<(BootDirectory, Entry)> {
        let name = format!("{uki_name}.efi");
        for directory in [BootDirectory::Default, BootDirectory::Inactive] {
            if let Some(file) = self.find_file(directory)?.filter(|file| file.name == name) {
                return Ok((directory, file));
            }
        }
        anyhow::bail!("the ESP has no boot image `{name}`")
    }

    /// The boot image in a directory. Anything else there is refused, because a later update would delete it.
    fn find_file(&mut self, directory: BootDirectory) -> anyhow::Result<Option<Entry>> {
        let Some(found) = self.find_directory(directory)? else { return Ok(None) };
        let mut files = self.volume.list(found.first)?;
        let sector = self.volume.place(found.first);
        let is_ours =
            |file: &Entry| file.name.starts_with("muster-") && !file.is_directory && file.sector == sector;
        ensure!(
            files.len() <= 1 && files.iter().all(is_ours),
            "`EFI/{}` on the ESP has files that Muster did not write\nhint: move them to another directory",
            directory.name()
        );
        Ok(files.pop())
    }

    fn find_default(&mut self) -> anyhow::Result<Entry> {
        self.find_directory(BootDirectory::Default)?.context("the ESP has no directory `EFI/Linux`")
    }

    fn find_directory(&mut self, directory: BootDirectory) -> anyhow::Result<Option<Entry>> {
        Ok(find(self.volume.list(self.efi.first)?, directory.name()))
    }
}

fn find(entries: Vec<Entry>, directory: &str) -> Option<Entry> {
    entries.into_iter().find(|entry| entry.is_directory && entry.name.eq_ignore_ascii_case(directory))
}
