//! Finds out what is on a disk: whether it is empty, a digest from which the plan ID is made, and a
//! description for operators. It only reads.
//!
//! The marker is not part of the emptiness test and the digest, so that an order can resume on a disk that
//! has nothing but its marker.

use super::device::{CHUNK, Disk, read};
use super::plan::Sizes;
use super::{gpt, marker, owner, signatures};
use muster_protocol::ids::{ClusterId, Digest};
use muster_protocol::inventory::Contents;
use muster_protocol::marker::{LENGTH, Marker, MarkerState, OFFSET};
use std::io;
use std::ops::Range;

/// `in_use` is the result of [`super::busy::in_use`] for this disk. `ours` is the ID of this cluster.
pub fn survey(
    disk: &mut dyn Disk,
    in_use: &[String],
    ours: ClusterId,
    sizes: &Sizes,
) -> io::Result<Contents> {
    let marker = marker::read_marker(disk)?;
    let mut evidence = Evidence::new(disk.size());
    for range in ranges_to_read(disk.size(), sizes) {
        evidence.add(disk, range)?;
    }
    let zero = evidence.zero;
    let foreign = marker.as_ref().is_some_and(|marker| marker.cluster != ours);
    let mut found = in_use.to_vec();
    if let Some(marker) = &marker {
        found.push(describe_marker(marker, ours, owner::is_taken(disk, marker, sizes)?));
    }
    if !zero {
        let before = found.len();
        found.extend(describe_disk(disk)?);
        if found.len() == before {
            found.push("data of an unknown kind".into());
        }
    }
    Ok(Contents {
        empty: zero && !foreign && in_use.is_empty(),
        evidence: evidence.digest(),
        found,
        busy: !in_use.is_empty(),
    })
}

/// The ranges to read: both ends of the disk, and sample blocks between them. They depend only on the size.
pub(super) fn ranges_to_read(size: u64, sizes: &Sizes) -> Vec<Range<u64>> {
    let mut ranges = Vec::new();
    let behind = OFFSET + LENGTH;
    let mut chunks = |range: Range<u64>| {
        let mut at = range.start;
        while at < range.end {
            // End at multiples of the chunk size,
            // so that the marker is a chunk of its own and can be skipped.
            let end = ((at / CHUNK + 1) * CHUNK).min(range.end);
            if at < OFFSET || at >= behind {
                ranges.push(at..end);
            }
            at = end;
        }
    };
    let head = sizes.edge.min(size);
    let tail = size.saturating_sub(sizes.edge).max(head);
    chunks(0..head);
    chunks(tail..size);
    // Divide the rest into equal stretches and take one block of each, at a pseudo-random place.
    let start = head.max(behind).next_multiple_of(BLOCK);
    let stretch = tail.saturating_sub(start) / u64::from(sizes.samples.max(1)) / BLOCK * BLOCK;
    if stretch >= BLOCK {
        for sample in 0..u64::from(sizes.samples) {
            let mut seed = size.to_le_bytes().to_vec();
            seed.extend_from_slice(&sample.to_le_bytes());
            let mut random = [0; 8];
            random.copy_from_slice(&Digest::of(&seed).0[..8]);
            let at = start + sample * stretch + u64::from_le_bytes(random) % (stretch / BLOCK) * BLOCK;
            ranges.push(at..at + BLOCK);
        }
    }
    ranges
}

const BLOCK: u64 = 4096;

/// A digest of the disk's size and of every range read. A range of zeros adds only one byte, which is faster
/// than hashing it.
struct Evidence {
    input: Vec<u8>,
    zero: bool,
}

impl Evidence {
    fn new(size: u64) -> Self {
        let mut input = b"muster evidence 1\0".to_vec();
        input.extend_from_slice(&size.to_le_bytes());
        Self { input, zero: true }
    }

