//! Faults of installs, reinstalls, removals and recoveries.

use super::*;

#[test]
#[ignore = "slow"]
fn a_removed_node_that_returns_with_its_install_is_upgraded() {
    check(Shape::new(5, 1), &[Ask(Node(NodeAction::Remove, 0)), Ask(OpenWindows), Ask(UpgradeWithOption)]);
}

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
fn a_power_cut_just_after_a_boot_keeps_its_permit() {
    check(
        Shape::new(3, 1),
        &[
            Suffer(PowerOff(2)),
            Ask(Upgrade),
            Suffer(EndAll),
            Suffer(SlowStops { seconds: 36 }),
            AwaitProgress(9),
            Ask(Node(NodeAction::CutPower, 2)),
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
fn a_removed_member_gets_a_hint_after_a_recovery() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(PowerOff(2)),
            Wait(25),
            Ask(Reinstall(2)),
            Wait(12),
            Suffer(DeadMachine(0)),
            Ask(Node(Cancel, 2)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_half_joined_server_gets_a_hint_after_a_recovery() {
    check(
        WITH_ADOPTED,
        &[
            Ask(Node(NodeAction::Reinstall, 2)),
            Wait(4),
            AwaitProgress(10),
            Suffer(DeadMachine(1)),
            Wait(2),
            Ask(Unlock),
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
fn a_cancelled_replacement_of_a_removed_node_drops_the_new_key() {
    check(
        Shape::new(3, 0),
        &[Ask(Node(NodeAction::Remove, 0)), Wait(39), Ask(NewPc(3)), Ask(Node(Cancel, 0))],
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
fn a_reboot_before_the_install_blocks_no_join() {
    check(
        NEW_CLUSTER,
        &[Ask(Node(NodeAction::Reboot, 0)), AwaitProgress(3), AwaitProgress(5), Suffer(DeadDisk(0))],
    );
}

#[test]
#[ignore = "slow"]
fn an_agent_that_is_adopted_under_another_name_gets_a_hint() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[
            Ask(Node(NodeAction::Remove, 1)),
            Wait(3),
            Suffer(PowerOff(1)),
            Wait(39),
            Ask(UpgradeWithOption),
            Wait(7),
            Ask(Rename(1)),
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
fn an_os_update_does_not_hide_that_a_reinstall_is_due() {
    check(
        Shape::new(3, 1),
        &[
            Suffer(Split(255)),
            AwaitProgress(1),
            Ask(NewPc(2)),
            Wait(22),
            Suffer(SlowStops { seconds: 4 }),
            Wait(7),
            Ask(NewPc(0)),
            AwaitProgress(5),
            Wait(3),
            Ask(UpdateOs { is_bad: true }),
            Wait(58),
            Suffer(EndAll),
            Wait(5),
            Ask(Rename(3)),
            Wait(26),
            Ask(Node(Cancel, 3)),
            Wait(31),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_stop_that_arrives_after_a_cancel_does_not_block_the_join() {
    check(
        WITH_ADOPTED,
        &[
            Wait(49),
            Ask(NewAddress(0)),
            Wait(42),
            Ask(Node(Cancel, 0)),
            AwaitProgress(7),
            Ask(Rename(0)),
            Wait(6),
            Ask(Node(Cancel, 0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_update_that_fails_while_it_yields_to_a_repair_does_not_start_over() {
    check(
        Shape::new(5, 1),
        &[
            Wait(22),
            Suffer(PowerCycle(1)),
            Wait(32),
            Ask(Node(NodeAction::Reboot, 6)),
            Wait(6),
            AwaitProgress(6),
            Ask(Reinstall(2)),
            Wait(37),
            Ask(UpdateOs { is_bad: true }),
            Wait(18),
            Ask(Node(Cancel, 2)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_second_removal_of_an_adopted_node_that_was_off_gets_a_hint() {
    let remove = Ask(Node(NodeAction::Remove, 4));
    check(WITH_ADOPTED, &[Suffer(PowerOff(4)), remove, Wait(43), Suffer(EndAll), Wait(15), remove]);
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
fn a_cluster_without_disks_and_snapshots_can_be_abandoned() {
    check(NEW_CLUSTER, &[Wait(16), AwaitProgress(5), Suffer(DeadDisk(0)), Suffer(DeadMachine(1))]);
}

#[test]
#[ignore = "slow"]
fn a_second_server_can_be_recovered_if_the_first_dies_right_after_its_promotion() {
    check(
        NEW_CLUSTER,
        &[Ask(AddModule), Wait(9), AwaitProgress(1), Wait(3), AwaitProgress(5), Suffer(DeadMachine(4))],
    );
}

#[test]
#[ignore = "slow"]
fn the_worker_install_of_a_promoted_node_is_no_third_server() {
    check(
        Shape::new(1, 2),
        &[
            Suffer(PowerOff(2)),
            Ask(Grow),
            Ask(Rename(2)),
            Wait(200),
            Suffer(Blackout { switch_s: 0, has_links: true }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_reinstalled_server_lets_the_third_one_be_reinstalled() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Grow),
            AwaitProgress(4),
            AwaitProgress(10),
            Ask(FollowHints),
            Wait(24),
            Ask(NewAddress(1)),
            Wait(3),
            AwaitProgress(2),
            Ask(Node(Cancel, 1)),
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
fn a_second_server_that_joins_after_an_unlock_is_not_stopped() {
    check(
        NEW_CLUSTER,
        &[AwaitProgress(12), Wait(23), Suffer(LossyNetwork), Wait(5), Ask(Unlock), Ask(Rename(1)), Wait(15)],
    );
}

#[test]
#[ignore = "slow"]
fn a_removed_install_that_is_approved_under_another_name_can_be_reinstalled() {
    check(
        PARTLY_JOINED,
        &[
            Suffer(EndAll),
            Ask(Node(NodeAction::Rollback, 3)),
            Wait(180),
            Ask(Node(NodeAction::Remove, 3)),
            AwaitProgress(7),
            Ask(Rename(0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_removed_during_its_rename_can_be_added_again() {
    check(
        WITH_ADOPTED,
        &[
            Suffer(SlowStops { seconds: 42 }),
            Ask(Rename(3)),
            AwaitProgress(8),
            Ask(Node(Cancel, 3)),
            Ask(Node(NodeAction::Remove, 3)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn no_hint_powers_off_a_server_that_the_quorum_needs() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(PowerOff(2)),
            Wait(29),
            Ask(NewPc(2)),
            Suffer(RestartProvisioner),
            AwaitProgress(2),
            Suffer(DeadDisk(1)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_join_that_has_waited_for_the_first_server_is_not_stuck() {
    check(
        NEW_CLUSTER,
        &[
            Suffer(PowerOff(0)),
            Wait(7),
            Suffer(EndAll),
            Wait(32),
            AwaitProgress(8),
            AwaitProgress(3),
            Suffer(PowerOff(4)),
            Wait(25),
            Wait(187),
            Ask(AddModule),
            Wait(124),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_second_upgrade_repairs_a_server_that_the_quorum_needs() {
    check(
        PARTLY_JOINED,
        &[
            Suffer(EndAll),
            Wait(34),
            Ask(Upgrade),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(22),
            Suffer(DeadDisk(2)),
            Ask(Upgrade),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_adopted_agent_with_its_former_role_gets_a_hint() {
    check(
        WITH_ADOPTED,
        &[Ask(Node(NodeAction::Remove, 4)), Suffer(PowerOff(4)), AwaitProgress(8), Ask(SwapRoles(4, 0))],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_whose_k3s_has_just_crashed_is_not_lost_anyway() {
    check(
        NEW_CLUSTER,
        &[
            Wait(180),
            Suffer(DeadMachine(1)),
            AwaitProgress(8),
            Suffer(KillK3s(2)),
            Wait(6),
            Ask(Node(NodeAction::CutPower, 2)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_cancelled_promotion_is_no_third_server() {
    check(
        Shape::new(1, 2),
        &[
            Suffer(PowerOff(1)),
            Ask(Grow),
            AwaitProgress(7),
            Ask(Reinstall(2)),
            AwaitProgress(2),
            Suffer(EndAll),
            AwaitProgress(3),
            Ask(Node(Cancel, 1)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_removed_install_does_not_block_the_machine_that_its_disk_has_moved_to() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Node(NodeAction::Remove, 2)),
            AwaitProgress(5),
            Suffer(MoveDisk(2)),
            AwaitProgress(5),
            Ask(FollowHints),
            Wait(7),
            AwaitProgress(4),
            Ask(FollowHints),
            Suffer(Blackout { switch_s: 240, has_links: false }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_that_is_starting_after_a_blackout_is_not_lost_anyway() {
    check(
        Shape::new(3, 0),
        &[
            Ask(RemoveAndErase(0)),
            AwaitProgress(5),
            AwaitProgress(4),
            Suffer(Blackout { switch_s: 0, has_links: false }),
            AwaitProgress(10),
            Wait(5),
            Ask(Node(NodeAction::CutPower, 2)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_switch_is_remembered_although_a_newer_version_was_applied() {
    check(
        NEW_CLUSTER,
        &[
            Wait(13),
            Wait(27),
            Wait(19),
            AwaitProgress(5),
            Ask(Upgrade),
            Wait(7),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(7),
            Ask(UpgradeWithOption),
            Wait(2),
            Ask(Node(Cancel, 0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_join_that_has_waited_for_the_switch_is_not_stuck() {
    check(
        PARTLY_JOINED,
        &[
            Ask(RestoreCluster),
            Wait(73),
            Ask(NewPc(2)),
            Ask(AddModule),
            AwaitProgress(3),
            AwaitProgress(3),
            AwaitProgress(5),
            Suffer(Blackout { switch_s: 600, has_links: false }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_second_removal_of_a_worker_that_has_returned_gets_a_hint() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Node(NodeAction::Remove, 1)),
            Suffer(PowerOff(1)),
            AwaitProgress(10),
            Suffer(PowerOn(4)),
            AwaitProgress(7),
            Ask(Node(NodeAction::Remove, 1)),
        ],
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
fn a_removed_worker_with_a_pending_rename_can_be_replaced() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Rename(2)),
            Ask(Node(Cancel, 2)),
            Suffer(Split(180)),
            Wait(23),
            Ask(Node(NodeAction::Remove, 2)),
            Wait(27),
            Ask(NewPc(2)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_that_dies_before_its_demotion_gets_a_hint() {
    check(Shape::new(3, 1), &[Ask(SwapRoles(3, 2)), Ask(Node(Cancel, 3)), Suffer(DeadMachine(2))]);
}

#[test]
#[ignore = "slow"]
fn an_unclaimed_order_does_not_install_an_image_that_has_failed_since() {
    check(
        WITH_ADOPTED,
        &[
            Suffer(PowerOff(2)),
            AwaitProgress(9),
            Ask(Reinstall(3)),
            Wait(3),
            Suffer(EndAll),
            Wait(1),
            Ask(UpdateOs { is_bad: true }),
            Ask(Edit { key: "registries/docker.io/username", place: 2, removes: false }),
            AwaitProgress(10),
            Suffer(PowerOff(3)),
            AwaitProgress(7),
            AwaitProgress(2),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_falls_back_to_an_image_that_has_worked() {
    check(
        WITH_ADOPTED,
        &[
            Ask(UpdateOs { is_bad: true }),
            Ask(UpdateOs { is_bad: true }),
            Wait(31),
            AwaitProgress(8),
            Ask(UpdateOs { is_bad: false }),
            Wait(38),
            Suffer(PowerOff(0)),
            Wait(37),
            Ask(DeclareNewPc(0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_repeated_adoption_does_not_make_a_silent_node_ready() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[
            Ask(NewPc(0)),
            AwaitProgress(11),
            Wait(143),
            AwaitProgress(6),
            Wait(6),
            AwaitProgress(12),
            AwaitProgress(4),
            Wait(38),
            AwaitProgress(6),
            Wait(1),
            AwaitProgress(1),
            Wait(62),
            Wait(204),
            Suffer(PowerOff(1)),
            Wait(31),
            Wait(33),
            Suffer(EndAll),
            Ask(Adopt(1)),
        ],
    );
}
