//! Updates and rollbacks, without power cuts in the middle of a step.

use super::firmware::stored;
use super::machine::{Catalog, KERNEL};
use muster_agent::disk::marker::write_both;
use muster_protocol::marker::{Marker, Slot};
use muster_protocol::slot::SlotId;
use muster_protocol::system::OtherState::{Failed, Previous, Written};

#[test]
#[ignore = "needs fsck.fat, mcopy"]
fn an_os_update_is_tried_once_and_confirmed_and_the_old_one_can_come_back() {
    for (block_bytes, kernel) in [(512, "6.13"), (512, KERNEL), (4096, "6.13")] {
        let mut catalog = Catalog::new(block_bytes);
        let (old, new, third) =
            (catalog.systems[0].clone(), catalog.add(1, 1, kernel), catalog.add(2, 2, kernel));
        let mut machine = catalog.install(block_bytes);
        let (variables, data) = (stored(&machine.lab.firmware), catalog.world.plan(block_bytes).data.bytes);
        let volumes = machine.lab.disk.within(data.clone());
        let seen = machine.seen();
        assert_eq!(
            (seen.running.version.as_deref(), seen.running.built_at, seen.other),
            (Some("v0"), Some(1000), None)
        );

        machine.write(&new).unwrap();
        assert_eq!((machine.restart(), machine.other()), (old.id, Some((new.id, Written))));
        let writes = machine.lab.writes();
        machine.write(&new).unwrap();
        machine.write(&old).unwrap();
        machine.switch(&old).unwrap();
        assert_eq!(machine.lab.writes(), writes, "there is nothing to do");
        for _twice in 0..2 {
            machine.switch(&new).unwrap();
            // As after a restart of the node service.
            machine.with(|disk| disk.settle()).unwrap();
            assert_eq!(machine.other(), Some((new.id, Written)));
        }
        assert_eq!((machine.restart(), machine.other()), (new.id, Some((old.id, Previous))));
        assert_eq!((machine.seen().on_trial, machine.marker().summary().uki), (true, old.id.uki));
        machine.confirm().unwrap();
        assert_eq!((machine.restart(), machine.other()), (new.id, Some((old.id, Previous))));
        assert_eq!(
            (machine.seen().running.built_at, machine.marker().summary().uki),
            (Some(1001), new.id.uki)
        );
        machine.check_esp(&new, &old);

        machine.switch(&old).unwrap();
        assert_eq!(machine.other(), Some((old.id, Previous)));
        assert_eq!((machine.restart(), machine.seen().on_trial), (old.id, true));
        machine.confirm().unwrap();
        assert_eq!((machine.restart(), machine.other()), (old.id, Some((new.id, Previous))));
        machine.update(&third);
        assert_eq!(machine.restart(), third.id);
        machine.check_esp(&third, &old);
        assert_eq!(stored(&machine.lab.firmware), variables);
        assert!(machine.lab.disk.within(data) == volumes);
    }
}

#[test]
fn with_the_same_boot_image_nothing_is_written_to_the_esp_or_the_firmware() {
    let mut catalog = Catalog::new(512);
    let (old, new) = (catalog.systems[0].clone(), catalog.add(1, 0, KERNEL));
    let mut machine = catalog.install(512);
    machine.has_variables = false;
    let esp = catalog.world.plan(512).esp.bytes;
    let before = machine.lab.disk.within(esp.clone());
    for to in [&new, &old] {
        machine.update(to);
        assert_eq!(machine.restart(), to.id);
    }
    assert!(machine.lab.disk.within(esp) == before);
}

#[test]
fn a_system_that_is_not_confirmed_has_failed_until_it_is_written_again() {
    for (uki, how) in [(0, "restart"), (1, "restart"), (1, "kernel panic"), (1, "firmware")] {
        let mut catalog = Catalog::new(512);
        let (old, new) = (catalog.systems[0].clone(), catalog.add(1, uki, KERNEL));
        let mut machine = catalog.install(512);
        let variables = stored(&machine.lab.firmware);
        machine.write(&new).unwrap();
        machine.switch(&new).unwrap();
        match how {
            "restart" => assert_eq!(machine.restart(), new.id),
            "kernel panic" => assert!(machine.firmware() == new.uki),
            _ => machine.quirks.ignores_next = true,
        }
        for _twice in 0..2 {
            assert_eq!((machine.restart(), machine.other()), (old.id, Some((new.id, Failed))), "{how}");
            assert_eq!(stored(&machine.lab.firmware), variables);
        }
        assert!(machine.switch(&new).unwrap_err().to_string().contains("has failed"));
        machine.quirks.ignores_next = false;
        machine.write(&new).unwrap();
        assert_eq!(machine.other(), Some((new.id, Written)));
        machine.update(&new);
    }
}

