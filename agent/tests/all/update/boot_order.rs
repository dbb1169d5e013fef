//! The entry of a trial is in the boot order, and never becomes the default boot.

use super::firmware::{Quirks, stored};
use super::machine::{Catalog, Machine, System};
use crate::support::disk::{Kept, Random};
use muster_agent::efi::bootentry::remove_trial;
use muster_protocol::system::OtherState::Failed;

/// The order after the install is 2 (Muster), 1, 0. The trial gets the next number.
const TRIAL: &str = "Boot0003";
const INSTALLED: [u8; 6] = [2, 0, 1, 0, 0, 0];

/// Runs `test` on a machine that has the old system and the new one, which is written but not armed.
fn with_update(test: impl FnOnce(Machine<'_>, &System, &System)) {
    let mut catalog = Catalog::new(512);
    let (old, new) = (catalog.systems[0].clone(), catalog.add(1, 1, "6.13"));
    let mut machine = catalog.install(512);
    machine.write(&new).unwrap();
    test(machine, &old, &new);
}

fn has_no_trace_of_a_trial(machine: &Machine<'_>) -> bool {
    let variables = &machine.lab.firmware;
    !variables.contains_key(TRIAL) && !variables.contains_key("BootNext") && variables["BootOrder"].len() == 6
}

#[test]
fn the_entry_is_last_in_the_order_until_its_boot_begins() {
    with_update(|mut machine, _, new| {
        let before = stored(&machine.lab.firmware);
        for _twice in 0..2 {
            machine.switch(new).unwrap();
            assert_eq!(machine.lab.firmware["BootOrder"], [&INSTALLED[..], &[3, 0]].concat());
        }
        assert_eq!(machine.restart(), new.id);
        assert_eq!(stored(&machine.lab.firmware), before);
    });
}

#[test]
fn a_kernel_that_panics_starts_once_even_if_the_firmware_reorders_or_falls_through() {
    let none = Quirks::default();
    for quirks in [Quirks { promotes_last: true, ..none }, Quirks { falls_through: true, ..none }] {
        with_update(|mut machine, old, new| {
            machine.switch(new).unwrap();
            machine.quirks = quirks;
            assert!(machine.firmware() == new.uki);
            let mut careless = machine.copy();
            careless.quirks = Quirks { ignores_category: true, falls_through: true, ..none };
            assert!(careless.firmware() == new.uki, "only its category keeps the entry from starting again");
            assert_eq!((machine.restart(), machine.other()), (old.id, Some((new.id, Failed))), "{quirks:?}");
            assert!(has_no_trace_of_a_trial(&machine));
        });
    }
}

#[test]
fn after_a_cut_between_any_two_writes_the_trial_starts_at_most_once_and_leaves_nothing() {
    let worst =
        Quirks { promotes_last: true, falls_through: true, ignores_category: true, ..Quirks::default() };
    with_update(|before, old, new| {
        let arm_and_remove = |machine: &mut Machine<'_>| -> anyhow::Result<()> {
            machine.switch(new)?;
            Ok(remove_trial(&mut machine.lab)?)
        };
        let mut whole = before.copy();
        arm_and_remove(&mut whole).unwrap();
        let operations = whole.lab.disk.0.lock().unwrap().operations;
        for (at, quirks) in (0..operations).flat_map(|at| [(at, Quirks::default()), (at, worst)]) {
            let mut machine = before.copy();
            machine.quirks = quirks;
            machine.lab.disk.0.lock().unwrap().cut_at = Some(at);
            let _cut = arm_and_remove(&mut machine);
            machine.lab.disk.power_on(Kept::Nothing, &mut Random(at));
            let what = format!("cut at {at} of {operations}, {quirks:?}");
            assert!(machine.restart() == old.id || machine.seen().on_trial, "{what}");
            assert!(has_no_trace_of_a_trial(&machine), "{what}: {:?}", machine.lab.firmware);
            assert_eq!(machine.restart(), old.id, "{what}");
        }
    });
}

/// Released agents keep the entry out of the order, and leave its number there when they remove it.
#[test]
fn what_a_released_agent_leaves_in_the_firmware_does_no_harm() {
    with_update(|mut machine, old, new| {
        let before = stored(&machine.lab.firmware);
        machine.switch(new).unwrap();
        machine.lab.firmware.insert("BootOrder".into(), INSTALLED.into());
        machine.lab.firmware.get_mut(TRIAL).unwrap()[1] = 0;
        machine.quirks.keeps_unlisted = true;
        machine.restart();
        machine.confirm().unwrap();
        assert_eq!((machine.restart(), stored(&machine.lab.firmware)), (new.id, before));

        machine.quirks = Quirks::default();
        machine.lab.firmware.get_mut("BootOrder").unwrap().extend([3, 0]);
        for to in [old, new] {
            machine.update(to);
            assert_eq!(machine.restart(), to.id);
        }
    });
}
