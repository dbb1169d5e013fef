//! The shortest steps to faults that random runs have found. mutants.py puts those of this file back.

mod changes;
mod restores;
mod settings;

use super::random::{PARTLY_JOINED, install, play};
use crate::site::faults::Fault::*;
use crate::site::owner::edits::Harm;
use crate::site::owner::requests::Request::*;
use crate::site::steps::Step::{self, *};
use crate::site::{Shape, Site};
use muster::api::node::NodeAction::{self, Cancel};

const NEW_CLUSTER: Shape = Shape { voters: 0, ..Shape::new(3, 1) };
const WITH_ADOPTED: Shape = Shape { adopted: 1, ..Shape::new(3, 1) };
const NEW_SINGLE: Shape = Shape { voters: 0, ..Shape::new(1, 0) };

#[track_caller]
fn check(shape: Shape, steps: &[Step]) {
    let site = play(&install(shape), steps);
    assert!(site.witness.violation.is_none(), "{}", site.describe());
}

#[test]
fn a_server_whose_join_never_starts_can_be_reinstalled() {
    check(
        Shape::new(3, 0),
        &[Ask(UpdateOs { is_bad: true }), Ask(Node(Cancel, 0)), Ask(Reinstall(0)), Wait(90)],
    );
}

#[test]
fn a_first_server_that_never_becomes_ready_can_be_rebooted() {
    check(NEW_SINGLE, &[Ask(AddFatal(Harm::StopsKubelet)), Wait(60)]);
}

#[test]
fn an_old_k3s_never_gets_the_options_of_the_next() {
    check(NEW_SINGLE, &[Wait(5), Ask(UpgradeWithOption)]);
}

#[test]
fn a_machine_that_dies_during_its_reinstall_gets_a_hint() {
    check(Shape::new(1, 1), &[Ask(Reinstall(1)), Suffer(DeadMachine(1))]);
}

#[test]
fn a_disk_that_moves_during_an_upgrade_gets_a_hint() {
    check(Shape::new(1, 0), &[Ask(Upgrade), Wait(4), Suffer(MoveDisk(0))]);
}

#[test]
fn a_machine_can_be_renamed_before_its_install() {
    check(NEW_SINGLE, &[Ask(Rename(0))]);
}

#[test]
fn a_dead_machine_can_be_replaced_before_there_is_a_cluster() {
    check(NEW_SINGLE, &[Wait(5), Suffer(DeadMachine(0))]);
}

#[test]
fn an_install_that_is_newer_than_the_backup_can_be_replaced() {
    check(
        Shape::new(1, 1),
        &[Ask(Reinstall(1)), Wait(90), Ask(RestoreProvisioner), Wait(10), Ask(Reinstall(1))],
    );
}

#[test]
fn a_single_server_finishes_its_update_while_the_cluster_grows() {
    check(Shape::new(1, 2), &[Ask(Grow), Wait(20), Ask(UpdateOs { is_bad: false })]);
}

#[test]
fn an_install_does_not_get_the_value_that_a_repair_removes() {
    let failure = [Suffer(HangKubelet(0)), Wait(40), Ask(AddFatal(Harm::StopsKubelet)), Wait(240)];
    check(Shape::new(1, 2), &[&failure[..], &[Ask(Reinstall(2)), Wait(10), Ask(DeleteFatalValues)]].concat());
}

#[test]
fn a_reinstall_without_a_usable_image_does_not_reboot_in_a_loop() {
    let mut site = Site::install(Shape::new(1, 1));
    site.take(Ask(UpdateOs { is_bad: false }));
    site.must_reach("the worker's switch", |site| site.witness.stopped.contains(&1));
    site.request(Reinstall(1)).unwrap();
    site.recover();
    assert!(site.witness.violation.is_none(), "{}", site.describe());
}

#[test]
fn an_abandoned_init_does_not_return_to_the_lost_disk() {
    let mut site = Site::install(NEW_SINGLE);
    assert!(site.run_until(60, |site| site.service.record().change.is_some()));
    site.inject(DeadDisk(0));
    site.recover();
    assert!(site.witness.violation.is_none(), "{}", site.describe());
}

#[test]
fn a_switch_that_forwards_late_does_not_revert_a_correct_gateway() {
    let edit = Edit { key: "network/gateway", place: 0, removes: false };
    check(Shape::new(3, 0), &[Ask(edit), Wait(10), Suffer(Blackout { switch_s: 240, has_links: true })]);
}
