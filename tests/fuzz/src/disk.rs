//! Targets for what the agent reads from a disk, and for the FAT32 file system that it builds.

use crate::sparse_disk::SparseDisk;
use crate::{join, records};
use muster_agent::disk::marker::{read_marker, write_both, write_one};
use muster_agent::disk::plan::{Partition, Plan, Sizes, plan};
use muster_agent::disk::{device::Disk, gpt, survey::survey};
use muster_agent::update::esp::{BootDirectory, Esp};
use muster_agent::update::slots::{Running, find_armed_trial};
use muster_protocol::fat::{self, Geometry};
use muster_protocol::ids::{Digest, InstanceId};
use muster_protocol::marker::{COPY_BYTES, COPY_STRIDE, LENGTH, Marker, MarkerState, OFFSET};
use muster_protocol::{slot::SlotId, wire};
use std::sync::LazyLock;

const SIZES: Sizes =
    Sizes { esp: 34 << 20, slot: 1 << 20, data_min: 1 << 20, edge: 4096, samples: 0, ..Sizes::STANDARD };
const DISK_BYTES: u64 = 64 << 20;

/// A marker of a release, with a trial.
static MARKER: LazyLock<Marker> = LazyLock::new(|| {
    let sample = include_str!("../../../protocol/tests/golden/0.1.0/marker-trial-armed.json");
    let value = sample.split_once("\"value\":").unwrap().1.trim_end().strip_suffix('}').unwrap();
    wire::decode(&[[1].as_slice(), value.as_bytes()].concat()).unwrap()
});

/// A disk with Muster's partition table.
fn partitioned(block: u32) -> (SparseDisk, Plan) {
    let plan = plan(DISK_BYTES, block, &SIZES, MARKER.cluster, MARKER.order).unwrap();
    let mut disk = SparseDisk::new(DISK_BYTES, block);
    gpt::write(&mut disk, &plan).unwrap();
    (disk, plan)
}

static PARTITIONED: LazyLock<[(SparseDisk, Plan); 2]> = LazyLock::new(|| [512, 4096].map(partitioned));

/// The MBR, the primary header, six entries, the backup header, and the start of the first partition.
fn gpt_windows(plan: &Plan) -> [(u64, usize); 5] {
    let block = u64::from(plan.block_bytes);
    [(0, 512), (block, 92), (2 * block, 768), (plan.size - block, 92), (plan.esp.bytes.start, 128)]
}

pub(crate) fn gpt_tables() -> Vec<Vec<u8>> {
    let seed = |flags: u8| {
        let (mut disk, plan) = PARTITIONED[usize::from(flags & 1)].clone();
        [vec![flags], disk.extract(&gpt_windows(&plan))].concat()
    };
    (0..4).map(seed).collect()
}

/// The first byte chooses the block size and the marker's state, and can turn off the repair of the checksum.
pub(crate) fn gpt(input: &[u8]) -> Option<()> {
    let (flags, bytes) = input.split_first()?;
    let (mut disk, plan) = PARTITIONED[usize::from(flags & 1)].clone();
    disk.overlay(&gpt_windows(&plan), bytes);
    if flags & 4 == 0 {
        let block = u64::from(plan.block_bytes);
        let sum = gpt::crc32(&disk.extract(&[(2 * block, 128 * 128)]));
        let header = [&disk.extract(&[(block, 88)])[..], &sum.to_le_bytes()].concat();
        disk.write_at(block, &header).unwrap();
    }
    let state = if flags & 2 == 0 { MarkerState::Installed } else { MarkerState::Installing };
    write_one(&mut disk, Marker { state, ..MARKER.clone() }).unwrap();
    let found = survey(&mut disk, &[], MARKER.cluster, &SIZES).unwrap().found;
    found[0].starts_with("marker of this cluster").then_some(())
}

pub(crate) fn markers() -> Vec<Vec<u8>> {
    let next = Marker { sequence: 4, trial: None, ..MARKER.clone() };
    vec![
        join(&[(1, &wire::encode(&*MARKER))]),
        join(&[(1, &wire::encode(&*MARKER)), (0, &wire::encode(&next))]),
    ]
}

/// A record is the body of a copy, or with bit 1 of its tag a whole copy. Bit 0 chooses its place.
pub(crate) fn marker(input: &[u8]) -> Option<()> {
    let mut disk = SparseDisk::new(OFFSET + LENGTH, 512);
    for (tag, body) in records(input).take(2) {
        let mut copy = [b"MUSTERMK".as_slice(), &(body.len() as u32).to_le_bytes(), body].concat();
        copy.extend(Digest::of(&copy).0);
        let at = OFFSET + u64::from(tag & 1) * COPY_STRIDE;
        disk.overlay(&[(at, COPY_BYTES)], if tag & 2 == 0 { &copy } else { body });
    }
    let marker = read_marker(&mut disk).unwrap()?;
    let image = marker.summary().image;
    for slot_id in SlotId::BOTH {
        let running = Running { boot: InstanceId([4; 8]), slot_id, image, build_id: Some(Digest([13; 32])) };
        running.summarize(&marker, None);
    }
    marker.slot_to_boot("6.12.48+deb13-amd64");
    find_armed_trial(&marker, "6.12.57+deb13-amd64", Some(Digest([13; 32])));
    let changed = Marker { reinstall_pending: !marker.reinstall_pending, ..marker };
    let written = write_one(&mut disk, changed).ok()?;
    assert_eq!(read_marker(&mut disk).unwrap().as_ref(), Some(&written), "a write was lost");
    write_both(&mut disk, &written).ok().map(drop)
}

