//! Reads and writes the marker, which has two copies on the disk.

use super::device::{Disk, read};
use muster_protocol::marker::{COPY_BYTES, COPY_STRIDE, LENGTH, Marker, OFFSET};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A task of the node service holds this lock from reading the marker until it has written its change.
pub(crate) fn lock_marker() -> MutexGuard<'static, ()> {
    static MARKER: Mutex<()> = Mutex::new(());
    MARKER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads the newer valid copy. If one copy is valid, the other may be unreadable. Otherwise a read error is
/// returned, because an unreadable disk must not count as one without a marker.
pub fn read_marker(disk: &mut dyn Disk) -> io::Result<Option<Marker>> {
    let copies = copies(disk)?;
    Ok(newest(&copies).cloned())
}

/// Overwrites the older copy and flushes, so a power cut leaves either this marker or the one before it. Every write of a
/// marker goes through here.
///
/// `changed` must have the sequence of the newer copy on the disk. Returns it with its new sequence.
pub fn write_one(disk: &mut dyn Disk, changed: Marker) -> io::Result<Marker> {
    let marker = Marker { sequence: changed.sequence + 1, ..changed };
    let copy = marker.to_copy().map_err(io::Error::other)?;
    disk.write_at(marker.offset(), &copy)?;
    disk.flush()?;
    Ok(marker)
}

/// Writes this marker to both copies, unless they already have the same contents, and returns the newer copy.
///
/// Both are needed: if only one said `installing` and its block went bad, the other would still call a half
/// overwritten disk installed.
pub fn write_both(disk: &mut dyn Disk, wanted: &Marker) -> io::Result<Marker> {
    // Each round writes the older copy. After two writes, the third round checks the result.
    for _ in 0..3 {
        let copies = copies(disk)?;
        let newest = newest(&copies);
        let settled = |copy: &Option<Marker>| copy.as_ref().is_some_and(|copy| copy.same_content_as(wanted));
        if let (Some(newest), true) = (newest, copies.iter().all(settled)) {
            return Ok(newest.clone());
        }
        let sequence = newest.map_or(0, |newest| newest.sequence);
        write_one(disk, Marker { sequence, ..wanted.clone() })?;
    }
    Err(io::Error::other("read-back verification of the marker failed; the disk may be faulty"))
}

fn copies(disk: &mut dyn Disk) -> io::Result<[Option<Marker>; 2]> {
    if disk.size() < OFFSET + LENGTH {
        return Ok([None, None]);
    }
    let mut copy = |offset| read(disk, offset, COPY_BYTES).map(|bytes| Marker::from_copy(&bytes));
    match (copy(OFFSET), copy(OFFSET + COPY_STRIDE)) {
        (Ok(first), Ok(second)) => Ok([first, second]),
        (Ok(Some(only)), Err(_)) => Ok([Some(only), None]),
        (Err(_), Ok(Some(only))) => Ok([None, Some(only)]),
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}

fn newest(copies: &[Option<Marker>; 2]) -> Option<&Marker> {
    copies.iter().flatten().max_by_key(|marker| marker.sequence)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::a_marker;
    use muster_protocol::marker::MarkerState;

    /// A small disk on which some blocks cannot be read until they are written again.
    struct Worn {
        bytes: Vec<u8>,
        bad: Vec<u64>,
    }

    impl Disk for Worn {
        fn size(&self) -> u64 {
            self.bytes.len() as u64
        }
        fn block_bytes(&self) -> u32 {
            512
        }
        fn read_at(&mut self, offset: u64, into: &mut [u8]) -> io::Result<()> {
            if self.bad.contains(&offset) {
                return Err(io::Error::other("medium error"));
            }
            let at = usize::try_from(offset).unwrap();
            into.copy_from_slice(&self.bytes[at..at + into.len()]);
            Ok(())
        }
        fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            self.bad.retain(|bad| *bad != offset);
            let at = usize::try_from(offset).unwrap();
            self.bytes[at..at + bytes.len()].copy_from_slice(bytes);
            Ok(())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn marker(state: MarkerState) -> Marker {
        Marker { state, ..a_marker() }
    }

    #[test]
    fn a_bad_block_takes_one_copy_and_not_the_marker() {
        let places = [OFFSET, OFFSET + COPY_STRIDE];
        for bad in places {
            let mut disk = Worn { bytes: vec![0; 4 << 20], bad: vec![] };
            write_both(&mut disk, &marker(MarkerState::Installed)).unwrap();
            disk.bad = vec![bad];
            assert_eq!(read_marker(&mut disk).unwrap().unwrap().state, MarkerState::Installed);
            let again = write_both(&mut disk, &marker(MarkerState::Installing)).unwrap();
            assert_eq!((again.state, disk.bad.len()), (MarkerState::Installing, 0), "both are written");
            disk.bad = places.to_vec();
            assert!(read_marker(&mut disk).is_err(), "not a fresh disk");
        }
    }

    #[test]
    fn a_blank_disk_with_a_bad_block_is_not_called_fresh() {
        let mut disk = Worn { bytes: vec![0; 4 << 20], bad: vec![OFFSET] };
        assert!(read_marker(&mut disk).is_err());
        disk.bad.clear();
        assert_eq!(read_marker(&mut disk).unwrap(), None);
    }
}
