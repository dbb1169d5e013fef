//! Checks that a disk with an old marker is erased only while no other system has taken it.

use crate::support::disk::{Kept, MemoryDisk, Random};
use crate::support::lab::Lab;
use crate::support::world::{CLUSTER, DISK_BYTES, SMALL, World, marker, noise, number};
use muster_agent::disk::marker::{read_marker, write_both};
use muster_agent::disk::plan::{Plan, plan};
use muster_agent::disk::survey::survey;
use muster_protocol::ids::ClusterId;
use muster_protocol::marker::MarkerState;
use muster_protocol::order::{PlanId, Wipe};
use muster_protocol::slot::SlotId;

/// A disk with an installed system of this machine.
fn installed_disk() -> (MemoryDisk, Plan) {
    let mut disk = MemoryDisk::new(DISK_BYTES, 512);
    write_both(&mut disk, &marker(CLUSTER, 4, MarkerState::Installed)).unwrap();
    disk.power_on(Kept::Everything, &mut Random(0));
    let plan = plan(DISK_BYTES, 512, &SMALL, CLUSTER, number(4)).unwrap();
    disk.put_table(&plan);
    disk.put(plan.data.bytes.start, &noise(4096, 7));
    (disk, plan)
}

type Change = fn(&MemoryDisk, &Plan);

/// What other systems write to a disk, and leave the marker or its second copy behind.
const TAKEN: &[(&str, Change)] = &[
    ("Windows with a GPT", |disk, _| {
        let mut header = [0_u8; 512];
        header[..8].copy_from_slice(b"EFI PART");
        header[56..72].copy_from_slice(&[0xab; 16]);
        disk.put(512, &header);
    }),
    ("an MBR in front of the old GPT", |disk, _| {
        disk.put(446, &[0; 64]);
        disk.put(450, &[0x83]);
    }),
    ("other partitions under the old GUID", |disk, plan| {
        let mut other = plan.clone();
        other.slots[SlotId::A].bytes.end += 1 << 20;
        disk.put_table(&other);
    }),
    ("ext4 on the whole disk, over the first copy", |disk, _| {
        disk.put(0, &[0; (1 << 20) + 4096]);
        disk.put(0x438, b"\x53\xef");
    }),
    ("LVM on the whole disk", |disk, _| disk.put(512, b"LABELONE")),
    ("mdadm, which leaves the GPT's header", |disk, _| disk.put(4096, b"\xfc\x4e\x2b\xa9")),
    ("mdadm with its data at the disk's end", |disk, _| {
        disk.put(0, &noise(34 * 512, 3));
        disk.put(DISK_BYTES - (8 << 10), b"\xfc\x4e\x2b\xa9");
        disk.put(DISK_BYTES - 512, &[0; 512]);
    }),
    ("another GPT whose first copy is damaged", |disk, _| {
        disk.put_table(&plan(DISK_BYTES, 512, &SMALL, ClusterId([8; 16]), number(1)).unwrap());
        disk.put(512, &[0; 512]);
    }),
];

#[test]
fn a_reinstall_does_not_erase_a_disk_that_another_system_took() {
    for (what, take) in TAKEN {
        let mut world = World::new();
        world.order.replaces = Some(number(4));
        let (mut disk, plan) = installed_disk();
        take(&disk, &plan);
        assert!(read_marker(&mut disk).unwrap().is_some(), "{what}: the marker must be there");
        let mut lab = Lab::new(&world, disk.clone());
        let refused = lab.run().map_err(|failed| format!("{:#}", anyhow::Error::new(failed)));
        let contents = survey(&mut disk, &[], CLUSTER, &SMALL).unwrap();
        let plan = PlanId::of(&world.order.disk, &contents.evidence);
        assert!(contents.found[0].starts_with("old marker of this cluster"), "{what}: {contents:?}");
        let text = refused.expect_err(what);
        assert!(text.contains("nvme0n1 (Test, S1, 0.0 GiB) is not empty"), "{what}: {text}");
        assert!(
            text.ends_with(&format!("hint: muster node install mini-pc-1 --wipe {plan}")),
            "{what}: {text}"
        );
        assert_eq!(lab.writes(), 0, "{what}");

        world.order.wipe = Wipe::Plan(plan);
        Lab::new(&world, disk).run().expect(what);
    }
}

#[test]
fn a_reinstall_needs_no_partition_table() {
    let damages: [(&str, Change); 6] = [
        ("none", |_, _| {}),
        ("no header", |disk, _| disk.put(512, &[0; 512])),
        ("only a protective MBR", |disk, plan| {
            disk.put(512, &[0; 33 * 512]);
            disk.put(plan.usable.end, &[0; 33 * 512]);
        }),
        ("noise over both copies", |disk, plan| {
            disk.put(0, &noise(34 * 512, 1));
            disk.put(plan.usable.end, &noise(33 * 512, 2));
        }),
        ("damaged entries", |disk, _| disk.put(1024 + 128, &noise(512, 1))),
        ("a last partition that has grown", |disk, plan| {
            let mut grown = plan.clone();
            grown.data.bytes.end += 4096;
            disk.put_table(&grown);
        }),
    ];
    for (what, damage) in damages {
        let mut world = World::new();
        world.order.replaces = Some(number(4));
        let (disk, plan) = installed_disk();
        damage(&disk, &plan);
        Lab::new(&world, disk).run().expect(what);
    }
}

#[test]
fn an_order_does_not_go_on_where_another_system_took_its_disk() {
    for state in [MarkerState::Installing, MarkerState::Installed] {
        for (what, take) in TAKEN {
            let world = World::new();
            let mut disk = MemoryDisk::new(DISK_BYTES, 512);
            write_both(&mut disk, &marker(CLUSTER, 5, state)).unwrap();
            disk.power_on(Kept::Everything, &mut Random(0));
            disk.put_table(&world.plan(512));
            take(&disk, &world.plan(512));
            let mut lab = Lab::new(&world, disk);
            let done = lab.run().map_err(|failed| failed.step.word());
            assert_eq!((done, lab.writes()), (Err("choose"), 0), "{what}, {state:?}");
        }
    }
}
