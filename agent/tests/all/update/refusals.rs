//! What is refused, and that nothing is written then.

use super::machine::{Catalog, KERNEL, Machine};
use crate::support::world::noise;
use muster_agent::disk::plan::plan;
use muster_protocol::ids::{Arch, ClusterId, Digest, Number};
use muster_protocol::image::{Frame, Stored};
use muster_protocol::slot::SlotId;
use muster_protocol::system::OtherState;

fn refuses(
    machine: &mut Machine<'_>,
    words: &str,
    step: impl FnOnce(&mut Machine<'_>) -> anyhow::Result<()>,
) {
    let before = (machine.lab.writes(), machine.lab.firmware.clone());
    let why = format!("{:#}", step(machine).unwrap_err());
    assert!(why.contains(words), "{why}");
    assert_eq!((machine.lab.writes(), machine.lab.firmware.clone()), before, "{why}");
}

#[test]
fn a_system_that_does_not_fit_is_refused() {
    let mut catalog = Catalog::new(512);
    let (uki, new) = (catalog.systems[0].uki.clone(), catalog.add(1, 1, KERNEL));
    let mut huge = new.clone();
    huge.uki.resize(40 << 20, 0);
    let cases = [
        (
            "this machine is x86_64",
            catalog.add_with(1, uki.clone(), KERNEL, |index| index.arch = Arch::Aarch64),
        ),
        (
            "a slot has only",
            catalog.add_with(1, uki.clone(), KERNEL, |index| {
                index.raw_bytes = 2 << 20;
                index.frames = vec![Frame { raw: Digest([0; 32]), stored: Stored::Zero }; 128];
            }),
        ),
        ("is for kernel 6.13", catalog.add_with(1, uki, "6.13", |_| {})),
        ("is for kernel 6.13", catalog.add_with(1, new.uki.clone(), "6.13", |_| {})),
        ("too old", catalog.add_with(1, noise(5000, 1), KERNEL, |_| {})),
        ("the ESP has room for", huge),
    ];
    let mut machine = catalog.install(512);
    for (words, system) in cases {
        refuses(&mut machine, words, |machine| machine.write(&system));
    }
    refuses(&mut machine, "not on the node's disk", |machine| machine.switch(&new));
    machine.lab.corrupt = Some(new.id.uki);
    refuses(&mut machine, "is damaged", |machine| machine.write(&new));
    machine.has_variables = false;
    refuses(&mut machine, "EFI variables cannot be written", |machine| machine.write(&new));
}

#[test]
fn a_pid_1_of_the_first_release_cannot_try_a_new_root() {
    let mut catalog = Catalog::of_first_release(512);
    let new = catalog.add_with(1, catalog.systems[0].uki.clone(), KERNEL, |_| {});
    refuses(&mut catalog.install(512), "too old", |machine| machine.write(&new));
}

#[test]
fn the_old_system_is_kept_during_a_trial() {
    let mut catalog = Catalog::new(512);
    let (old, new, third) =
        (catalog.systems[0].clone(), catalog.add(1, 1, KERNEL), catalog.add(2, 1, KERNEL));
    let mut machine = catalog.install(512);
    machine.write(&new).and_then(|()| machine.switch(&new)).unwrap();
    machine.restart();
    refuses(&mut machine, "still in its trial boot", |machine| machine.write(&third));
    refuses(&mut machine, "still in its trial boot", |machine| machine.switch(&old));
    machine.switch(&new).unwrap();
    assert_eq!(machine.lab.writes(), 0);
}

#[test]
#[ignore = "needs mcopy"]
fn a_disk_or_directory_of_somebody_else_is_left_alone() {
    let mut catalog = Catalog::new(512);
    let new = catalog.add(1, 1, KERNEL);
    let (installed, world) = (catalog.install(512), &catalog.world);
    let mut machine = installed.copy();
    let other = plan(world.order.disk.size_bytes, 512, &world.sizes, ClusterId([1; 16]), Number::default());
    machine.lab.disk.put_table(&other.unwrap());
    refuses(&mut machine, "no longer belongs to Muster", |machine| machine.write(&new));

    let mut machine = installed.copy();
    machine
        .change_esp("mcopy", &[concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"), "::EFI/Linux/rescue.efi"]);
    refuses(&mut machine, "files that Muster did not write", |machine| machine.write(&new));

    let mut machine = installed.copy();
    // The root directory's cluster is followed by itself.
    machine.lab.disk.put(world.plan(512).esp.bytes.start + 32 * 512 + 8, &[2, 0, 0, 0]);
    refuses(&mut machine, "is damaged", |machine| machine.write(&new));
}

#[test]
fn what_reads_back_wrong_is_never_tried() {
    let mut catalog = Catalog::new(512);
    let new = catalog.add(1, 1, KERNEL);
    let (installed, plan) = (catalog.install(512), catalog.world.plan(512));
    let mut written = installed.copy();
    written.write(&new).unwrap();
    let in_uki = written.lab.disk.within(plan.esp.bytes).last_key_value().unwrap().0 * 4096 - 4096;
    for bad in [plan.slots[SlotId::B].bytes.start + 5, in_uki] {
        let mut machine = installed.copy();
        machine.lab.disk.0.lock().unwrap().bad_byte = Some(bad);
        let why = format!("{:#}", machine.write(&new).unwrap_err());
        assert!(why.contains("read-back verification failed"), "{why}");
        assert_eq!(machine.other(), None);
    }
    written.lab.disk.put(in_uki, b"rot");
    refuses(&mut written, "boot image on the disk is damaged", |machine| machine.switch(&new));
}

#[test]
fn a_firmware_that_cannot_be_written_leaves_the_system_written() {
    let mut catalog = Catalog::new(512);
    let (old, new) = (catalog.systems[0].clone(), catalog.add(1, 1, KERNEL));
    let mut written = catalog.install(512);
    written.write(&new).unwrap();
    // Two copies of the marker with their flushes come first; then the entry, the boot order and `BootNext`.
    // The trial goes on without the boot order.
    for operation in [4, 6] {
        let mut machine = written.copy();
        machine.lab.disk.0.lock().unwrap().fail_at = Some(operation);
        assert!(machine.switch(&new).unwrap_err().to_string().contains("boot entry"));
        assert_eq!(machine.lab.firmware, written.lab.firmware);
        assert_eq!((machine.restart(), machine.other()), (old.id, Some((new.id, OtherState::Written))));
    }
}

#[test]
fn an_added_partition_in_the_place_of_the_inactive_slot_is_left_alone() {
    let mut catalog = Catalog::new(512);
    let new = catalog.add(1, 1, KERNEL);
    let mut machine = catalog.install(512);
    let mut changed = catalog.world.plan(512);
    changed.slots[SlotId::B].guid.0[0] ^= 1;
    machine.lab.disk.put_table(&changed);
    refuses(&mut machine, "replaced partition 3", |machine| machine.write(&new));
}
