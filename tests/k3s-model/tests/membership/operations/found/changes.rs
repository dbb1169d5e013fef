//! Faults of installs and reinstalls, and of the new names and roles that they bring.

use super::*;

#[test]
#[ignore = "slow"]
fn a_role_cannot_change_in_the_middle_of_an_install() {
    check(NEW_CLUSTER, &[AwaitProgress(9), Ask(SwapRoles(2, 3))]);
}

#[test]
#[ignore = "slow"]
fn a_name_cannot_change_in_the_middle_of_an_install() {
    check(
        NEW_CLUSTER,
        &[
            Wait(7),
            Ask(Rename(4)),
            AwaitProgress(8),
            AwaitProgress(6),
            Suffer(Blackout { switch_s: 240, has_links: true }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_order_follows_a_new_class() {
    check(NEW_CLUSTER, &[Ask(Edit { key: "machine/*/class", place: 1, removes: false })]);
}

#[test]
#[ignore = "slow"]
fn a_repeated_reinstall_deletes_the_node_of_the_new_install() {
    check(
        WITH_ADOPTED,
        &[
            Ask(Node(NodeAction::Reboot, 3)),
            AwaitProgress(2),
            Ask(Node(NodeAction::CutPower, 3)),
            Wait(182),
            Ask(Reinstall(3)),
            Wait(46),
            Ask(Reinstall(3)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_promotion_during_a_reinstall_installs_only_once() {
    check(
        Shape::new(1, 2),
        &[
            Wait(113),
            Ask(Node(NodeAction::Reinstall, 1)),
            Wait(26),
            Ask(Grow),
            Wait(3),
            Ask(Node(NodeAction::Reboot, 0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_retired_server_does_not_block_the_replacement_of_its_successor() {
    check(
        Shape::new(3, 1),
        &[
            Suffer(PowerOff(0)),
            Wait(15),
            Ask(Rename(0)),
            Ask(NewPc(0)),
            Wait(5),
            Suffer(DeadMachine(4)),
            Suffer(Blackout { switch_s: 600, has_links: false }),
            Ask(Node(Cancel, 4)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_cancelled_rename_gives_the_old_machine_its_entry_back() {
    check(
        Shape::new(3, 1),
        &[
            Suffer(PowerOff(0)),
            Wait(6),
            AwaitProgress(4),
            Ask(Rename(4)),
            Ask(NewPc(0)),
            Wait(7),
            Ask(Node(Cancel, 4)),
            Wait(198),
            AwaitProgress(7),
            Ask(Node(NodeAction::Remove, 0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_replacement_that_is_off_gets_its_mac_declared() {
    check(
        Shape::new(3, 0),
        &[
            Ask(DeclareNewPc(0)),
            Suffer(PowerOff(3)),
            Ask(Node(NodeAction::Remove, 3)),
            AwaitProgress(10),
            Wait(38),
            Ask(NewPc(0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_entry_cannot_be_deleted_during_its_change() {
    check(Shape::new(5, 1), &[Ask(AddWorker { has_data: false }), Ask(NewPc(6)), Ask(DeleteLastEntry)]);
}

#[test]
#[ignore = "slow"]
fn a_dead_server_is_demoted_before_its_successor_joins() {
    check(NEW_CLUSTER, &[Wait(27), AwaitProgress(6), Ask(SwapRoles(1, 3)), Wait(17), Suffer(DeadMachine(1))]);
}

#[test]
#[ignore = "slow"]
fn a_worker_that_joined_unseen_loses_its_node_before_its_next_install() {
    check(
        NEW_CLUSTER,
        &[
            Wait(174),
            Ask(Rename(3)),
            Wait(40),
            Ask(SaveBackup),
            Wait(15),
            Ask(PutStoreBack),
            Ask(Edit { key: "machine/*/name", place: 3, removes: false }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_approval_does_not_hide_that_a_node_runs() {
    check(Shape::new(5, 1), &[Ask(Approve(5)), Ask(NewPc(5))]);
}

#[test]
#[ignore = "slow"]
fn a_machine_that_stays_off_after_a_cluster_stop_gets_a_hint() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[Ask(StopCluster), Suffer(DeadMachine(1)), Ask(Node(NodeAction::Reboot, 2))],
    );
}

#[test]
#[ignore = "slow"]
fn a_third_server_gets_the_agent_that_its_rename_needs() {
    check(
        Shape::new(1, 2),
        &[Ask(Rename(2)), Ask(Node(Cancel, 2)), Ask(Node(NodeAction::Rollback, 2)), Ask(Grow)],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_that_dies_before_its_demotion_gets_a_hint() {
    check(Shape::new(3, 1), &[Ask(SwapRoles(3, 2)), Ask(Node(Cancel, 3)), Suffer(DeadMachine(2))]);
}
