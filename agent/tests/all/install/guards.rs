//! Checks that the installer refuses disks that it must not erase, names the reason, and writes nothing.

use crate::support::disk::{Kept, MemoryDisk, Random};
use crate::support::lab::{Lab, OrderState};
use crate::support::world::{CLUSTER, DISK_BYTES, SMALL, World, candidate, disk_id, marker, noise, number};
use muster_agent::disk::marker::write_both;
use muster_agent::disk::plan::plan;
use muster_agent::disk::survey::survey;
use muster_agent::install::choose::Candidate;
use muster_agent::install::claim::{ClaimError, verify_answer};
use muster_protocol::capability::Capabilities;
use muster_protocol::class::Class;
use muster_protocol::compat::{PROGRAM_MARKS, capabilities_of_program};
use muster_protocol::data_disk::{DataDisk, DiskName};
use muster_protocol::ids::{Arch, ClusterId, Digest};
use muster_protocol::inventory::{Bus, DiskId};
use muster_protocol::keys::SecretKey;
use muster_protocol::marker::{Marker, MarkerState};
use muster_protocol::order::{PlanId, Wipe};
use proptest::prelude::*;
use std::sync::LazyLock;

/// A machine with a blank disk, so that a test changes only what it is about.
struct Case {
    world: World,
    disk: MemoryDisk,
    candidates: Option<Vec<Candidate>>,
}

/// Runs an install after `change`. It must be refused with a text that contains `reason`.
fn refused(reason: &str, change: impl FnOnce(&mut Case)) {
    let mut case = Case { world: World::new(), disk: MemoryDisk::new(DISK_BYTES, 512), candidates: None };
    change(&mut case);
    case.disk.power_on(Kept::Everything, &mut Random(0));
    let before = case.disk.copy();
    let mut lab = Lab::new(&case.world, case.disk.clone());
    if let Some(candidates) = case.candidates {
        lab.candidates = candidates;
    }
    let error = lab.run().unwrap_err();
    let text = anyhow::Chain::new(&error).map(ToString::to_string).collect::<Vec<_>>().join(": ");
    assert!(text.contains(reason), "{text}");
    assert!(!error.cause.is_temporary(), "it would be tried again for ever: {text}");
    assert_eq!(lab.writes(), 0, "written in spite of: {text}");
    assert!(case.disk.contents(0..0) == before.contents(0..0));
}

fn with_candidate(case: &mut Case, change: impl FnOnce(&mut Candidate)) {
    let mut one = candidate("nvme0n1", case.world.order.disk.clone());
    change(&mut one);
    case.candidates = Some(vec![one]);
}

#[test]
fn a_disk_in_use_is_refused_whatever_uses_it() {
    for uses in [
        "nvme0n1p1 is mounted as /",
        "nvme0n1p2 is used as swap",
        "nvme0n1 is held by md127",
        "nvme0n1p3 is held by dm-0",
        "read-only",
        "not listed by the kernel",
    ] {
        refused(uses, |case| with_candidate(case, |one| one.in_use = vec![uses.into()]));
    }
}

#[test]
fn a_data_disk_is_refused_even_when_the_order_names_it() {
    for disk in [DiskName::Serial("s1".into()), DiskName::Wwn("0x0011223344556677".into())] {
        refused("is the data disk", |case| {
            case.world.data_disks = vec![DataDisk { disk, mount: "/srv".into() }]
        });
    }
    let program = std::fs::read(env!("CARGO_BIN_EXE_muster-agent")).unwrap();
    let text = String::from_utf8_lossy(&program);
    assert_eq!(capabilities_of_program(&program), Capabilities::current());
    assert!(PROGRAM_MARKS.iter().all(|(_, mark)| text.contains(mark)), "0.2.0 looks for them");
}

#[test]
fn a_usb_stick_is_refused_even_when_the_order_names_it() {
    refused("removable or on USB", |case| with_candidate(case, |one| one.disk.removable = true));
    refused("removable or on USB", |case| with_candidate(case, |one| one.disk.bus = Bus::Usb));
}

#[test]
fn several_disks_that_match_the_order_are_refused() {
    refused("matches several disks", |case| {
        let id = case.world.order.disk.clone();
        case.candidates = Some(vec![candidate("nvme0n1", id.clone()), candidate("nvme1n1", id)]);
    });
    // Two namespaces of one NVMe have one serial; the order has no WWN to tell them apart.
    refused("matches several disks", |case| {
        case.world.order.disk.wwn = None;
        let one = disk_id(DISK_BYTES);
        let other = DiskId { wwn: Some("eui.0011223344556678".into()), ..one.clone() };
        case.candidates = Some(vec![candidate("nvme0n1", one), candidate("nvme0n2", other)]);
    });
}

