//! Faults while a cluster forms, grows or recovers its quorum.

use super::*;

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
fn a_reboot_before_the_install_blocks_no_join() {
    check(
        NEW_CLUSTER,
        &[Ask(Node(NodeAction::Reboot, 0)), AwaitProgress(3), AwaitProgress(5), Suffer(DeadDisk(0))],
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
fn a_second_server_that_joins_after_an_unlock_is_not_stopped() {
    check(
        NEW_CLUSTER,
        &[AwaitProgress(12), Wait(23), Suffer(LossyNetwork), Wait(5), Ask(Unlock), Ask(Rename(1)), Wait(15)],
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
