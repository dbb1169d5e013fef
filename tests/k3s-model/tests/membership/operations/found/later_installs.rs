//! Faults of a restored provisioner whose backup lacks an install or a new identity.

use super::*;

#[test]
#[ignore = "slow"]
fn a_later_install_can_replace_its_reinstalled_predecessor() {
    check(PARTLY_JOINED, &[Ask(NewPc(2)), Wait(177), Ask(RestoreProvisioner), Wait(134), Ask(Reinstall(2))]);
}

#[test]
#[ignore = "slow"]
fn an_undeclared_machine_does_not_speak_for_its_former_name() {
    check(
        Shape::new(1, 2),
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(16),
            Ask(NewPc(1)),
            AwaitProgress(20),
            Wait(7),
            Ask(RestoreProvisioner),
            Ask(Node(NodeAction::Remove, 1)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_keeps_its_later_address_after_the_cluster_is_confirmed() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[
            Ask(RestoreCluster),
            Ask(NewAddress(0)),
            Wait(18),
            Suffer(Blackout { switch_s: 0, has_links: false }),
            Wait(18),
            Ask(RestoreProvisioner),
            Wait(6),
            Ask(FollowHints),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_member_of_etcd_stays_a_server_although_the_backup_lacks_its_install() {
    check(
        NEW_CLUSTER,
        &[Ask(SaveBackup), Wait(207), Ask(SwapRoles(0, 3)), Wait(34), Ask(RestoreProvisioner)],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_install_with_a_hung_kubelet_can_be_approved() {
    check(
        Shape::new(3, 1),
        &[
            Ask(RestoreCluster),
            Wait(24),
            Wait(7),
            Ask(NewPc(4)),
            AwaitProgress(14),
            Suffer(HangKubelet(4)),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_keeps_a_name_from_between_the_backup_and_the_newest_file() {
    check(
        Shape::new(3, 1),
        &[
            Ask(Rename(0)),
            Wait(112),
            Ask(SwapRoles(4, 3)),
            Wait(20),
            Ask(Rename(0)),
            AwaitProgress(8),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_member_of_etcd_stays_a_server_although_the_backup_lacks_its_order() {
    check(
        NEW_CLUSTER,
        &[
            Ask(SaveBackup),
            Ask(RestoreProvisioner),
            Wait(207),
            Ask(SwapRoles(0, 3)),
            Wait(34),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_rollback_does_not_take_a_later_address_from_a_server() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[
            Ask(RestoreCluster),
            Ask(NewAddress(0)),
            Wait(18),
            Suffer(Blackout { switch_s: 0, has_links: false }),
            AwaitProgress(6),
            Wait(14),
            Ask(RestoreProvisioner),
            Wait(6),
            Ask(Node(NodeAction::Rollback, 0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_approved_machine_stays_on_before_its_mac_is_declared() {
    check(
        PARTLY_JOINED,
        &[
            Ask(DeclareNewPc(2)),
            Wait(250),
            Ask(Rename(1)),
            Ask(RestoreProvisioner),
            Ask(UpdateOs { is_bad: true }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_reinstall_from_the_backup_does_not_remove_its_own_install() {
    check(
        PARTLY_JOINED,
        &[
            Wait(1),
            Ask(NewPc(2)),
            AwaitProgress(5),
            Ask(SaveBackup),
            Suffer(MovePorts),
            Wait(24),
            AwaitProgress(9),
            Suffer(PowerOff(0)),
            AwaitProgress(7),
            Ask(RestoreProvisioner),
            Wait(2),
            AwaitProgress(1),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_rename_from_the_backup_does_not_erase_its_own_install() {
    check(
        WITH_ADOPTED,
        &[Ask(Rename(0)), Ask(SaveBackup), Wait(79), Suffer(PowerOff(0)), Ask(RestoreProvisioner), Wait(33)],
    );
}

#[test]
#[ignore = "slow"]
fn an_unfinished_later_install_gets_no_order_from_the_backup() {
    check(
        NEW_CLUSTER,
        &[
            Wait(2),
            Ask(SaveBackup),
            Wait(303),
            Ask(SwapRoles(0, 3)),
            Wait(34),
            Suffer(PowerOff(3)),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn the_k3s_of_an_install_that_the_backup_lacks_is_not_guessed() {
    check(
        NEW_CLUSTER,
        &[
            Ask(SaveBackup),
            Wait(156),
            Ask(Upgrade),
            Ask(RestoreProvisioner),
            Suffer(PowerCycle(0)),
            AwaitProgress(10),
            Ask(AddArgument),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_replacement_that_has_joined_is_approved_after_its_reinstall_was_unlocked() {
    check(
        PARTLY_JOINED,
        &[
            Ask(NewPc(2)),
            AwaitProgress(5),
            Ask(SaveBackup),
            AwaitProgress(8),
            Ask(RestoreProvisioner),
            Ask(Unlock),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_rename_does_not_count_an_install_that_ended_after_the_backup_as_removed() {
    check(
        NEW_CLUSTER,
        &[Ask(SaveBackup), Wait(19), AwaitProgress(6), Ask(Rename(3)), Ask(RestoreProvisioner)],
    );
}

#[test]
#[ignore = "slow"]
fn a_reinstall_from_the_backup_passes_its_lock_to_the_join() {
    check(
        WITH_ADOPTED,
        &[
            Ask(Reinstall(1)),
            Wait(2),
            Wait(14),
            Wait(13),
            Ask(SaveBackup),
            AwaitProgress(3),
            Wait(27),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_that_the_backup_lacks_gets_no_failed_value() {
    check(
        NEW_CLUSTER,
        &[
            Suffer(PowerOff(0)),
            AwaitProgress(9),
            Wait(5),
            Ask(AddFatal(Harm::CutsNetwork)),
            AwaitProgress(12),
            AwaitProgress(3),
            AwaitProgress(2),
            Wait(19),
            Ask(SaveBackup),
            Suffer(EndAll),
            AwaitProgress(5),
            AwaitProgress(2),
            Ask(RestoreProvisioner),
            Wait(162),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_reinstall_whose_claim_the_backup_lacks_gets_its_upgrade() {
    check(
        Shape::new(3, 0),
        &[
            Ask(UpgradeWithOption),
            Ask(AddFatal(Harm::StopsKubelet)),
            AwaitProgress(8),
            Ask(Node(NodeAction::Reinstall, 0)),
            AwaitProgress(10),
            Ask(SaveBackup),
            AwaitProgress(14),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_install_whose_node_another_machine_has_taken_is_reinstalled() {
    check(
        WITH_ADOPTED,
        &[
            Suffer(PowerOff(3)),
            Wait(28),
            Ask(DeclareNewPc(3)),
            AwaitProgress(9),
            Ask(RestoreProvisioner),
            Ask(Reinstall(3)),
            Wait(3),
            Ask(RemoveAndErase(0)),
            Wait(33),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_second_server_that_is_already_joining_gets_the_lock_after_a_restore() {
    check(
        PARTLY_JOINED,
        &[
            Ask(UpdateOs { is_bad: true }),
            Ask(Edit { key: "machine/*/name", place: 1, removes: false }),
            Wait(42),
            Ask(SaveBackup),
            Suffer(Blackout { switch_s: 240, has_links: true }),
            Wait(206),
            Suffer(PowerOff(0)),
            AwaitProgress(4),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_renamed_worker_whose_k3s_is_stopped_does_not_leave_its_node_behind() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Grow),
            Ask(RestoreProvisioner),
            Wait(38),
            Ask(Rename(1)),
            AwaitProgress(9),
            Ask(Rename(1)),
            AwaitProgress(3),
            Ask(RestoreProvisioner),
        ],
    );
}