#[test]
fn a_disk_that_the_order_does_not_name_is_refused() {
    refused("no disk matches", |case| case.candidates = Some(vec![]));
    let others = [
        DiskId { serial: Some("S2".into()), ..disk_id(DISK_BYTES) },
        DiskId { wwn: None, ..disk_id(DISK_BYTES) },
        DiskId { wwn: Some("eui.ff".into()), ..disk_id(DISK_BYTES) },
        disk_id(DISK_BYTES + 512),
    ];
    for other in others {
        refused("no disk matches", |case| with_candidate(case, |one| one.disk.id = other));
    }
    refused("by size only", |case| {
        case.world.order.disk = DiskId { wwn: None, serial: None, path: None, size_bytes: DISK_BYTES };
    });
}

#[test]
fn a_disk_of_another_size_than_detected_is_refused() {
    refused("changed during the checks", |case| {
        case.disk = MemoryDisk::new(DISK_BYTES - 512, 512);
    });
}

#[test]
fn a_disk_that_is_too_small_is_refused() {
    refused("are needed", |case| {
        case.world.order.disk.size_bytes = 39 << 20;
        case.disk = MemoryDisk::new(39 << 20, 512);
    });
}

#[test]
fn an_unknown_block_size_is_refused() {
    refused("logical blocks of 520", |case| {
        let size = DISK_BYTES / 520 * 520;
        case.world.order.disk.size_bytes = size;
        case.disk = MemoryDisk::new(size, 520);
    });
}

#[test]
fn an_image_that_does_not_fit_is_refused_before_the_first_write() {
    refused("a slot has only", |case| {
        let image = noise(2 << 20, 1);
        case.world = World::with_image(&image, SMALL.frame);
    });
    refused("do not fit on the EFI system partition", |case| case.world.order.uki_bytes = 40 << 20);
    refused("needs", |case| {
        // Packed in frames of another size than the installer expects.
        case.world = World::with_image(&noise(512 << 10, 1), 32 << 10);
    });
}

#[test]
fn an_image_for_the_other_architecture_is_refused() {
    refused("this machine is x86_64", |case| {
        let world = &mut case.world;
        let bytes = &world.artifacts[&world.order.image];
        let mut index: muster_protocol::image::ImageIndex = muster_protocol::wire::decode(bytes).unwrap();
        index.arch = Arch::Aarch64;
        let bytes = muster_protocol::wire::encode(&index);
        world.order.image = Digest::of(&bytes);
        world.artifacts.insert(world.order.image, bytes);
    });
}

#[test]
fn what_lies_on_a_disk_is_named_and_left_alone() {
    // Magic bytes at their offsets. `disk::signatures` tests all that it knows.
    let cases: &[(&str, u64, &[u8])] = &[
        ("LUKS", 0, b"LUKS\xba\xbe"),
        ("LVM physical volume", 512, b"LABELONE"),
        ("ext file system", 0x438, b"\x53\xef"),
        ("XFS", 0, b"XFSB"),
        ("NTFS", 3, b"NTFS    "),
        ("swap", 4086, b"SWAPSPACE2"),
        ("md RAID member", 4096, b"\xfc\x4e\x2b\xa9"),
        ("BitLocker", 3, b"-FVE-FS-"),
        ("data of an unknown kind", 40_000, b"x"),
        ("data of an unknown kind", DISK_BYTES - 1, b"x"),
        ("md RAID member", DISK_BYTES - (8 << 10), b"\xfc\x4e\x2b\xa9"),
    ];
    for (name, at, bytes) in cases {
        refused(&format!("not empty: {name}"), |case| case.disk.put(*at, bytes));
    }
    // The small layout's test for an empty disk does not read so far. These are named once it has found other data.
    for (name, at, bytes) in
        [("ZFS member", 130 << 10, b"\x0c\xb1\xba\0\0\0\0\0"), ("Btrfs", 0x1_0040, b"_BHRfS_M")]
    {
        refused(&format!("not empty: {name}"), |case| {
            case.disk.put(at, bytes);
            case.disk.put(0, b"\x01");
        });
    }
}

#[test]
fn a_partition_table_is_counted_and_its_partitions_looked_into() {
    refused("GPT with 4 partitions, partition 4: ext file system", |case| {
        let plan = case.world.plan(512);
        case.disk.put_table(&plan);
        case.disk.put(plan.data.bytes.start + 0x438, b"\x53\xef");
    });
    refused("MBR with 1 partition", |case| {
        case.disk.put(450, &[0x83]);
        case.disk.put(510, &[0x55, 0xaa]);
    });
}

#[test]
fn a_marker_of_another_cluster_is_refused_on_an_otherwise_blank_disk() {
    for state in [MarkerState::Installing, MarkerState::Installed] {
        refused("belongs to another cluster", |case| {
            write_both(&mut case.disk, &marker(ClusterId([8; 16]), 5, state)).unwrap();
        });
    }
}

