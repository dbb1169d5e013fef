//! Faults of a store whose file was put back by hand.

use super::*;
use muster_protocol::condition::ConditionCode;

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

#[test]
#[ignore = "slow"]
fn a_copy_from_before_the_init_is_recognised() {
    check(
        NEW_CLUSTER,
        &[
            Wait(4),
            AwaitProgress(5),
            Ask(SaveBackup),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(13),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_copy_from_the_first_installs_spreads_no_failed_value() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(4),
            Ask(SaveBackup),
            AwaitProgress(4),
            AwaitProgress(3),
            Wait(2),
            AwaitProgress(1),
            Wait(2),
            Wait(18),
            Ask(PutStoreBack),
            AwaitProgress(8),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_in_an_old_copy_waits_for_a_server_that_restarts() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddArgument),
            Wait(89),
            Ask(RestoreCluster),
            Wait(7),
            Ask(SaveBackup),
            Ask(RestoreCluster),
            Suffer(EndAll),
            AwaitProgress(4),
            Ask(PutStoreBack),
            Ask(FollowHints),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_thaw_gives_an_init_a_fence_that_its_server_accepts() {
    check(
        NEW_CLUSTER,
        &[
            AwaitProgress(7),
            Wait(10),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(4),
            Ask(SaveBackup),
            Ask(RestoreProvisioner),
            AwaitProgress(5),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_entry_whose_new_machine_has_died_returns_to_the_old_one() {
    check(
        Shape::new(3, 0),
        &[Ask(Reinstall(1)), AwaitProgress(9), Ask(NewPc(1)), Ask(PutStoreBack), Suffer(DeadMachine(3))],
    );
}

#[test]
#[ignore = "slow"]
fn an_old_copy_is_noticed_after_a_restart_that_follows_the_report_of_a_worker() {
    let mut site = Site::install(Shape::new(1, 1));
    let steps = [
        Ask(AddArgument),
        Wait(300),
        Suffer(CutFromProvisioner(0)),
        Ask(PutStoreBack),
        Wait(10),
        Suffer(RestartProvisioner),
        Suffer(EndAll),
        Wait(10),
    ];
    steps.into_iter().for_each(|step| site.take(step));
    assert!(
        site.service.status().unwrap().cluster.conditions.has(ConditionCode::Frozen),
        "{}",
        site.describe()
    );
}

#[test]
#[ignore = "slow"]
fn an_earlier_cluster_counts_if_nothing_is_left_of_a_later_restore() {
    check(
        Shape::new(3, 0),
        &[
            Ask(RestoreCluster),
            Wait(56),
            Ask(RestoreCluster),
            Wait(106),
            Ask(RestoreCluster),
            Wait(29),
            Suffer(DeadDisk(0)),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_node_whose_manifest_the_store_lacks_gets_no_deleted_fatal_value() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            Suffer(PowerOff(1)),
            Wait(6),
            Ask(SaveBackup),
            AwaitProgress(4),
            Suffer(Blackout { switch_s: 240, has_links: false }),
            Wait(22),
            Ask(PutStoreBack),
            AwaitProgress(8),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_copy_from_the_init_accepts_the_recovery_of_a_later_server() {
    check(
        NEW_CLUSTER,
        &[Wait(23), Ask(SaveBackup), Wait(28), Ask(PutStoreBack), Wait(2), Suffer(DeadDisk(4))],
    );
}

#[test]
#[ignore = "slow"]
fn an_old_agent_whose_trial_the_store_lacks_gets_a_hint() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Node(NodeAction::Rollback, 2)),
            Wait(114),
            AwaitProgress(2),
            AwaitProgress(4),
            AwaitProgress(6),
            Ask(AddFatal(Harm::StopsKubelet)),
            Wait(14),
            Ask(PutStoreBack),
            Suffer(MovePorts),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_update_in_an_old_copy_ends_when_its_image_has_failed() {
    check(
        Shape::new(3, 0),
        &[
            Ask(UpdateOs { is_bad: true }),
            AwaitProgress(3),
            Ask(Node(Cancel, 1)),
            Ask(SaveBackup),
            Wait(71),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_reinstall_right_after_an_approval_spares_a_node_with_another_name() {
    check(
        Shape::new(1, 2),
        &[
            Ask(NewPc(1)),
            AwaitProgress(10),
            Wait(27),
            Ask(RestoreProvisioner),
            Wait(177),
            Ask(Rename(2)),
            Ask(RestoreProvisioner),
            AwaitProgress(7),
            Ask(SaveBackup),
            Wait(116),
            Suffer(LossyNetwork),
            Wait(2),
            AwaitProgress(4),
            Wait(28),
            Ask(Rename(1)),
            Wait(3),
            Wait(3),
            Ask(UpdateOs { is_bad: true }),
            AwaitProgress(7),
            Wait(10),
            AwaitProgress(3),
            Ask(NewPc(1)),
            AwaitProgress(9),
            Ask(PutStoreBack),
            Wait(2),
        ],
    );
}
