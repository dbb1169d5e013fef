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
