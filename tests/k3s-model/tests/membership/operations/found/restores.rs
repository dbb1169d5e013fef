//! Faults after the provisioner has gone back to an older backup.

use super::*;

#[test]
#[ignore = "slow"]
fn a_node_keeps_the_name_that_it_got_after_the_backup() {
    check(Shape::new(3, 1), &[Ask(Rename(0)), Wait(193), Ask(RestoreProvisioner), Wait(22)]);
}

#[test]
#[ignore = "slow"]
fn a_server_keeps_the_role_that_it_got_after_the_backup() {
    check(Shape::new(1, 2), &[Ask(Grow), Wait(196), Ask(RestoreCluster), Wait(20), Ask(PutStoreBack)]);
}

#[test]
#[ignore = "slow"]
fn a_later_replacement_is_admitted_without_an_install() {
    check(
        Shape::new(1, 2),
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(16),
            Ask(NewPc(1)),
            AwaitProgress(10),
            Wait(7),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_adoption_is_admitted_and_upgraded() {
    check(
        WITH_ADOPTED,
        &[
            Ask(Upgrade),
            Wait(12),
            Ask(Node(NodeAction::Remove, 4)),
            AwaitProgress(4),
            Wait(24),
            Ask(Adopt(4)),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_install_can_be_removed_and_added_again() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Reinstall(1)),
            AwaitProgress(5),
            AwaitProgress(5),
            Ask(RestoreProvisioner),
            Wait(56),
            Ask(Node(NodeAction::Remove, 1)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_failure_that_the_store_does_not_know_can_be_retried() {
    check(
        WITH_ADOPTED,
        &[
            Ask(AddArgument),
            Wait(235),
            Suffer(PowerOff(0)),
            AwaitProgress(8),
            Ask(Upgrade),
            Wait(21),
            Suffer(CutFromPeers(1)),
            Wait(12),
            Ask(RestoreProvisioner),
            Wait(1),
            AwaitProgress(10),
            AwaitProgress(10),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_worker_gets_no_number_that_it_has_seen() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[Ask(AddArgument), Wait(19), Ask(PutStoreBack), Ask(AddArgument)],
    );
}

#[test]
#[ignore = "slow"]
fn a_forgotten_move_of_a_disk_gets_its_hint_again() {
    check(
        WITH_ADOPTED,
        &[Suffer(MoveDisk(3)), Wait(18), Ask(Upgrade), Ask(FollowHints), Wait(5), Ask(RestoreProvisioner)],
    );
}

#[test]
#[ignore = "slow"]
fn a_restored_provisioner_repairs_the_options_of_a_later_upgrade() {
    check(WITH_ADOPTED, &[Ask(Upgrade), Ask(AddFatal(Harm::StopsK3s)), Wait(31), Ask(RestoreProvisioner)]);
}

#[test]
#[ignore = "slow"]
fn a_store_that_only_a_worker_knows_to_be_old_can_be_thawed() {
    check(
        Shape::new(1, 2),
        &[
            Ask(AddFatal(Harm::StopsKubelet)),
            Suffer(DeadDisk(0)),
            Suffer(CutFromProvisioner(1)),
            AwaitProgress(8),
            Ask(RestoreProvisioner),
            AwaitProgress(2),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_address_from_a_restore_after_the_backup_can_be_declared() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[
            Ask(RestoreCluster),
            Ask(NewAddress(0)),
            Wait(18),
            Suffer(Blackout { switch_s: 0, has_links: false }),
            Wait(18),
            Ask(RestoreProvisioner),
            Ask(Edit { key: "machine/*/modules", place: 0, removes: false }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_cluster_that_was_restored_and_has_grown_since_the_backup_can_be_confirmed() {
    check(
        Shape::new(3, 0),
        &[
            Ask(RestoreCluster),
            Wait(17),
            AwaitProgress(6),
            Ask(DeclareNewPc(0)),
            Wait(26),
            AwaitProgress(5),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_that_has_ended_since_the_backup_is_recognised() {
    check(
        PARTLY_JOINED,
        &[
            Ask(RestoreCluster),
            AwaitProgress(6),
            Wait(5),
            Ask(SaveBackup),
            AwaitProgress(10),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_does_not_resume_a_reinstall_that_was_cancelled_after_the_backup() {
    check(
        Shape::new(1, 1),
        &[Ask(Reinstall(1)), Ask(SaveBackup), Ask(Node(Cancel, 1)), Wait(60), Ask(RestoreProvisioner)],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_spares_such_a_node_even_if_it_is_not_ready() {
    let cancelled = [Ask(Reinstall(1)), Ask(SaveBackup), Ask(Node(Cancel, 1))];
    check(
        Shape::new(1, 1),
        &[&cancelled[..], &[Suffer(HangKubelet(1)), Wait(60), Ask(RestoreProvisioner)]].concat(),
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_spares_such_a_node_if_it_boots_first() {
    let cancelled =
        [Suffer(PowerOff(1)), Ask(Reinstall(1)), Wait(120), Ask(SaveBackup), Ask(Node(Cancel, 1))];
    check(Shape::new(1, 1), &[&cancelled[..], &[Ask(RestoreProvisioner)]].concat());
}
