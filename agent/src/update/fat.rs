//! Reads and changes the FAT32 file system that the installer has created (Microsoft's FAT specification 1.03).
//!
//! The kernel's driver is not used, because it does not promise in which order it writes. Here, contents and tables are on
//! the disk before an entry names them. So a power cut only leaves unused clusters, which the next change frees.

use crate::disk::device::{CHUNK, Disk, compare, read};
use crate::disk::plan::Partition;
use anyhow::{Context, bail, ensure};
use muster_protocol::fat::{END, Geometry};

/// The size of an entry in a directory.
pub(super) const ENTRY: usize = 32;
const ROOT: u32 = 2;
/// The table's mark of a bad cluster. Higher numbers end a file.
const BAD: u32 = 0x0fff_fff7;
/// A directory has at most 65,536 entries.
const LONGEST_DIRECTORY: usize = ENTRY << 16;
const DAMAGED: &str =
    "the file system of the ESP is damaged\nhint: repair it with `fsck.fat`, or reinstall the node";

/// A file or directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub name: String,
    pub is_directory: bool,
    /// Its first cluster.
    pub first: u32,
    pub length: u32,
    /// The sector with its short entry, as an offset on the disk, and the entry's offset in that sector.
    pub sector: u64,
    pub offset: usize,
}

pub(super) struct Volume<'a> {
    disk: &'a mut dyn Disk,
    start: u64,
    geometry: Geometry,
    /// For each cluster the next one of its file, or 0 if it is free. Changes are written by [`Self::add`].
    table: Vec<u32>,
}

impl<'a> Volume<'a> {
    pub(super) fn open(disk: &'a mut dyn Disk, part: &Partition) -> anyhow::Result<Self> {
        let (start, sector) = (part.bytes.start, disk.block_bytes());
        let boot = read(disk, start, sector as usize)?;
        let geometry = Geometry::new(part.bytes.end - start, sector.into()).filter(|it| it.is_in(&boot));
        let geometry = geometry.context("the ESP's file system is not the one that Muster created")?;
        let bytes = read(disk, start + geometry.table_at(0), geometry.table_bytes())?;
        let entries = bytes.as_chunks::<4>().0.iter().take(geometry.clusters as usize + 2);
        let table = entries.map(|entry| u32::from_le_bytes(*entry) & END).collect();
        Ok(Self { disk, start, geometry, table })
    }

    pub(super) fn cluster_bytes(&self) -> usize {
        self.geometry.cluster as usize
    }

    /// Where a cluster is on the disk.
    pub(super) fn place(&self, cluster: u32) -> u64 {
        self.start + self.geometry.cluster_at(cluster)
    }

    pub(super) fn list_root(&mut self) -> anyhow::Result<Vec<Entry>> {
        self.list(ROOT)
    }

    /// What a directory has, without `.` and `..`.
    pub(super) fn list(&mut self, first: u32) -> anyhow::Result<Vec<Entry>> {
        let (clusters, cluster_bytes) = (self.chain(first)?, self.cluster_bytes());
        ensure!(!clusters.is_empty() && clusters.len() * cluster_bytes <= LONGEST_DIRECTORY, DAMAGED);
        let bytes = self.read(first, clusters.len() * cluster_bytes)?;
        let (mut found, mut long) = (Vec::new(), String::new());
        for (number, entry) in bytes.as_chunks::<ENTRY>().0.iter().enumerate() {
            let word = |at: usize| u32::from(u16::from_le_bytes([entry[at], entry[at + 1]]));
            match (entry[0], entry[11]) {
                (0, _) => break,
                (0xe5 | b'.', _) => long.clear(),
                // A part of a long name. The last part comes first.
                (_, 0x0f) => {
                    let units = (1..11).chain(14..26).chain(28..32).step_by(2).map(word);
                    let part: String =
                        units.take_while(|unit| *unit != 0).filter_map(char::from_u32).collect();
                    long.insert_str(0, &part);
                }
                // The label of the file system.
                (_, kind) if kind & 0x08 != 0 => long.clear(),
                (_, kind) => {
                    let name = Some(std::mem::take(&mut long)).filter(|long| !long.is_empty());
                    let at = number * ENTRY;
                    let offset = at % self.geometry.sector as usize;
                    found.push(Entry {
                        name: name.unwrap_or_else(|| String::from_utf8_lossy(&entry[..11]).trim_end().into()),
                        is_directory: kind & 0x10 != 0,
                        first: word(20) << 16 | word(26),
                        length: word(30) << 16 | word(28),
                        sector: self.place(clusters[at / cluster_bytes])
                            + (at % cluster_bytes - offset) as u64,
                        offset,
                    });
                }
            }
        }
        Ok(found)
    }

