//! A power cut at every write and flush. The machine then boots one of its two systems, and can complete the update.

use super::machine::{Catalog, KERNEL, Machine, System};
use crate::support::disk::{Kept, Random};
use muster_agent::disk::marker::write_one;
use muster_protocol::marker::Marker;
use muster_protocol::system::OtherState;

/// Cuts `step` at each operation. `ready` are the systems that were ready on this machine before the step is over.
fn cut_everywhere(
    before: &Machine<'_>,
    step: impl Fn(&mut Machine<'_>) -> anyhow::Result<()>,
    ready: &[&System],
    to: &System,
) {
    let mut whole = before.copy();
    step(&mut whole).unwrap();
    let operations = whole.lab.disk.0.lock().unwrap().operations;
    assert!(operations >= 4, "{operations}");
    let mut random = Random(operations);
    for at in 0..operations {
        for kept in [Kept::Nothing, Kept::Everything, Kept::Torn(512)] {
            let mut machine = before.copy();
            machine.lab.disk.0.lock().unwrap().cut_at = Some(at);
            // An entry that cannot be removed is no error.
            let _cut = step(&mut machine);
            machine.lab.disk.power_on(kept, &mut random);
            let what = format!("cut at {at} of {operations}, {kept:?}");

            let served = machine.marker().summary().uki;
            let served = ready.iter().find(|system| system.id.uki == served).expect(&what);
            let mut by_network = machine.copy();
            by_network.lab.firmware.remove("BootCurrent");
            by_network.start(&served.uki);

            let (id, seen) = (machine.restart(), machine.seen());
            assert!(ready.iter().any(|system| system.id == id) || (id == to.id && seen.on_trial), "{what}");
            if kept == Kept::Torn(512) {
                let default = machine.marker().summary().uki;
                assert_eq!(machine.files(&["Linux"])["Linux"], default, "the start has completed it: {what}");
            }
            // Whatever the marker offers must be complete.
            if let Some((other, OtherState::Previous)) = machine.other() {
                let mut back = machine.copy();
                back.start(&ready.iter().find(|system| system.id == other).expect(&what).uki);
            }
            machine.update(to);
            assert_eq!(machine.restart(), to.id, "{what}");
            let other = machine.other().map(|(other, _)| other);
            let other = ready.iter().find(|system| Some(system.id) == other).expect(&what);
            if kept == Kept::Torn(512) && other.id.uki != to.id.uki {
                machine.check_esp(to, other);
            }
        }
    }
}

/// Writes, switches to and confirms a system, with all cuts.
fn update_with_cuts(machine: &mut Machine<'_>, ready: &[&System], to: &System) {
    if machine.other().is_none_or(|(other, _)| other != to.id) {
        cut_everywhere(machine, |machine| machine.write(to), ready, to);
        machine.write(to).unwrap();
    }
    cut_everywhere(machine, |machine| machine.switch(to), ready, to);
    machine.switch(to).unwrap();
    machine.restart();
    cut_everywhere(machine, |machine| machine.confirm(), &[ready, &[to]].concat(), to);
    machine.confirm().unwrap();
}

#[test]
#[ignore = "slow; needs fsck.fat, mcopy"]
fn the_first_update_of_a_disk_of_the_first_release_survives_every_cut() {
    let mut catalog = Catalog::of_first_release(512);
    let (old, new) = (catalog.systems[0].clone(), catalog.add(1, 1, "6.13"));
    let mut machine = catalog.install(512);
    update_with_cuts(&mut machine, &[&old], &new);
    cut_everywhere(&machine, |machine| machine.switch(&old), &[&old, &new], &old);
}

#[test]
#[ignore = "slow; needs fsck.fat, mcopy"]
fn a_later_update_and_a_rollback_survive_every_cut() {
    let mut catalog = Catalog::new(512);
    let (first, second, third) =
        (catalog.systems[0].clone(), catalog.add(1, 1, KERNEL), catalog.add(2, 2, KERNEL));
    let mut machine = catalog.install(512);
    machine.update(&second);
    update_with_cuts(&mut machine, &[&first, &second], &third);
    update_with_cuts(&mut machine, &[&second, &third], &second);
}

#[test]
#[ignore = "needs fsck.fat, mcopy"]
fn an_update_with_the_same_boot_image_survives_every_cut() {
    let mut catalog = Catalog::new(512);
    let (old, new) = (catalog.systems[0].clone(), catalog.add(1, 0, KERNEL));
    update_with_cuts(&mut catalog.install(512), &[&old], &new);
}

/// PID 1 counts boot tries and starts a trial this way, and the node service marks its slot as good.
#[test]
fn a_cut_while_one_copy_is_written_leaves_the_old_marker_or_the_new_one() {
    let catalog = Catalog::new(512);
    let mut before = catalog.install(512);
    let mut random = Random(1);
    for _each_copy in 0..2 {
        let old = before.marker();
        let changed = Marker { reinstall_pending: !old.reinstall_pending, ..old.clone() };
        for at in 0..2 {
            for kept in [Kept::Nothing, Kept::Everything].into_iter().chain([Kept::Torn(512); 8]) {
                let mut machine = before.copy();
                machine.lab.disk.0.lock().unwrap().cut_at = Some(at);
                write_one(&mut machine.lab.disk, changed.clone()).unwrap_err();
                machine.lab.disk.power_on(kept, &mut random);
                let found = machine.marker();
                assert!(found == old || found.same_content_as(&changed), "cut at {at}, {kept:?}");
            }
        }
        let new = write_one(&mut before.lab.disk, changed).unwrap();
        before.lab.disk.power_on(Kept::Nothing, &mut random);
        assert_eq!(before.marker(), new);
    }
}