#[test]
fn a_rollback_that_fails_leaves_the_new_system() {
    let mut catalog = Catalog::new(512);
    let (old, new) = (catalog.systems[0].clone(), catalog.add(1, 1, "6.13"));
    let mut machine = catalog.install(512);
    machine.update(&new);
    machine.switch(&old).unwrap();
    assert_eq!(machine.restart(), old.id);
    assert_eq!((machine.restart(), machine.other()), (new.id, Some((old.id, Failed))));
    assert_eq!(machine.marker().summary().uki, new.id.uki);
}

#[test]
fn a_network_boot_with_the_previous_boot_image_runs_the_previous_system_and_says_so() {
    for kernel in [KERNEL, "6.13"] {
        let mut catalog = Catalog::new(512);
        let (old, new, third) =
            (catalog.systems[0].clone(), catalog.add(1, 1, kernel), catalog.add(2, 2, kernel));
        let mut machine = catalog.install(512);
        machine.update(&new);
        assert_eq!((machine.start(&old.uki), machine.other()), (old.id, Some((new.id, Previous))));
        assert_eq!(machine.copy().restart(), new.id, "it stays the default");
        machine.write(&third).unwrap();
        assert_eq!((machine.restart(), machine.other()), (old.id, Some((third.id, Written))));
    }
}

/// What an agent of the first release makes of a marker when it writes it.
fn as_first_release(marker: Marker) -> Marker {
    let plain = |slot: Slot| Slot { version: None, built_at: None, build_id: None, ..slot };
    Marker { trial: None, slots: marker.slots.clone().map(|slot| slot.map(plain)), ..marker }
}

#[test]
fn a_system_of_the_first_release_never_sees_a_trial_and_comes_back_without_one() {
    for kernel in [KERNEL, "6.13"] {
        let mut catalog = Catalog::of_first_release(512);
        let (old, new) = (catalog.systems[0].clone(), catalog.add(1, 1, kernel));
        let mut machine = catalog.install(512);
        let installed = as_first_release(machine.marker());
        machine.write(&new).unwrap();
        machine.switch(&new).unwrap();
        assert_eq!(machine.restart(), new.id);
        assert!(as_first_release(machine.marker()).same_content_as(&installed));
        machine.confirm().unwrap();

        let dropped = as_first_release(machine.marker());
        write_both(&mut machine.lab.disk, &dropped).unwrap();
        assert_eq!(machine.restart(), new.id);
        machine.switch(&old).unwrap();
        let marker = machine.marker();
        assert_eq!((marker.slot_to_boot(KERNEL), marker.summary().uki), (Some(SlotId::A), old.id.uki));
        assert!(machine.lab.firmware.contains_key("BootNext"), "the network would bring the new boot image");
        assert_eq!((machine.restart(), machine.restart()), (old.id, old.id));
        machine.update(&new);
    }
}

#[test]
#[ignore = "needs fsck.fat, mcopy"]
fn files_of_other_programs_on_the_esp_stay() {
    let mut catalog = Catalog::new(512);
    let (new, third) = (catalog.add(1, 1, "6.13"), catalog.add(2, 2, "6.14"));
    let mut machine = catalog.install(512);
    machine.change_esp("mmd", &["::EFI/fwupd"]);
    machine.change_esp(
        "mcopy",
        &[concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"), "::EFI/fwupd/a-capsule.cap"],
    );
    let theirs = machine.files(&["fwupd"]);
    machine.update(&new);
    machine.update(&third);
    machine.check_esp(&third, &new);
    assert_eq!((machine.files(&["fwupd"]), theirs.len()), (theirs, 1));
}