const OLD: &str = "muster-6.12.48-02020202";
const NEW: &str = "muster-6.12.57-0c0c0c0c";

pub(crate) fn fat_files() -> Vec<Vec<u8>> {
    let uki = format!("EFI/Linux/{OLD}.efi");
    let files: [(u8, &[u8]); 3] =
        [(16, b"EFI/BOOT/BOOTX64.EFI"), (5, b"loader/loader.conf"), (20, uki.as_bytes())];
    [[34, 0], [255, 3]].iter().map(|size| [size.as_slice(), &join(&files)].concat()).collect()
}

/// Two bytes choose the size of the partition and of a sector. A record is a path; its tag gives the file's length.
pub(crate) fn fat_layout(input: &[u8]) -> Option<()> {
    let ([mib, flags], rest) = input.split_first_chunk::<2>()?;
    let bytes = (u64::from(*mib) + 256 * u64::from(flags >> 1 & 1)) << 20;
    let sector = if flags & 1 == 0 { 512 } else { 4096 };
    let length = |tag: u8| (1_u64 << (tag % 64)) - u64::from(tag >> 7);
    let files: Vec<(&str, u64)> =
        records(rest).filter_map(|(tag, path)| Some((str::from_utf8(path).ok()?, length(tag)))).collect();
    let fat = fat::layout(bytes, sector, 1, b"MUSTER     ", &files).ok()?;
    let mut used: Vec<(u64, u64)> = fat.rest.iter().map(|(at, part)| (*at, part.len() as u64)).collect();
    used.extend(fat.files.iter().zip(&files).map(|(at, (_, length))| (*at, *length)));
    used.sort_unstable();
    let end =
        used.iter().filter(|(_, length)| *length > 0).fold(fat.head.len() as u64, |end, (at, length)| {
            assert!(*at >= end, "two parts overlap");
            at + length
        });
    assert!(end <= bytes, "a part is outside of the partition");
    Some(())
}

/// A disk with a new ESP, and the windows of its boot sector, its first table and its first clusters.
static ESP: LazyLock<(SparseDisk, Vec<(u64, usize)>)> = LazyLock::new(|| {
    let (mut disk, plan) = PARTITIONED[0].clone();
    let (start, uki) = (plan.esp.bytes.start, format!("EFI/Linux/{OLD}.efi"));
    let fat =
        fat::layout(SIZES.esp, 512, 1, b"MUSTER     ", &[("EFI/BOOT/BOOTX64.EFI", 1), (&uki, 600)]).unwrap();
    for (at, bytes) in fat.rest.into_iter().chain([(0, fat.head), (fat.files[1], vec![1; 600])]) {
        disk.write_at(start + at, &bytes).unwrap();
    }
    let geometry = Geometry::new(SIZES.esp, 512).unwrap();
    let clusters = [2, 3, 4, 5, 9].map(|cluster| (start + geometry.cluster_at(cluster), 256));
    (disk, [[(start + geometry.table_at(0), 64)].as_slice(), clusters.as_slice(), &[(start, 52)]].concat())
});

pub(crate) fn fat_volumes() -> Vec<Vec<u8>> {
    let (mut disk, windows) = ESP.clone();
    let new = disk.extract(&windows);
    Esp::open(&mut disk, esp_partition()).unwrap().write_inactive("muster-1", &[2; 700]).unwrap();
    vec![new, disk.extract(&windows)]
}

/// Does to the ESP what an OS update does. Whatever fails, the old boot image must stay.
pub(crate) fn fat_update(input: &[u8]) -> Option<()> {
    let (mut disk, part) = (ESP.0.clone(), esp_partition());
    disk.overlay(&ESP.1, input);
    let mut esp = Esp::open(&mut disk, part).ok()?;
    let name = esp.uki_name(BootDirectory::Default).ok()?.filter(|name| name != NEW)?;
    let (old, new) = (esp.read(&name).ok()?, [3; 900]);
    esp.check_room(new.len() as u64).ok()?;
    let updated = esp.write_inactive(NEW, &new).and_then(|()| esp.make_default(NEW));
    let mut esp = Esp::open(&mut disk, part).unwrap();
    assert_eq!(esp.read(&name).unwrap(), old, "the old boot image has changed");
    updated.ok()?;
    assert_eq!(esp.uki_name(BootDirectory::Default).unwrap().as_deref(), Some(NEW));
    assert_eq!(esp.read(NEW).unwrap(), new);
    Some(())
}

pub(crate) fn esp_partition() -> &'static Partition {
    &PARTITIONED[0].1.esp
}

#[test]
fn leftover_entries_in_the_efi_directory_do_not_disturb_an_update() {
    let new = fat_volumes().swap_remove(0);
    // `EFI` has `.`, `..`, `BOOT`, the long and the short entry of `Linux`, and then the end mark.
    let efi = 64 + 256;
    let (long, short, deleted, end) = (&new[efi + 96..][..32], &new[efi + 128..][..32], [0xe5; 32], [0; 32]);
    let cases: [(&str, [&[u8]; 4]); 2] = [
        ("a long name without its short entry", [long, &deleted, long, short]),
        ("an entry behind the end mark", [long, short, &end, short]),
    ];
    for (what, entries) in cases {
        let mut input = new.clone();
        input[efi + 64..][..128].copy_from_slice(&entries.concat());
        assert!(fat_update(&input).is_some(), "{what}");
    }
}
