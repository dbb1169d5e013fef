//! Faults of a store whose file was put back by hand.

use super::*;

#[test]
#[ignore = "slow"]
fn an_old_copy_is_recognised_after_it_has_used_the_same_numbers() {
    check(
        NEW_CLUSTER,
        &[
            Wait(34),
            AwaitProgress(5),
            Wait(11),
            Ask(SaveBackup),
            AwaitProgress(13),
            Ask(Node(NodeAction::Remove, 2)),
            AwaitProgress(11),
            Ask(PutStoreBack),
            Ask(Destroy),
            Ask(CancelDestroy),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_worker_gets_no_manifest_under_a_number_that_it_has() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[
            Ask(AddArgument),
            Wait(19),
            Ask(PutStoreBack),
            Ask(AddArgument),
            Suffer(PowerOff(0)),
            AwaitProgress(8),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_that_the_servers_ignore_ends() {
    check(
        PARTLY_JOINED,
        &[
            Suffer(EndAll),
            AwaitProgress(10),
            AwaitProgress(6),
            AwaitProgress(8),
            Ask(PutStoreBack),
            Ask(RestoreCluster),
        ],
    );
}
