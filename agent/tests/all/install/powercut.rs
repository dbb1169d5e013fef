//! Cuts the power at every write and flush of an install. Each time, the machine must end up installed
//! exactly once.
//!
//! The installer is the real one. It writes to a disk in memory that keeps any part of what was not flushed.
//! Provisioner, firmware, PID 1 and mke2fs are replaced by simple ones. `scripts/faults.sh --only power-cut`
//! does the same with a whole machine in QEMU.

use crate::support::disk::{Kept, MemoryDisk, Random};
use crate::support::lab::{Lab, OrderState};
use crate::support::world::{CLUSTER, World, marker, noise, number};
use muster_agent::disk::boot_files::loader_paths;
use muster_agent::disk::marker::{read_marker, write_both};
use muster_agent::disk::plan;
use muster_agent::disk::survey::survey;
use muster_agent::install::mkdata;
use muster_protocol::ids::Arch;
use muster_protocol::marker::{LENGTH, Marker, MarkerState, OFFSET};
use muster_protocol::order::{PlanId, Wipe};
use muster_protocol::slot::SlotId;

const MARKER: std::ops::Range<u64> = OFFSET..OFFSET + LENGTH;
/// A machine that is not installed after so many power-ons never will be.
const POWER_ONS: u32 = 12;

/// What is on the disk before the install.
#[derive(Debug, Clone, Copy)]
enum Start {
    /// A blank disk and an order for an empty one.
    Blank,
    /// Somebody's data, and an operator who allowed to wipe it.
    Foreign,
    /// An older install of this cluster, which the order names as the one that it replaces.
    Reinstall,
    /// The same with a damaged partition table.
    Damaged,
}

struct Scenario {
    world: World,
    start: MemoryDisk,
    began: Start,
    /// The disk after an install without a power cut.
    good: MemoryDisk,
    operations: u64,
}

impl Scenario {
    fn new(began: Start, block_bytes: u32) -> Self {
        let mut world = World::for_blocks_of(block_bytes);
        let size = world.order.disk.size_bytes;
        let mut start = MemoryDisk::new(size, block_bytes);
        match began {
            Start::Blank => (),
            Start::Foreign | Start::Reinstall | Start::Damaged => {
                for at in (0..size).step_by(1 << 20).filter(|at| !MARKER.contains(at)) {
                    start.put(at, &noise(8192, at));
                }
                if matches!(began, Start::Reinstall | Start::Damaged) {
                    write_both(&mut start, &marker(CLUSTER, 2, MarkerState::Installed)).unwrap();
                    let old = plan::plan(size, block_bytes, &world.sizes, CLUSTER, number(2)).unwrap();
                    start.put_table(&old);
                    if matches!(began, Start::Damaged) {
                        start.put(0, &noise(8192, 1));
                    }
                    world.order.replaces = Some(number(2));
                } else {
                    // An MBR with a partition, and a RAID that begins behind it.
                    start.put(446, &[0; 64]);
                    start.put(450, &[0x83]);
                    start.put(510, &[0x55, 0xaa]);
                    start.put(4096, b"\xfc\x4e\x2b\xa9");
                    let contents = survey(&mut start, &[], CLUSTER, &world.sizes).unwrap();
                    world.order.wipe = Wipe::Plan(PlanId::of(&world.order.disk, &contents.evidence));
                }
            }
        }
        start.power_on(Kept::Everything, &mut Random(0));
        let good = start.copy();
        let mut lab = Lab::new(&world, good.clone());
        lab.run().unwrap();
        let operations = good.0.lock().unwrap().operations;
        Self { world, start, began, good, operations }
    }

