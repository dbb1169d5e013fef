//! Faults of removals, of nodes that return after one, and of adoptions.

use super::*;

#[test]
#[ignore = "slow"]
fn a_removed_node_that_returns_with_its_install_is_upgraded() {
    check(Shape::new(5, 1), &[Ask(Node(NodeAction::Remove, 0)), Ask(OpenWindows), Ask(UpgradeWithOption)]);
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
fn a_second_removal_of_an_adopted_node_that_was_off_gets_a_hint() {
    let remove = Ask(Node(NodeAction::Remove, 4));
    check(WITH_ADOPTED, &[Suffer(PowerOff(4)), remove, Wait(43), Suffer(EndAll), Wait(15), remove]);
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
fn an_adopted_agent_with_its_former_role_gets_a_hint() {
    check(
        WITH_ADOPTED,
        &[Ask(Node(NodeAction::Remove, 4)), Suffer(PowerOff(4)), AwaitProgress(8), Ask(SwapRoles(4, 0))],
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
