//! A real disk.
//!
//! With O_EXCL, opening a block device fails if anything else uses it or one of its partitions (a mount, md,
//! dm, ZFS, swap). O_DIRECT bypasses the page cache, so that `verify` reads what is really on the disk.

use super::device::Disk;
use nix::fcntl::{FallocateFlags, fallocate};
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The maximum size of one read or write, and of the buffer for it.
const TRANSFER: usize = 4 << 20;
/// O_DIRECT needs memory that is aligned to the logical block size. A page is enough for all disks.
const ALIGN: usize = 4096;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct BlockDevice {
    path: PathBuf,
    file: Option<File>,
    /// Device number (or inode, if it is a file) and size. They must be the same after [`Disk::lend`].
    identity: (u64, u64),
    block_bytes: u32,
    direct: bool,
    access: Access,
    buffer: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Shared,
    Exclusive,
}

impl BlockDevice {
    /// Opens a disk exclusively for writing. `block_bytes` is the logical block size from sysfs.
    pub fn exclusive(path: &Path, block_bytes: u32) -> io::Result<Self> {
        Self::open(path, block_bytes, Access::Exclusive)
    }

    /// Opens a disk for reading, even if it is in use.
    pub fn read_only(path: &Path, block_bytes: u32) -> io::Result<Self> {
        Self::open(path, block_bytes, Access::Read)
    }

    /// Opens the disk that this system runs from for writing. Its partitions are mounted, so it cannot be opened exclusively.
    pub fn shared(path: &Path) -> io::Result<Self> {
        let facts = std::fs::metadata(path)?;
        let mut block_bytes = 512;
        if facts.file_type().is_block_device() {
            let (major, minor) = (nix::sys::stat::major(facts.rdev()), nix::sys::stat::minor(facts.rdev()));
            let text =
                std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/queue/logical_block_size"))?;
            block_bytes = text.trim().parse().map_err(io::Error::other)?;
        }
        Self::open(path, block_bytes, Access::Shared)
    }

    fn open(path: &Path, block_bytes: u32, access: Access) -> io::Result<Self> {
        let (file, direct) = open(path, access)?;
        let identity = identity(&file)?;
        let buffer = vec![0; TRANSFER + ALIGN];
        Ok(Self { path: path.into(), file: Some(file), identity, block_bytes, direct, access, buffer })
    }

    fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or_else(|| io::Error::other("cannot reopen the disk"))
    }

    /// Where the aligned part of the buffer begins.
    fn aligned(&self) -> usize {
        self.buffer.as_ptr().align_offset(ALIGN).min(ALIGN)
    }
}

impl Disk for BlockDevice {
    fn size(&self) -> u64 {
        self.identity.1
    }

    fn block_bytes(&self) -> u32 {
        self.block_bytes
    }