    /// Installs with one of `cuts` at each power-on, until the machine is installed. Then checks the disk.
    fn install(&self, cuts: &[(u64, Kept)], seed: u64) {
        let mut random = Random(seed);
        let disk = self.start.copy();
        let mut lab = Lab::new(&self.world, disk.clone());
        lab.lose_claim_answer = seed % 5 == 1;
        // Writes come in the same order with and without threads. Few runs start threads, because that takes time.
        lab.workers = if seed.is_multiple_of(50) { 2 } else { 0 };
        let mut cuts = cuts.iter().copied();
        let mut installs = 0;
        for _ in 0..POWER_ONS {
            let cut = cuts.next();
            disk.0.lock().unwrap().cut_at = cut.map(|(at, _)| at);
            match self.boot(&disk) {
                Boot::FromDisk => {
                    // The report that the install is done may be lost. The next boot sends it again.
                    if seed % 3 == 1 && lab.state != OrderState::Done && cut.is_some() {
                        continue;
                    }
                    lab.state = OrderState::Done;
                    assert_eq!(installs, 1, "installed by exactly one run that reached the marker");
                    return self.check_end(&lab, true);
                }
                Boot::Network => {
                    assert_ne!(lab.state, OrderState::Done, "a done order is never given again");
                    lab.requests_left = (seed % 7 == 1 && cut.is_some()).then(|| random.below(15));
                    let before = newest(&disk);
                    let outcome = lab.run();
                    lab.requests_left = None;
                    let (_, kept) = cut.unwrap_or((0, Kept::Everything));
                    if let Err(error) = &outcome {
                        let power_off = disk.0.lock().unwrap().power_off;
                        assert!(power_off || error.cause.is_temporary(), "{error:?}");
                    }
                    disk.power_on(kept, &mut random);
                    let was = |marker: &Option<Marker>| marker.as_ref().is_some_and(|it| self.is_ours(it));
                    installs += u32::from(was(&newest(&disk)) && !was(&before));
                }
            }
        }
        panic!("not installed after {POWER_ONS} power-ons");
    }

    fn is_ours(&self, marker: &Marker) -> bool {
        marker.state == MarkerState::Installed && marker.order == self.world.order.number
    }

    /// Decides as firmware and PID 1 do whether the disk boots, and checks what must be true after each power cut.
    fn boot(&self, disk: &MemoryDisk) -> Boot {
        self.check_esp(disk);
        match newest(disk) {
            Some(marker) if self.is_ours(&marker) => Boot::FromDisk,
            Some(marker) if marker.state == MarkerState::Installed => {
                // The old system, which this order replaces. It must be complete until the marker says `installing`.
                assert_eq!(disk.contents(MARKER), self.start.contents(MARKER), "the old system was touched");
                Boot::Network
            }
            Some(_) => Boot::Network,
            None => {
                assert_eq!(disk.contents(MARKER), self.start.contents(MARKER), "the marker was not first");
                Boot::Network
            }
        }
    }

    /// Firmware starts the loader of an ESP that has a boot sector. So everything else must be written before it.
    fn check_esp(&self, disk: &MemoryDisk) {
        let old = |marker: Option<Marker>| marker.is_none_or(|it| it.order != self.world.order.number);
        let part = self.world.plan(512).esp.bytes;
        if old(newest(disk)) || disk.get(part.start, 512)[510..] != [0x55, 0xaa] {
            return;
        }
        let behind = part.start + 4096..part.end;
        assert!(disk.within(behind.clone()) == self.good.within(behind), "a boot sector without a loader");
    }

