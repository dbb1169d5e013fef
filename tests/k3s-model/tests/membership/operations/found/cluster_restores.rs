//! Faults around `muster cluster restore`, most of them with a provisioner from a backup.

use super::*;

#[test]
#[ignore = "slow"]
fn a_server_keeps_the_role_that_it_got_after_the_backup() {
    check(Shape::new(1, 2), &[Ask(Grow), Wait(196), Ask(RestoreCluster), Wait(20), Ask(PutStoreBack)]);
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
fn a_lost_server_with_a_new_address_gets_a_hint() {
    check(
        Shape::new(1, 2),
        &[Ask(Grow), AwaitProgress(8), Ask(Node(Cancel, 1)), Ask(NewAddress(1)), Ask(RestoreCluster)],
    );
}

#[test]
#[ignore = "slow"]
fn a_backup_of_a_restore_recognises_a_later_one() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddArgument),
            Wait(54),
            Wait(35),
            Ask(RestoreCluster),
            Wait(7),
            Ask(SaveBackup),
            Ask(RestoreCluster),
            AwaitProgress(4),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_waits_for_its_k3s() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(WrongClock { at: 2, offset_s: 2592000 }),
            Ask(RestoreCluster),
            Ask(UpgradeWithOption),
            AwaitProgress(1),
            Suffer(ProvisionerLosesClock),
            Ask(RestoreCluster),
            Wait(122),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn the_member_list_of_an_old_server_permits_no_stop() {
    check(
        PARTLY_JOINED,
        &[
            Ask(RestoreCluster),
            Wait(73),
            Ask(NewPc(2)),
            Wait(150),
            Ask(AddModule),
            Suffer(Blackout { switch_s: 600, has_links: false }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_from_the_backup_does_not_run_beside_its_repetition() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddArgument),
            Wait(89),
            Ask(RestoreCluster),
            Wait(7),
            Ask(SaveBackup),
            Ask(RestoreCluster),
            AwaitProgress(4),
            Ask(PutStoreBack),
            Wait(6),
            Suffer(Blackout { switch_s: 600, has_links: true }),
            Ask(FollowHints),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_that_began_after_the_backup_continues() {
    check(
        WITH_ADOPTED,
        &[
            Ask(AddFatal(Harm::StopsK3s)),
            Ask(RestoreCluster),
            Ask(SaveBackup),
            Suffer(Blackout { switch_s: 240, has_links: true }),
            Wait(120),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_abandoned_restore_starts_over_if_its_server_goes_on() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[Ask(Upgrade), Wait(19), Ask(RestoreCluster), Wait(18), Ask(Abandon(0))],
    );
}
