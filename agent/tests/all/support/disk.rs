//! A disk in memory. A power cut loses all, none or any part of the writes that were not flushed.

use muster_agent::disk::device::Disk;
use muster_agent::disk::gpt;
use muster_agent::disk::plan::Plan;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

const BLOCK: usize = 4096;
/// Most bytes that an install writes are zeros. They are neither copied nor stored.
static ZEROS: [u8; 1 << 20] = [0; 1 << 20];
pub type Blocks = BTreeMap<u64, Arc<[u8]>>;

/// Which writes since the last flush survive a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    Nothing,
    Everything,
    /// Each write is kept or lost as a whole, at random.
    Some,
    /// Each piece of this many bytes of each write is kept or lost at random.
    Torn(usize),
}

/// The disk's contents. [`MemoryDisk`] is a handle to it, so that a machine can start again with the same disk.
#[derive(Debug, Default)]
pub struct Medium {
    size: u64,
    block_bytes: u32,
    durable: Blocks,
    /// `durable` and everything written since the last flush.
    seen: Blocks,
    unflushed: Vec<(u64, Cow<'static, [u8]>)>,
    /// Writes and flushes since the last power-on.
    pub operations: u64,
    pub writes: u64,
    /// The power is cut at this operation: it fails, and so do all later ones.
    pub cut_at: Option<u64>,
    /// The operation that fails once with EIO.
    pub fail_at: Option<u64>,
    /// What is written over this byte gets one wrong bit.
    pub bad_byte: Option<u64>,
    pub power_off: bool,
}

#[derive(Clone)]
pub struct MemoryDisk(pub Arc<Mutex<Medium>>);

impl MemoryDisk {
    pub fn new(size: u64, block_bytes: u32) -> Self {
        Self(Arc::new(Mutex::new(Medium { size, block_bytes, ..Medium::default() })))
    }

    /// Another disk with the same durable bytes.
    pub fn copy(&self) -> Self {
        let medium = self.0.lock().unwrap();
        Self(Arc::new(Mutex::new(Medium {
            size: medium.size,
            block_bytes: medium.block_bytes,
            durable: medium.durable.clone(),
            seen: medium.durable.clone(),
            ..Medium::default()
        })))
    }

    /// Turns the power on again after a cut. `kept` and `random` decide which unflushed writes survive.
    pub fn power_on(&self, kept: Kept, random: &mut Random) {
        let mut medium = self.0.lock().unwrap();
        for (at, bytes) in std::mem::take(&mut medium.unflushed) {
            if changed_blocks(&medium.durable, at, &bytes).is_empty() {
                continue;
            }
            let grain = match kept {
                Kept::Nothing => continue,
                Kept::Everything => bytes.len(),
                Kept::Some if random.coin() => bytes.len(),
                Kept::Some => continue,
                Kept::Torn(grain) => grain,
            };
            for (number, piece) in bytes.chunks(grain).enumerate() {
                if !matches!(kept, Kept::Torn(_)) || random.coin() {
                    put(&mut medium.durable, at + (number * grain) as u64, piece);
                }
            }
        }
        medium.seen = medium.durable.clone();
        medium.operations = 0;
        medium.writes = 0;
        medium.cut_at = None;
        medium.fail_at = None;
        medium.power_off = false;
    }

    /// Puts bytes on the disk before the test begins. They are durable and count as no write.
    pub fn put(&self, at: u64, bytes: &[u8]) {
        let mut medium = self.0.lock().unwrap();
        put(&mut medium.durable, at, bytes);
        put(&mut medium.seen, at, bytes);
    }

    pub fn put_table(&self, plan: &Plan) {
        gpt::table(plan).iter().for_each(|(at, bytes)| self.put(*at, bytes));
    }

    pub fn get(&self, at: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        get(&self.0.lock().unwrap().seen, at, &mut bytes);
        bytes
    }

    /// Every block that is not zero, except those of the given range. Equal disks have equal contents.
    pub fn contents(&self, without: Range<u64>) -> Blocks {
        let medium = self.0.lock().unwrap();
        let outside = |number: &u64| !without.contains(&(number * BLOCK as u64));
        medium
            .durable
            .iter()
            .filter(|(number, _)| outside(number))
            .map(|(number, block)| (*number, block.clone()))
            .collect()
    }