#[test]
fn an_order_that_is_not_newer_than_the_marker_is_refused() {
    for (n, state) in [(6, MarkerState::Installed), (6, MarkerState::Installing)] {
        refused("is too old: the disk was written by order", |case| {
            write_both(&mut case.disk, &marker(CLUSTER, n, state)).unwrap();
        });
    }
}

#[test]
fn a_plan_id_of_other_contents_is_refused() {
    refused("changed after you confirmed plan", |case| {
        case.disk.put(0, &noise(4096, 1));
        let contents = survey(&mut case.disk, &[], CLUSTER, &SMALL).unwrap();
        case.world.order.wipe = Wipe::Plan(PlanId::of(&case.world.order.disk, &contents.evidence));
        case.disk.put(8192, b"one byte more");
    });
    refused("changed after you confirmed plan", |case| {
        // The same contents on another disk.
        let contents = survey(&mut case.disk, &[], CLUSTER, &SMALL).unwrap();
        let other = DiskId { serial: Some("S9".into()), ..case.world.order.disk.clone() };
        case.world.order.wipe = Wipe::Plan(PlanId::of(&other, &contents.evidence));
    });
}

#[test]
fn an_interrupted_install_does_not_go_on_over_what_another_system_wrote_since() {
    let interrupted = |case: &mut Case| {
        write_both(&mut case.disk, &marker(CLUSTER, 5, MarkerState::Installing)).unwrap();
        case.disk.put_table(&case.world.plan(512));
    };
    refused("half installed by order 1.0.5, GPT with 4 partitions, partition 4: ext file system", |case| {
        interrupted(case);
        let other = plan(DISK_BYTES, 512, &SMALL, ClusterId([8; 16]), number(1)).unwrap();
        case.disk.put_table(&other);
        case.disk.put(other.data.bytes.start, &noise(4096, 1));
        case.disk.put(other.data.bytes.start + 0x438, b"\x53\xef");
    });
    refused("hint: muster node install mini-pc-1 --wipe", |case| {
        interrupted(case);
        // Other partitions in the same table: its GUID stays, its checksum does not.
        let mut changed = case.world.plan(512);
        changed.data.bytes.start += 1 << 20;
        case.disk.put_table(&changed);
    });
    refused("changed after you confirmed plan", |case| {
        let contents = survey(&mut case.disk, &[], CLUSTER, &SMALL).unwrap();
        case.world.order.wipe = Wipe::Plan(PlanId::of(&case.world.order.disk, &contents.evidence));
        interrupted(case);
        // A file system without a partition table.
        case.disk.put(0, &[0; 34 * 512]);
        case.disk.put(0x438, b"\x53\xef");
    });
}

#[test]
fn an_order_for_another_key_is_refused() {
    refused("but this machine has", |case| case.world.key = SecretKey::from_seed([99; 32]));
}

#[test]
fn a_reinstall_erases_only_the_install_that_it_replaces() {
    let used = |replaces: Option<u64>, marker: Marker| {
        let mut world = World::new();
        world.order.replaces = replaces.map(number);
        world.order.former_name = Some("old-name".parse().unwrap());
        let mut disk = MemoryDisk::new(DISK_BYTES, 512);
        disk.put(0, &noise(1 << 20, 1));
        write_both(&mut disk, &marker).unwrap();
        disk.power_on(Kept::Everything, &mut Random(0));
        let mut lab = Lab::new(&world, disk);
        lab.run().map(|_| ()).map_err(|failed| (failed.step.word(), lab.writes()))
    };
    let installed = |n| marker(CLUSTER, n, MarkerState::Installed);
    used(Some(4), installed(4)).unwrap();
    let renamed = Marker { node: "old-name".parse().unwrap(), ..installed(4) };
    used(Some(4), renamed.clone()).unwrap();
    let refused = Err(("choose", 0));
    assert_eq!(used(Some(3), renamed), refused, "another install under the former name");
    assert_eq!(used(None, installed(4)), refused, "an ordinary order");
    assert_eq!(used(Some(3), installed(4)), refused, "another install");
    assert_eq!(used(Some(4), Marker { node: "mini-pc-2".parse().unwrap(), ..installed(4) }), refused);
    assert_eq!(used(Some(4), marker(ClusterId([8; 16]), 4, MarkerState::Installed)), refused);
}

/// A disk without a serial number.
fn at_port(port: u8) -> DiskId {
    let path = Some(format!("pci-0000:00:05.0-scsi-0:0:{port}"));
    DiskId { wwn: None, serial: None, path, size_bytes: DISK_BYTES }
}