    fn read_at(&mut self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if !self.direct {
            // Without O_DIRECT (such as on tmpfs), drop the page cache before reading.
            nix::fcntl::posix_fadvise(
                self.file()?,
                0,
                0,
                nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            )?;
        }
        let start = self.aligned();
        let mut at = offset;
        for piece in into.chunks_mut(TRANSFER) {
            // Read whole blocks, even if less is needed.
            let length = piece.len().next_multiple_of(self.block_bytes.max(512) as usize);
            let file = self.file.as_ref().ok_or(io::ErrorKind::NotConnected)?;
            let buffer = self.buffer.get_mut(start..start + length).ok_or(io::ErrorKind::InvalidInput)?;
            file.read_exact_at(buffer, at)?;
            piece.copy_from_slice(&buffer[..piece.len()]);
            at += piece.len() as u64;
        }
        Ok(())
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let start = self.aligned();
        let mut at = offset;
        for piece in bytes.chunks(TRANSFER) {
            let file = self.file.as_ref().ok_or(io::ErrorKind::NotConnected)?;
            let buffer =
                self.buffer.get_mut(start..start + piece.len()).ok_or(io::ErrorKind::InvalidInput)?;
            buffer.copy_from_slice(piece);
            file.write_all_at(buffer, at)?;
            at += piece.len() as u64;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file()?.sync_all()
    }

    fn offload_zeroing(&mut self, range: Range<u64>) -> io::Result<()> {
        // On a block device this is Write Zeroes, which unlike a discard guarantees that the range reads as zeros.
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let offset = range.start.try_into().map_err(io::Error::other)?;
        let length = (range.end - range.start).try_into().map_err(io::Error::other)?;
        Ok(fallocate(self.file()?, mode, offset, length)?)
    }

    fn lend(&mut self, work: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
        self.flush()?;
        self.file.take().map_or(Ok(()), |file| close_everywhere(file, &self.path))?;
        let worked = work(&self.path);
        let (file, direct) = open(&self.path, self.access)?;
        if identity(&file)? != self.identity {
            return Err(io::Error::other(format!("{} now refers to another disk", self.path.display())));
        }
        self.file = Some(file);
        self.direct = direct;
        worked
    }
}

/// A process that another thread is starting has a copy of the file until its `exec`, and keeps the disk busy. A lock ends
/// with the last copy.
#[expect(clippy::disallowed_methods, reason = "a wait for a lock has no timeout")]
fn close_everywhere(file: File, path: &Path) -> io::Result<()> {
    let _best_effort = file.try_lock_shared();
    drop(file);
    let (probe, began) = (File::open(path)?, Instant::now());
    while probe.try_lock().is_err() && began.elapsed() < CLOSE_TIMEOUT {
        std::thread::sleep(Duration::from_millis(5));
    }
    probe.unlock()
}

fn open(path: &Path, access: Access) -> io::Result<(File, bool)> {
    let with = |flags| {
        let exclusive = if access == Access::Exclusive { libc::O_EXCL } else { 0 };
        OpenOptions::new().read(true).write(access != Access::Read).custom_flags(flags | exclusive).open(path)
    };
    match with(libc::O_DIRECT) {
        Ok(file) => Ok((file, true)),
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => with(0).map(|file| (file, false)),
        Err(error) => Err(error),
    }
}

fn identity(file: &File) -> io::Result<(u64, u64)> {
    use std::io::Seek;
    let metadata = file.metadata()?;
    let number = if metadata.file_type().is_block_device() { metadata.rdev() } else { metadata.ino() };
    let mut file = file;
    Ok((number, file.seek(io::SeekFrom::End(0))?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::{NamedTempFile, TempPath};

    fn file() -> TempPath {
        let file = NamedTempFile::new().unwrap();
        file.as_file().set_len(16 << 20).unwrap();
        file.into_temp_path()
    }

    #[test]
    fn what_is_written_is_read_back_across_transfers() {
        let path = file();
        let mut disk = BlockDevice::exclusive(&path, 512).unwrap();
        let bytes: Vec<u8> = (0..5 << 20).map(|at: u32| at.to_le_bytes()[1]).collect();
        disk.write_at(4096, &bytes).unwrap();
        disk.flush().unwrap();
        let mut back = vec![0; bytes.len()];
        disk.read_at(4096, &mut back).unwrap();
        assert!(back == bytes);
        assert_eq!(disk.size(), 16 << 20);
    }

    #[test]
    fn a_disk_that_is_exchanged_while_it_is_lent_is_refused() {
        let path = file();
        let mut disk = BlockDevice::exclusive(&path, 512).unwrap();
        let other = file();
        let error = disk.lend(&mut |path| std::fs::rename(&other, path)).unwrap_err();
        assert!(error.to_string().contains("another disk"), "{error}");
        assert!(disk.write_at(0, &[0; 512]).is_err());
    }

    #[test]
    fn a_disk_to_be_looked_at_cannot_be_written() {
        let path = file();
        let mut disk = BlockDevice::read_only(&path, 512).unwrap();
        assert!(disk.write_at(0, &[1; 512]).is_err());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the copy must outlast the start of `lend`")]
    fn a_disk_is_lent_only_after_its_last_copy_is_closed() {
        let image = NamedTempFile::new().unwrap();
        let mut disk = BlockDevice::exclusive(image.path(), 512).unwrap();
        let copy = std::sync::Mutex::new(disk.file().unwrap().try_clone().ok());
        std::thread::scope(|threads| {
            threads.spawn(|| {
                std::thread::sleep(Duration::from_millis(200));
                copy.lock().unwrap().take();
            });
            disk.lend(&mut |_| {
                assert!(copy.lock().unwrap().is_none());
                Ok(())
            })
            .unwrap();
        });
    }
}