    /// The disk and the boot entry must be the same as without a power cut.
    fn check_end(&self, lab: &Lab<'_>, boot_entry: bool) {
        let mut disk = lab.disk.clone();
        assert!(disk.contents(MARKER) == self.good.contents(MARKER), "the disk ends with other bytes");
        let (mine, good) = (newest(&disk).unwrap(), newest(&self.good).unwrap());
        assert!(mine.same_content_as(&good));
        let plan = self.world.plan(muster_agent::disk::device::Disk::block_bytes(&disk));
        let slot = disk.get(plan.slots[SlotId::A].bytes.start, self.world.image.len());
        assert!(slot == self.world.image, "the slot is not the image");
        mkdata::check(&mut disk, &plan.data).unwrap();
        if !boot_entry {
            return;
        }
        let ours =
            lab.firmware.values().filter(|value| value.windows(4).any(|four| four == b"M\0u\0")).count();
        assert_eq!(ours, 1, "one boot entry");
        assert_eq!(lab.firmware["BootOrder"][..2], [2, 0]);
        assert!(lab.firmware["Boot0002"].windows(16).any(|guid| guid == plan.esp.guid.0));
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Boot {
    FromDisk,
    Network,
}

fn newest(disk: &MemoryDisk) -> Option<Marker> {
    read_marker(&mut disk.clone()).unwrap()
}

const KEPT: [Kept; 6] =
    [Kept::Nothing, Kept::Everything, Kept::Some, Kept::Some, Kept::Torn(512), Kept::Torn(4096)];

fn every_cut(began: Start, block_bytes: u32) {
    let scenario = Scenario::new(began, block_bytes);
    for at in 0..scenario.operations {
        for (number, kept) in KEPT.into_iter().enumerate() {
            // On a disk with 4 KiB blocks half a block is never written.
            if block_bytes == 4096 && kept == Kept::Torn(512) {
                continue;
            }
            let seed = at * 100 + number as u64;
            let finished = std::panic::catch_unwind(|| scenario.install(&[(at, kept)], seed));
            assert!(
                finished.is_ok(),
                "{:?}: cut at operation {at}, kept {kept:?}, seed {seed}",
                scenario.began
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_cut_at_every_operation_of_a_first_install_ends_in_one_install() {
    every_cut(Start::Blank, 512);
}

#[test]
#[ignore = "slow"]
fn a_cut_at_every_operation_on_a_4kn_disk_ends_in_one_install() {
    every_cut(Start::Blank, 4096);
}

#[test]
#[ignore = "slow"]
fn a_cut_at_every_operation_over_foreign_data_ends_in_one_install() {
    every_cut(Start::Foreign, 512);
}

#[test]
#[ignore = "slow"]
fn a_cut_at_every_operation_of_a_reinstall_leaves_the_old_system_or_ends_in_one_install() {
    every_cut(Start::Reinstall, 512);
}

#[test]
#[ignore = "slow"]
fn a_cut_at_every_operation_over_a_damaged_partition_table_ends_in_one_install() {
    every_cut(Start::Damaged, 512);
}

/// 500 installs with one to four cuts each, and any part of the unflushed writes kept. `MUSTER_CUTS` changes the
/// number.
#[test]
#[ignore = "slow"]
fn random_cuts_in_a_row_end_in_one_install() {
    let count: u64 = std::env::var("MUSTER_CUTS").ok().and_then(|text| text.parse().ok()).unwrap_or(500);
    let scenarios = [
        Scenario::new(Start::Blank, 512),
        Scenario::new(Start::Foreign, 512),
        Scenario::new(Start::Reinstall, 512),
        Scenario::new(Start::Blank, 4096),
    ];
    std::thread::scope(|scope| {
        for half in 0..2 {
            let scenarios = &scenarios;
            scope.spawn(move || {
                for seed in (half..count).step_by(2) {
                    let mut random = Random(seed);
                    let scenario = &scenarios[random.below(4) as usize];
                    let cuts: Vec<(u64, Kept)> = (0..1 + random.below(4))
                        .map(|_| {
                            let at = random.below(scenario.operations);
                            let kept = KEPT[random.below(if at.is_multiple_of(2) { 4 } else { 6 }) as usize];
                            (at, kept)
                        })
                        .collect();
                    let finished = std::panic::catch_unwind(|| scenario.install(&cuts, seed));
                    assert!(finished.is_ok(), "{:?}: cuts {cuts:?}, seed {seed}", scenario.began);
                }
            });
        }
    });
}

#[test]
fn an_io_error_at_any_operation_stops_the_run_and_the_next_run_completes_it() {
    let scenario = Scenario::new(Start::Foreign, 512);
    for at in 0..scenario.operations {
        let disk = scenario.start.copy();
        let mut lab = Lab::new(&scenario.world, disk.clone());
        disk.0.lock().unwrap().fail_at = Some(at);
        let outcome = lab.run();
        if let Err(error) = &outcome {
            assert!(error.cause.is_temporary(), "operation {at}: {error:?}");
            disk.0.lock().unwrap().fail_at = None;
            if error.step.word() == "reboot" {
                // Only the reboot failed. The install is complete.
                assert_eq!(newest(&disk).unwrap().state, MarkerState::Installed);
            } else {
                lab.run().unwrap();
            }
        }
        disk.power_on(Kept::Everything, &mut Random(0));
        assert_eq!(scenario.boot(&disk), Boot::FromDisk, "operation {at}");
        // An error of a firmware variable does not stop the install, because the fallback path boots too.
        scenario.check_end(&lab, outcome.is_err());
    }
}

#[test]
fn a_provisioner_that_fails_at_any_request_only_delays_the_install() {
    let scenario = Scenario::new(Start::Blank, 512);
    let mut whole = Lab::new(&scenario.world, scenario.start.copy());
    whole.run().unwrap();
    for at in 0..whole.requests {
        let disk = scenario.start.copy();
        let mut lab = Lab::new(&scenario.world, disk.clone());
        lab.requests_left = Some(at);
        let error = lab.run().unwrap_err();
        assert!(error.cause.is_temporary(), "request {at}: {error:?}");
        lab.requests_left = None;
        lab.run().unwrap();
        disk.power_on(Kept::Nothing, &mut Random(0));
        assert_eq!(scenario.boot(&disk), Boot::FromDisk);
        scenario.check_end(&lab, true);
    }
}

#[test]
fn a_resumed_install_fetches_only_the_frames_that_are_missing() {
    let scenario = Scenario::new(Start::Blank, 512);
    let disk = scenario.start.copy();
    let mut lab = Lab::new(&scenario.world, disk.clone());
    // Claim, table, and three of the eight stored frames.
    lab.requests_left = Some(5);
    lab.run().unwrap_err();
    lab.requests_left = None;
    disk.power_on(Kept::Everything, &mut Random(0));
    let before = lab.requests;
    lab.run().unwrap();
    let mut whole = Lab::new(&scenario.world, scenario.start.copy());
    whole.run().unwrap();
    assert!(lab.requests - before < whole.requests, "{} of {}", lab.requests - before, whole.requests);
}

#[test]
fn a_frame_with_wrong_bytes_is_never_written() {
    let scenario = Scenario::new(Start::Blank, 512);
    let disk = scenario.start.copy();
    let mut lab = Lab::new(&scenario.world, disk.clone());
    let index = &scenario.world.artifacts[&scenario.world.order.image];
    let index: muster_protocol::image::ImageIndex = muster_protocol::wire::decode(index).unwrap();
    lab.corrupt = Some(index.blob);
    let error = lab.run().unwrap_err();
    assert_eq!(error.step.word(), "write");
    disk.power_on(Kept::Everything, &mut Random(0));
    let plan = scenario.world.plan(512);
    assert!(
        disk.get(plan.slots[SlotId::A].bytes.start, scenario.world.image.len()).iter().all(|byte| *byte == 0)
    );
    lab.corrupt = None;
    lab.run().unwrap();
}

#[test]
fn a_disk_that_does_not_keep_what_was_written_is_noticed() {
    let scenario = Scenario::new(Start::Blank, 512);
    let disk = scenario.start.copy();
    let mut lab = Lab::new(&scenario.world, disk.clone());
    disk.0.lock().unwrap().bad_byte = Some(scenario.world.plan(512).slots[SlotId::A].bytes.start);
    assert_eq!(lab.run().unwrap_err().step.word(), "verify");
    // The second run finds the same frame by its digest, and writes it again.
    assert_eq!(lab.run().unwrap_err().step.word(), "verify");
    disk.0.lock().unwrap().bad_byte = None;
    lab.run().unwrap();
}

#[test]
fn the_small_layout_has_the_shape_of_the_real_one() {
    let world = World::new();
    let small = world.plan(512);
    let real = plan::plan(1 << 40, 512, &plan::Sizes::STANDARD, CLUSTER, world.order.number).unwrap();
    for (small, real) in small.parts().into_iter().zip(real.parts()) {
        assert_eq!((small.name, small.guid, small.kind), (real.name, real.guid, real.kind));
    }
    assert_eq!(loader_paths(Arch::X86_64)[0], "EFI/BOOT/BOOTX64.EFI");
}