    fn add(&mut self, disk: &mut dyn Disk, range: Range<u64>) -> io::Result<()> {
        let length = usize::try_from(range.end - range.start).unwrap_or(0);
        let bytes = read(disk, range.start, length)?;
        if is_zero(&bytes) {
            self.input.push(0);
        } else {
            self.zero = false;
            self.input.push(1);
            self.input.extend_from_slice(&Digest::of(&bytes).0);
        }
        Ok(())
    }

    fn digest(&self) -> Digest {
        Digest::of(&self.input)
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| ZEROS.starts_with(chunk))
}

fn describe_marker(marker: &Marker, ours: ClusterId, taken: bool) -> String {
    let state = match marker.state {
        MarkerState::Installing => "half installed",
        MarkerState::Installed => "installed",
    };
    let whose = if marker.cluster == ours { "this cluster" } else { "another cluster" };
    let old = if taken { "old " } else { "" };
    format!("{old}marker of {whose}: node {}, {state} by order {}", marker.node, marker.order)
}

/// Describes the partition table, the partitions, and file systems directly on the disk.
fn describe_disk(disk: &mut dyn Disk) -> io::Result<Vec<String>> {
    let size = disk.size();
    let head = head_of(disk, 0..size)?;
    let mut names: Vec<String> =
        signatures::found(&head, &tail_of(disk, 0..size)?, size).into_iter().map(String::from).collect();
    if let Some(parts) = gpt::listed(&head, disk.block_bytes()) {
        names.push(counted("GPT", parts.len()));
        for (at, part) in parts.iter().take(32).enumerate() {
            let part = part.start.min(size)..part.end.min(size);
            if part.start >= part.end || !part.start.is_multiple_of(512) {
                continue;
            }
            let (head, tail) = (head_of(disk, part.clone())?, tail_of(disk, part.clone())?);
            let what = signatures::found(&head, &tail, part.end - part.start);
            if !what.is_empty() {
                names.push(format!("partition {}: {}", at + 1, what.join(", ")));
            }
        }
    } else if let Some(count) = signatures::mbr_partitions(&head) {
        names.push(counted("MBR", count));
    }
    Ok(names)
}

fn counted(table: &str, partitions: usize) -> String {
    format!("{table} with {partitions} partition{}", if partitions == 1 { "" } else { "s" })
}

pub(super) fn head_of(disk: &mut dyn Disk, part: Range<u64>) -> io::Result<Vec<u8>> {
    let length = (part.end - part.start).min(signatures::HEAD as u64);
    read(disk, part.start, usize::try_from(length).unwrap_or(0))
}

pub(super) fn tail_of(disk: &mut dyn Disk, part: Range<u64>) -> io::Result<Vec<u8>> {
    let length = (part.end - part.start).min(signatures::TAIL as u64);
    read(disk, part.end - length, usize::try_from(length).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_size_is_looked_at_in_the_same_places() {
        let size = 500 << 30;
        let ranges = ranges_to_read(size, &Sizes::STANDARD);
        assert_eq!(ranges, ranges_to_read(size, &Sizes::STANDARD));
        assert_eq!(ranges.len(), 15 + 16 + 1024);
        for range in &ranges {
            assert!(
                range.end <= size && (range.end <= OFFSET || range.start >= OFFSET + LENGTH),
                "{range:?}"
            );
        }
        let mut sorted = ranges.clone();
        sorted.sort_by_key(|range| range.start);
        assert!(sorted.windows(2).all(|pair| pair[0].end <= pair[1].start), "samples overlap");
    }

    #[test]
    fn a_disk_of_any_size_has_valid_places() {
        for size in [0, 512, 4096, 1 << 20, 3 << 20, 33 << 20, (40 << 20) + 512, (2 << 40) + 512] {
            for range in ranges_to_read(size, &Sizes::STANDARD) {
                assert!(range.start < range.end && range.end <= size, "{size}: {range:?}");
            }
        }
    }

    #[test]
    fn a_single_bit_anywhere_is_not_zero() {
        for length in [1, 15, 16, 17, 4096] {
            let mut bytes = vec![0; length];
            assert!(is_zero(&bytes));
            bytes[length - 1] = 1;
            assert!(!is_zero(&bytes));
        }
    }
}