    /// The blocks of a range that are not zero.
    pub fn within(&self, range: Range<u64>) -> Blocks {
        let blocks = range.start / BLOCK as u64..range.end / BLOCK as u64;
        let medium = self.0.lock().unwrap();
        medium.durable.range(blocks).map(|(number, block)| (*number, block.clone())).collect()
    }

    /// Counts one operation. Writes of firmware variables count too.
    pub fn operate(&self) -> io::Result<()> {
        self.0.lock().unwrap().operate()
    }
}

impl Medium {
    fn operate(&mut self) -> io::Result<()> {
        let now = self.operations;
        self.operations += 1;
        self.power_off |= self.cut_at == Some(now);
        if self.power_off {
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "power is gone"));
        }
        if self.fail_at == Some(now) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    fn inside(&self, offset: u64, length: usize) -> io::Result<()> {
        let block = u64::from(self.block_bytes);
        assert!(
            offset.is_multiple_of(block) && (length as u64).is_multiple_of(block),
            "unaligned: {length} at {offset}"
        );
        if offset + length as u64 > self.size {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        Ok(())
    }
}

impl Disk for MemoryDisk {
    fn size(&self) -> u64 {
        self.0.lock().unwrap().size
    }

    fn block_bytes(&self) -> u32 {
        self.0.lock().unwrap().block_bytes
    }

    fn read_at(&mut self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let medium = self.0.lock().unwrap();
        medium.inside(offset, into.len())?;
        if medium.power_off {
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "power is gone"));
        }
        get(&medium.seen, offset, into);
        Ok(())
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut medium = self.0.lock().unwrap();
        medium.inside(offset, bytes.len())?;
        let bytes = if is_zero(bytes) { Cow::Borrowed(&ZEROS[..bytes.len()]) } else { bytes.to_vec().into() };
        let was_off = medium.power_off;
        let operated = medium.operate();
        medium.writes += 1;
        if !was_off {
            // The write during which the power is cut may be on the disk too, whole or in part.
            medium.unflushed.push((offset, bytes.clone()));
        }
        operated?;
        put(&mut medium.seen, offset, &bytes);
        if let Some(bad) = medium.bad_byte.filter(|bad| (offset..offset + bytes.len() as u64).contains(bad)) {
            put(&mut medium.seen, bad, &[bytes[(bad - offset) as usize] ^ 1]);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut medium = self.0.lock().unwrap();
        medium.operate()?;
        for (at, bytes) in std::mem::take(&mut medium.unflushed) {
            put(&mut medium.durable, at, &bytes);
        }
        Ok(())
    }
}

pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.as_ptr() == ZEROS.as_ptr() || ZEROS.starts_with(bytes)
}

/// The numbers of the blocks that these bytes touch.
fn touched(at: u64, length: usize) -> Range<u64> {
    at / BLOCK as u64..(at + length as u64).div_ceil(BLOCK as u64)
}

/// Zeros can change only blocks that are stored.
fn changed_blocks(blocks: &Blocks, at: u64, bytes: &[u8]) -> Vec<u64> {
    let touched = touched(at, bytes.len());
    if is_zero(bytes) {
        blocks.range(touched).map(|(number, _)| *number).collect()
    } else {
        touched.collect()
    }
}

/// What a block and the bytes at `at` have in common: as a range of the block, and as one of the bytes.
fn overlap(number: u64, at: u64, length: usize) -> (Range<usize>, Range<usize>) {
    let (block, at) = (number as usize * BLOCK, at as usize);
    let (from, to) = (block.max(at), (block + BLOCK).min(at + length));
    (from - block..to - block, from - at..to - at)
}

fn put(blocks: &mut Blocks, at: u64, bytes: &[u8]) {
    for number in changed_blocks(blocks, at, bytes) {
        let (in_block, in_bytes) = overlap(number, at, bytes.len());
        let block = Arc::make_mut(blocks.entry(number).or_insert_with(|| ZEROS[..BLOCK].into()));
        block[in_block].copy_from_slice(&bytes[in_bytes]);
        if is_zero(block) {
            blocks.remove(&number);
        }
    }
}

fn get(blocks: &Blocks, at: u64, into: &mut [u8]) {
    into.fill(0);
    for (number, block) in blocks.range(touched(at, into.len())) {
        let (in_block, in_bytes) = overlap(*number, at, into.len());
        into[in_bytes].copy_from_slice(&block[in_block]);
    }
}

/// Random numbers from SplitMix64. The same seed always gives the same numbers.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }

    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end.max(1)
    }
}
