//! The interface of a disk. Tests implement it to simulate power cuts.

use std::io;
use std::ops::Range;
use std::path::Path;

/// Offsets and lengths are multiples of [`Disk::block_bytes`]. A power cut may lose all or part of a write
/// until the next `flush` has returned.
pub trait Disk: Send {
    fn size(&self) -> u64;
    /// The size of a logical block: 512 or 4096.
    fn block_bytes(&self) -> u32;
    /// Reads from the disk itself, not from a cache.
    fn read_at(&mut self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn flush(&mut self) -> io::Result<()>;

    /// Lets the disk set a range to zeros without transferring them. Not every disk can.
    fn offload_zeroing(&mut self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Closes the disk, lets another program change it by its path, and opens it again.
    fn lend(&mut self, _work: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "this disk has no path"))
    }
}

/// The size of the pieces in which a disk is zeroed and checked.
pub(crate) const CHUNK: u64 = 1 << 20;

pub(crate) fn zero(disk: &mut dyn Disk, range: Range<u64>) -> io::Result<()> {
    let zeros = vec![0; usize::try_from(CHUNK.min(range.end - range.start)).unwrap_or(0)];
    let mut at = range.start;
    while at < range.end {
        let length = CHUNK.min(range.end - at);
        disk.write_at(at, &zeros[..usize::try_from(length).unwrap_or(0)])?;
        at += length;
    }
    Ok(())
}

/// Reads a small range into a new buffer.
pub(crate) fn read(disk: &mut dyn Disk, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    disk.read_at(offset, &mut bytes)?;
    Ok(bytes)
}

#[derive(Debug, thiserror::Error)]
pub enum ReadBackError {
    #[error("disk I/O failed")]
    Disk(#[from] io::Error),
    #[error("read-back verification failed at offset {at}; the disk may be faulty")]
    Differs { at: u64 },
}

/// Checks that the disk has these bytes at this offset. They need not fill the last block.
pub(crate) fn compare(disk: &mut dyn Disk, at: u64, bytes: &[u8]) -> Result<(), ReadBackError> {
    let length = bytes.len().next_multiple_of(disk.block_bytes() as usize);
    let back = read(disk, at, length)?;
    if back.starts_with(bytes) { Ok(()) } else { Err(ReadBackError::Differs { at }) }
}
