//! Faults of k3s upgrades and OS updates, and of the images that installs get after one has failed.

use super::*;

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
fn a_cancelled_upgrade_does_not_bring_back_a_proxy_that_failed_outside_a_trial() {
    check(
        NEW_CLUSTER,
        &[
            Wait(35),
            Ask(Upgrade),
            Wait(7),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(4),
            Ask(AddFatal(Harm::BreaksProxy)),
            AwaitProgress(14),
            AwaitProgress(5),
            Ask(Upgrade),
            AwaitProgress(2),
            AwaitProgress(6),
            Ask(UpgradeWithOption),
            Wait(2),
            Ask(Node(Cancel, 4)),
            Wait(23),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_worker_whose_clone_got_its_upgrade_is_upgraded_too() {
    check(WITH_ADOPTED, &[Ask(Upgrade), Suffer(PowerOff(3)), Suffer(CloneWorker(3)), Wait(138)]);
}
