//! The two boot images on the EFI system partition.
//!
//! systemd-boot starts the one in `EFI/Linux`. The other one is in `EFI/MUSTER`. The entries of both folders are in the same
//! sector, so one write exchanges them, and no power cut can lose either (`docs/decisions/0009-a-system-is-a-pair.md`).

use super::fat::{ENTRY, Entry, Volume};
use crate::disk::device::Disk;
use crate::disk::plan::Partition;
use anyhow::{Context, ensure};
use muster_protocol::fat::{directory_entries, entry};

const FOLDER: u8 = 0x10;
const FILE: u8 = 0x20;
/// The entries `.` and `..`, with which every folder begins.
const DOTS: usize = 2 * ENTRY;

/// A folder below `EFI`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Folder {
    Usual,
    Other,
}

impl Folder {
    fn name(self) -> &'static str {
        match self {
            Self::Usual => "Linux",
            Self::Other => "MUSTER",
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
        let efi = find(volume.root()?, "EFI").context("the ESP has no folder `EFI`")?;
        Ok(Self { volume, efi })
    }

    /// The name of the boot image in this folder, without `.efi`.
    pub fn uki_name(&mut self, folder: Folder) -> anyhow::Result<Option<String>> {
        Ok(self.file(folder)?.and_then(|file| Some(file.name.strip_suffix(".efi")?.to_owned())))
    }

    /// Reads a boot image, whichever folder has it.
    pub fn read(&mut self, uki_name: &str) -> anyhow::Result<Vec<u8>> {
        let (_, file) = self.locate(uki_name)?;
        self.volume.read(file.first, file.length as usize)
    }

    /// Checks that a boot image of this size can replace the other one.
    pub(super) fn check_room(&mut self, bytes: u64) -> anyhow::Result<()> {
        self.file(Folder::Usual)?;
        let old = self.file(Folder::Other)?;
        self.volume.free_unused(old.as_ref())?;
        let room = self.volume.room();
        ensure!(bytes <= room, "the boot image has {bytes} bytes, but the ESP has room for {room}");
        Ok(())
    }

    /// Replaces the other boot image. It gets its name last, after it was read back.
    pub(super) fn write_other(&mut self, uki_name: &str, uki: &[u8]) -> anyhow::Result<()> {
        let folder = match self.folder(Folder::Other)? {
            Some(folder) => folder.first,
            None => self.make_other()?,
        };
        self.file(Folder::Other)?;
        self.fill(folder, &[])?;
        self.volume.free_unused(None)?;
        let (first, length) = (self.volume.add(uki)?, u32::try_from(uki.len())?);
        self.fill(folder, &directory_entries(&format!("{uki_name}.efi"), 0, FILE, first, length))
    }

    /// Makes this boot image the one that systemd-boot starts.
    pub(super) fn make_usual(&mut self, uki_name: &str) -> anyhow::Result<()> {
        if self.locate(uki_name)?.0 == Folder::Usual {
            return Ok(());
        }
        let (usual, other) = (self.usual()?, self.folder(Folder::Other)?.context("a folder is gone")?);
        ensure!(usual.sector == other.sector, "another program has moved the folders in `EFI`");
        self.volume.change(usual.sector, |sector| {
            // The number of a folder's first cluster is in these bytes of its entry.
            for byte in [20, 21, 26, 27] {
                sector.swap(usual.offset + byte, other.offset + byte);
            }
            Ok(())
        })
    }

    /// Makes the other folder, with its entry in the sector of the usual one.
    fn make_other(&mut self) -> anyhow::Result<u32> {
        self.volume.free_unused(None)?;
        let first = self.volume.add(&vec![0; self.volume.cluster_bytes()])?;
        self.fill(first, &[])?;
        let (usual, new) = (self.usual()?, directory_entries(Folder::Other.name(), 0, FOLDER, first, 0));
        self.volume.change(usual.sector, |sector| {
            let free = sector.chunks_exact_mut(ENTRY).find(|entry| matches!(entry[0], 0 | 0xe5));
            free.context("other programs have filled the folder `EFI`")?.copy_from_slice(&new);
            Ok(())
        })?;
        Ok(first)
    }

    /// Gives a folder exactly these entries. Those of the longest name fit into one sector.
    fn fill(&mut self, folder: u32, entries: &[u8]) -> anyhow::Result<()> {
        let dots =
            [entry(b".          ", FOLDER, folder, 0), entry(b"..         ", FOLDER, self.efi.first, 0)];
        self.volume.change(self.volume.place(folder), |sector| {
            sector.fill(0);
            sector[..DOTS].copy_from_slice(dots.as_flattened());
            sector
                .get_mut(DOTS..DOTS + entries.len())
                .context("the name is too long")?
                .copy_from_slice(entries);
            Ok(())
        })
    }

    fn locate(&mut self, uki_name: &str) -> anyhow::Result<(Folder, Entry)> {
        let name = format!("{uki_name}.efi");
        for folder in [Folder::Usual, Folder::Other] {
            if let Some(file) = self.file(folder)?.filter(|file| file.name == name) {
                return Ok((folder, file));
            }
        }
        anyhow::bail!("the ESP has no boot image `{name}`")
    }

    /// The boot image in a folder. Anything else there is refused, because a later update would delete it.
    fn file(&mut self, folder: Folder) -> anyhow::Result<Option<Entry>> {
        let Some(found) = self.folder(folder)? else { return Ok(None) };
        let mut files = self.volume.folder(found.first)?;
        let sector = self.volume.place(found.first);
        let is_ours =
            |file: &Entry| file.name.starts_with("muster-") && !file.is_folder && file.sector == sector;
        ensure!(
            files.len() <= 1 && files.iter().all(is_ours),
            "`EFI/{}` on the ESP has files that Muster did not write\nhint: move them to another folder",
            folder.name()
        );
        Ok(files.pop())
    }

    fn usual(&mut self) -> anyhow::Result<Entry> {
        self.folder(Folder::Usual)?.context("the ESP has no folder `EFI/Linux`")
    }

    fn folder(&mut self, folder: Folder) -> anyhow::Result<Option<Entry>> {
        Ok(find(self.volume.folder(self.efi.first)?, folder.name()))
    }
}

fn find(entries: Vec<Entry>, folder: &str) -> Option<Entry> {
    entries.into_iter().find(|entry| entry.is_folder && entry.name.eq_ignore_ascii_case(folder))
}
