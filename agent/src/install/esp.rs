//! `esp`: writes the boot loader and the UKI to a FAT32 file system.
//!
//! Without its first 4 KiB, the partition is no file system. They are erased first, and written last, after
//! everything else was read back. So the firmware never starts an incomplete boot loader.

use crate::disk::boot_files::loader_paths;
use crate::disk::device::{CHUNK, Disk, ReadBackError, compare};
use crate::disk::plan::Partition;
use muster_protocol::fat::{self, Fat, FatError};
use muster_protocol::ids::Arch;
use std::io;

/// No menu, and no editor, because it would let anybody at the console change the kernel command line.
const LOADER_CONF: &[u8] = b"timeout 0\neditor no\nauto-firmware no\n";

#[derive(Debug, thiserror::Error)]
pub enum EspError {
    #[error("the boot files do not fit on the partition")]
    Layout(#[from] FatError),
    #[error("disk I/O failed")]
    Disk(#[from] io::Error),
    #[error(transparent)]
    ReadBack(#[from] ReadBackError),
}

/// The files for the ESP.
#[derive(Debug, Clone, Copy)]
pub struct Files<'a> {
    pub arch: Arch,
    pub loader: &'a [u8],
    pub uki_name: &'a str,
    pub uki: &'a [u8],
}

impl Files<'_> {
    fn list(&self) -> Vec<(String, &[u8])> {
        let contents = [self.loader, self.loader, LOADER_CONF, self.uki];
        paths(self.arch, self.uki_name).into_iter().zip(contents).collect()
    }
}

/// The UKI's name has no boot counter: counting renames the file, and a power cut during that can lose it
/// (`docs/decisions/0007-a-uki-without-a-counter.md`).
fn paths(arch: Arch, uki_name: &str) -> [String; 4] {
    let [fallback, own] = loader_paths(arch);
    [fallback.into(), own.into(), "loader/loader.conf".into(), format!("EFI/Linux/{uki_name}.efi")]
}

/// Whether a boot loader and a UKI of these sizes fit. Checked before anything is downloaded or written.
pub fn fits(
    part: &Partition,
    block_bytes: u32,
    uki_name: &str,
    loader_bytes: u64,
    uki_bytes: u64,
) -> Result<(), FatError> {
    // The names have the same length on every architecture.
    let paths = paths(Arch::X86_64, uki_name);
    let lengths = [loader_bytes, loader_bytes, LOADER_CONF.len() as u64, uki_bytes];
    let files: Vec<(&str, u64)> = paths.iter().map(String::as_str).zip(lengths).collect();
    layout(part, block_bytes, &files).map(drop)
}

pub fn write(
    disk: &mut dyn Disk,
    part: &Partition,
    files: &Files<'_>,
    progress: &mut dyn FnMut(u64),
) -> Result<u64, EspError> {
    let files = files.list();
    let files = files.as_slice();
    let lengths: Vec<(&str, u64)> =
        files.iter().map(|(path, bytes)| (path.as_str(), bytes.len() as u64)).collect();
    let fat = layout(part, disk.block_bytes(), &lengths)?;
    let start = part.bytes.start;
    disk.write_at(start, &[0; fat::HEAD_BYTES])?;
    disk.flush()?;
    let mut done = 0;
    for (at, bytes) in pieces(&fat, files) {
        write_padded(disk, start + at, bytes)?;
        done += bytes.len() as u64;
        progress(done);
    }
    disk.flush()?;
    for (at, bytes) in pieces(&fat, files) {
        compare(disk, start + at, bytes)?;
    }
    disk.write_at(start, &fat.head)?;
    disk.flush()?;
    compare(disk, start, &fat.head)?;
    Ok(done + fat.head.len() as u64)
}

fn layout(part: &Partition, block_bytes: u32, files: &[(&str, u64)]) -> Result<Fat, FatError> {
    let [a, b, c, d, ..] = part.guid.0;
    let bytes = part.bytes.end - part.bytes.start;
    fat::layout(bytes, block_bytes, u32::from_le_bytes([a, b, c, d]), b"MUSTER-ESP ", files)
}

/// Everything except the first 4 KiB, in pieces of at most 1 MiB.
fn pieces<'a>(fat: &'a Fat, files: &'a [(String, &'a [u8])]) -> impl Iterator<Item = (u64, &'a [u8])> {
    let system = fat.rest.iter().map(|(at, bytes)| (*at, bytes.as_slice()));
    let contents = fat.files.iter().zip(files).map(|(at, (_, bytes))| (*at, *bytes));
    system.chain(contents).flat_map(|(at, bytes)| {
        bytes.chunks(CHUNK as usize).enumerate().map(move |(piece, bytes)| (at + piece as u64 * CHUNK, bytes))
    })
}

/// Writes whole blocks, padded with zeros.
fn write_padded(disk: &mut dyn Disk, at: u64, bytes: &[u8]) -> io::Result<()> {
    let block = disk.block_bytes() as usize;
    if bytes.len().is_multiple_of(block) {
        return disk.write_at(at, bytes);
    }
    let mut padded = bytes.to_vec();
    padded.resize(bytes.len().next_multiple_of(block), 0);
    disk.write_at(at, &padded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_architectures_have_their_names() {
        let paths = paths(Arch::Aarch64, "muster-1-2");
        assert_eq!(paths[0], "EFI/BOOT/BOOTAA64.EFI");
        assert_eq!(paths[3], "EFI/Linux/muster-1-2.efi");
    }
}
