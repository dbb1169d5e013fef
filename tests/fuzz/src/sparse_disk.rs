//! A disk in memory that stores only the blocks that were written. It panics if an access is outside of it.

use muster_agent::disk::device::Disk;
use std::{collections::BTreeMap, io};

#[derive(Clone)]
pub(crate) struct SparseDisk {
    size: u64,
    block: usize,
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl SparseDisk {
    pub(crate) fn new(size: u64, block: u32) -> Self {
        Self { size, block: block as usize, blocks: BTreeMap::new() }
    }

    /// The bytes at these offsets and lengths, one after the other.
    pub(crate) fn extract(&mut self, windows: &[(u64, usize)]) -> Vec<u8> {
        let read = |(at, length): &(u64, usize)| {
            let mut bytes = vec![0; *length];
            self.read_at(*at, &mut bytes).unwrap();
            bytes
        };
        windows.iter().flat_map(read).collect()
    }

    /// The reverse of [`Self::extract`], as far as `bytes` go. Inputs stay small, because they have only what is parsed.
    pub(crate) fn overlay(&mut self, windows: &[(u64, usize)], mut bytes: &[u8]) {
        for (at, length) in windows {
            self.write_at(*at, bytes.split_off(..bytes.len().min(*length)).unwrap()).unwrap();
        }
    }

    fn check(&self, offset: u64, length: usize) {
        let is_inside = offset + length as u64 <= self.size;
        assert!(is_inside && offset.is_multiple_of(self.block as u64), "{length} bytes at {offset}");
    }
}

impl Disk for SparseDisk {
    fn size(&self) -> u64 {
        self.size
    }

    fn block_bytes(&self) -> u32 {
        self.block as u32
    }

    fn read_at(&mut self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.check(offset, into.len());
        into.fill(0);
        for (at, block) in self.blocks.range(offset..offset + into.len() as u64) {
            let rest = &mut into[(at - offset) as usize..];
            let length = rest.len().min(self.block);
            rest[..length].copy_from_slice(&block[..length]);
        }
        Ok(())
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.check(offset, bytes.len());
        for (at, piece) in (offset..).step_by(self.block).zip(bytes.chunks(self.block)) {
            if self.blocks.contains_key(&at) || piece.iter().any(|byte| *byte != 0) {
                self.blocks.entry(at).or_insert_with(|| vec![0; self.block])[..piece.len()]
                    .copy_from_slice(piece);
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
