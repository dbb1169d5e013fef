//! The shortest steps to faults that random runs have found. mutants.py puts those of this file back.

mod changes;
mod cluster_restores;
mod dead_ends;
mod joins;
mod later_installs;
mod old_copies;
mod quorum;
mod removals;
mod restores;
mod settings;
mod updates;

use super::random::{PARTLY_JOINED, check_variations, install, play_on};
use crate::site::faults::Fault::*;
use crate::site::owner::edits::Harm;
use crate::site::owner::requests::Request::*;
use crate::site::steps::Step::{self, *};
use crate::site::{Shape, Site};
use muster::api::node::NodeAction::{self, Cancel};
use std::sync::{Mutex, PoisonError};

const NEW_CLUSTER: Shape = Shape { voters: 0, ..Shape::new(3, 1) };
const WITH_ADOPTED: Shape = Shape { adopted: 1, ..Shape::new(3, 1) };
const NEW_SINGLE: Shape = Shape { voters: 0, ..Shape::new(1, 0) };

#[track_caller]
fn check(shape: Shape, steps: &[Step]) {
    let site = play_on(fork_installed(shape), steps);
    assert!(site.witness.violation.is_none(), "{}", site.describe());
    check_variations(shape, steps);
}

/// All tests of one process start from copies of the same clusters.
fn fork_installed(shape: Shape) -> Site {
    static CLUSTERS: Mutex<Vec<(Shape, Site)>> = Mutex::new(Vec::new());
    let mut clusters = CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner);
    let at = clusters.iter().position(|(installed, _)| *installed == shape).unwrap_or(clusters.len());
    if at == clusters.len() {
        clusters.push((shape, install(shape)));
    }
    clusters[at].1.fork()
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

#[test]
fn a_server_does_not_renew_its_certificates_while_another_one_is_about_to_stop() {
    let mut site = Site::install(Shape::new(3, 0));
    site.inject(SlowStops { seconds: 200 });
    site.request(Node(NodeAction::Reboot, 2)).unwrap();
    site.run_for(5);
    site.skip_days(270);
    assert!(site.witness.violation.is_none(), "{}", site.describe());
}

#[test]
fn a_cancelled_teardown_gives_both_replaced_workers_their_machines_back() {
    let mut site = Site::install(Shape::new(1, 2));
    (0..3).for_each(|at| site.switch_off(at));
    site.run_for(20);
    [NewPc(1), NewPc(2), Destroy, CancelDestroy].into_iter().for_each(|it| site.request(it).unwrap());
    assert_eq!([site.holder(1), site.holder(2)], [1, 2]);
}

#[test]
fn a_worker_keeps_its_key_while_the_provisioner_has_yet_to_hear_it() {
    let mut site = Site::install(Shape::new(1, 1));
    [CutFromProvisioner(1), RestartProvisioner].into_iter().for_each(|fault| site.inject(fault));
    assert!(site.request(NewPc(1)).unwrap_err().contains("still running"));
}

#[test]
fn a_cancel_ends_an_os_update_before_the_erase_of_a_former_machine() {
    let mut site = Site::install(Shape::new(1, 1));
    [Suffer(PowerOff(1)), Wait(20), Ask(NewPc(1)), Wait(150), Suffer(PowerOn(1)), Wait(20)]
        .into_iter()
        .for_each(|step| site.take(step));
    [EraseRetired, UpdateOs { is_bad: false }, Node(Cancel, 1)]
        .into_iter()
        .for_each(|it| site.request(it).unwrap());
    assert!(site.service.record().rollout.queue.is_empty());
}