    /// The contents of a file.
    pub(super) fn read(&mut self, first: u32, length: usize) -> anyhow::Result<Vec<u8>> {
        let (clusters, cluster_bytes) = (self.chain(first)?, self.cluster_bytes());
        ensure!(clusters.len() == length.div_ceil(cluster_bytes), DAMAGED);
        let mut bytes = vec![0; clusters.len() * cluster_bytes];
        let mut done = 0;
        for run in clusters.chunk_by(|a, b| a + 1 == *b) {
            let (at, end) = (self.place(run[0]), done + run.len() * cluster_bytes);
            self.disk.read_at(at, &mut bytes[done..end])?;
            done = end;
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Frees all clusters that no file or directory has, and those of `without`.
    pub(super) fn free_unused(&mut self, without: Option<&Entry>) -> anyhow::Result<()> {
        let mut used = vec![false; self.table.len()];
        let mut left = vec![(ROOT, true)];
        while let Some((first, is_directory)) = left.pop() {
            for cluster in self.chain(first)? {
                ensure!(!std::mem::replace(&mut used[cluster as usize], true), DAMAGED);
            }
            if is_directory {
                let entries = self.list(first)?.into_iter().filter(|entry| Some(entry) != without);
                left.extend(entries.map(|entry| (entry.first, entry.is_directory)));
            }
        }
        let unused = self.table.iter_mut().zip(used).skip(2).filter(|(next, used)| !used && **next != BAD);
        unused.for_each(|(next, _)| *next = 0);
        Ok(())
    }

    /// The size of the largest new file. One cluster stays for its directory.
    pub(super) fn room(&self) -> u64 {
        (self.free().count() as u64).saturating_sub(1) * self.geometry.cluster
    }

    /// Writes the contents of a new file and the tables, and reads the contents back. Returns the first cluster.
    pub(super) fn add(&mut self, bytes: &[u8]) -> anyhow::Result<u32> {
        let cluster_bytes = self.cluster_bytes();
        let count = bytes.len().div_ceil(cluster_bytes);
        let clusters: Vec<u32> = self.free().take(count).collect();
        let Some(first) = clusters.first().copied().filter(|_| clusters.len() == count) else {
            bail!("the ESP has no room for {} bytes", bytes.len())
        };
        let runs =
            clusters.chunk_by(|a, b| a + 1 == *b).flat_map(|run| run.chunks(CHUNK as usize / cluster_bytes));
        let mut rest = bytes;
        let mut pieces = Vec::new();
        for run in runs {
            let piece;
            (piece, rest) = rest.split_at(rest.len().min(run.len() * cluster_bytes));
            let mut padded = piece.to_vec();
            padded.resize(run.len() * cluster_bytes, 0);
            self.disk.write_at(self.place(run[0]), &padded)?;
            pieces.push((self.place(run[0]), piece));
        }
        for (cluster, next) in clusters.iter().zip(clusters.iter().skip(1).chain([&END])) {
            self.table[*cluster as usize] = *next;
        }
        self.write_tables()?;
        pieces.into_iter().try_for_each(|(at, piece)| compare(self.disk, at, piece))?;
        Ok(first)
    }

    /// Changes one sector, which a power cut does not tear. It is on the disk when this returns.
    pub(super) fn change(
        &mut self,
        at: u64,
        change: impl FnOnce(&mut [u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut sector = read(self.disk, at, self.geometry.sector as usize)?;
        change(&mut sector)?;
        self.disk.write_at(at, &sector)?;
        self.disk.flush()?;
        Ok(compare(self.disk, at, &sector)?)
    }

    /// Writes the part of each table that differs. Entries of existing files stay the same, so a torn write does no harm.
    fn write_tables(&mut self) -> anyhow::Result<()> {
        let (sector, mut written) = (self.geometry.sector as usize, Vec::new());
        for copy in 0..2 {
            let at = self.start + self.geometry.table_at(copy);
            let old = read(self.disk, at, self.geometry.table_bytes())?;
            let mut new = old.clone();
            for (place, next) in new.as_chunks_mut::<4>().0.iter_mut().zip(&self.table).skip(2) {
                *place = next.to_le_bytes();
            }
            let differs = || old.chunks(sector).zip(new.chunks(sector)).map(|(old, new)| old != new);
            if let (Some(from), Some(to)) = (differs().position(|it| it), differs().rposition(|it| it)) {
                let (at, part) = (at + (from * sector) as u64, &new[from * sector..(to + 1) * sector]);
                self.disk.write_at(at, part)?;
                written.push((at, part.to_vec()));
            }
        }
        // FSInfo has the number of free clusters.
        let free = u32::try_from(self.free().count())?;
        self.change(self.start + self.geometry.sector, |info| {
            info[488..492].copy_from_slice(&free.to_le_bytes());
            Ok(())
        })?;
        Ok(written.into_iter().try_for_each(|(at, part)| compare(self.disk, at, &part))?)
    }

    fn free(&self) -> impl Iterator<Item = u32> {
        (0..).zip(&self.table).skip(2).filter(|(_, next)| **next == 0).map(|(cluster, _)| cluster)
    }

    /// The clusters of a file. An empty one has none.
    fn chain(&self, first: u32) -> anyhow::Result<Vec<u32>> {
        let (mut clusters, mut at) = (Vec::new(), first);
        while first != 0 && at <= BAD {
            ensure!(at >= ROOT && clusters.len() < self.table.len(), DAMAGED);
            clusters.push(at);
            at = *self.table.get(at as usize).context(DAMAGED)?;
        }
        Ok(clusters)
    }
}