#[test]
fn a_disk_without_a_serial_number_is_installed_and_then_reinstalled_at_another_port() {
    let disk = MemoryDisk::new(DISK_BYTES, 512);
    let mut world = World::new();
    for (port, order, replaces) in [(0, 5, None), (1, 6, Some(5))] {
        world.order.disk = at_port(port);
        world.order.number = number(order);
        world.order.replaces = replaces.map(number);
        let mut lab = Lab::new(&world, disk.clone());
        lab.candidates.push(candidate("sdb", at_port(1 - port)));
        lab.run().unwrap();
    }
}

#[test]
fn a_swapped_disk_without_a_serial_number_inherits_no_order() {
    let swapped = |reason: &str, change: &dyn Fn(&mut Case)| {
        refused(reason, |case| {
            case.world.order.disk = at_port(0);
            change(case);
        });
    };
    for other in [at_port(1), disk_id(DISK_BYTES), DiskId { size_bytes: DISK_BYTES + 512, ..at_port(0) }] {
        swapped("no disk matches", &|case| with_candidate(case, |one| one.disk.id = other.clone()));
    }
    swapped("is not empty", &|case| case.disk.put(0, &noise(4096, 1)));
    // Other contents at the confirmed port, and the confirmed contents at another port.
    for (port, seed) in [(0, 2), (1, 1)] {
        swapped("changed after you confirmed plan", &|case| {
            case.disk.put(0, &noise(4096, 1));
            let contents = survey(&mut case.disk, &[], CLUSTER, &SMALL).unwrap();
            case.world.order.wipe = Wipe::Plan(PlanId::of(&at_port(port), &contents.evidence));
            case.disk.put(0, &noise(4096, seed));
        });
    }
    swapped("does not hold the install", &|case| case.world.order.replaces = Some(number(4)));
    swapped("does not hold the install", &|case| {
        case.world.order.replaces = Some(number(4));
        write_both(&mut case.disk, &marker(CLUSTER, 3, MarkerState::Installed)).unwrap();
    });
}

#[test]
fn an_order_that_another_key_took_is_refused() {
    let world = World::new();
    let mut lab = Lab::new(&world, MemoryDisk::new(DISK_BYTES, 512));
    lab.state = OrderState::Done;
    assert_eq!(lab.run().unwrap_err().step.word(), "claim");
    assert_eq!(lab.writes(), 0);
}

#[test]
fn a_claim_answered_with_another_nodes_or_classes_manifest_is_not_believed() {
    let world = World::new();
    let believed =
        |answer| verify_answer(answer, &world.signed().0, &world.cluster.trust, Some(1_750_000_000));
    assert!(believed(world.held()).is_ok());
    let mut other = World::new();
    other.order.node = "mini-pc-2".parse().unwrap();
    assert!(matches!(believed(other.held()), Err(ClaimError::Manifest(_))));
    let mut other = World::new();
    other.order.class = Class::RtxHost;
    assert!(matches!(believed(other.held()), Err(ClaimError::Manifest(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Any data where the test for an empty disk looks, and no plan ID: nothing is written.
    #[test]
    fn a_disk_that_is_not_empty_stays_untouched(
        pieces in proptest::collection::vec((0..SMALL.edge, any::<bool>(), 1..255_u8, 1..3000_usize), 1..4)
    ) {
        static WORLD: LazyLock<World> = LazyLock::new(World::new);
        let disk = MemoryDisk::new(DISK_BYTES, 512);
        for (at, tail, byte, length) in pieces {
            let at = if tail { DISK_BYTES - SMALL.edge + at } else { at };
            let length = length.min((DISK_BYTES - at) as usize);
            disk.put(at, &vec![byte; length]);
        }
        disk.power_on(Kept::Everything, &mut Random(0));
        let before = disk.contents(0..0);
        let mut lab = Lab::new(&WORLD, disk.clone());
        prop_assert!(lab.run().is_err());
        prop_assert_eq!(lab.writes(), 0);
        prop_assert!(disk.contents(0..0) == before);
    }

    /// Equal contents have equal evidence. Any change of what the survey reads changes the evidence.
    #[test]
    fn evidence_changes_with_the_contents_and_not_with_the_marker(at in 0..SMALL.edge, byte in 1..255_u8) {
        let mut disk = MemoryDisk::new(DISK_BYTES, 512);
        let blank = survey(&mut disk, &[], CLUSTER, &SMALL).unwrap();
        write_both(&mut disk, &marker(CLUSTER, 5, MarkerState::Installing)).unwrap();
        let marked = survey(&mut disk, &[], CLUSTER, &SMALL).unwrap();
        prop_assert_eq!(blank.evidence, marked.evidence);
        prop_assert!(blank.empty && marked.empty);
        let now = disk.get(at, 1)[0];
        disk.put(at, &[now ^ byte]);
        let changed = survey(&mut disk, &[], CLUSTER, &SMALL).unwrap();
        prop_assert_ne!(blank.evidence, changed.evidence);
        prop_assert!(!changed.empty);
    }
}
