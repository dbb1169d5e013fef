//! Stops that have cost etcd its quorum.

use super::*;

#[test]
#[ignore = "slow"]
fn a_server_waits_for_an_election_when_a_peer_returns_a_second_time() {
    check(
        Shape::new(3, 0),
        &[
            Ask(NewGateway),
            AwaitProgress(12),
            Ask(FollowHints),
            AwaitProgress(4),
            Suffer(CutFromPeers(2)),
            AwaitProgress(9),
            Suffer(PowerOff(0)),
            AwaitProgress(4),
            Wait(7),
            Suffer(MovePorts),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_hung_kubelet_does_not_make_a_restarting_server_lost() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(PowerOff(0)),
            Ask(AddFatal(Harm::CrashesKernel)),
            Wait(5),
            Wait(13),
            Suffer(RewindVm { at: 1, hangs: true }),
            Wait(29),
            AwaitProgress(2),
            Suffer(KillK3s(1)),
            Wait(19),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_the_cluster_stops_one_server_at_a_time() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::CrashesKernel)),
            AwaitProgress(6),
            Ask(SaveBackup),
            Wait(193),
            Ask(Node(NodeAction::CutPower, 0)),
            Wait(6),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_store_from_the_middle_of_a_restore_stops_no_needed_voter() {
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
            AwaitProgress(7),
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
fn the_power_of_a_worker_that_became_a_voter_after_the_backup_is_not_cut() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Grow),
            Ask(Reinstall(2)),
            AwaitProgress(7),
            Wait(38),
            Ask(RestoreProvisioner),
            Wait(25),
            Ask(Node(NodeAction::CutPower, 1)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_whose_install_the_backup_lacks_gets_no_trial_before_its_approval() {
    check(
        NEW_CLUSTER,
        &[
            Ask(SaveBackup),
            Ask(RestoreProvisioner),
            Ask(Edit { key: "machine/*/network_files", place: 4, removes: false }),
            Suffer(EndAll),
            Wait(7),
            Wait(38),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_needless_recovery_does_not_stop_a_server_that_joins() {
    check(NEW_CLUSTER, &[AwaitProgress(7), Wait(13), Wait(15), Wait(3), Ask(Recovered(0))]);
}

#[test]
#[ignore = "slow"]
fn a_blank_later_install_does_not_take_the_name_of_a_running_member() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(PowerOff(0)),
            Wait(26),
            Ask(NewPc(0)),
            Wait(45),
            Ask(RestoreProvisioner),
            Suffer(EndAll),
            Suffer(PowerOff(3)),
            Wait(39),
            Ask(Reinstall(1)),
            Wait(21),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_join_that_the_lost_quorum_has_interrupted_is_stopped_after_the_recovery() {
    check(NEW_CLUSTER, &[Wait(26), Wait(5), Wait(20), Suffer(DeadDisk(4))]);
}

#[test]
#[ignore = "slow"]
fn a_removed_server_that_joins_with_its_old_grant_is_approved_and_not_restarted() {
    check(
        NEW_CLUSTER,
        &[
            Suffer(CutFromPeers(0)),
            Wait(32),
            Wait(2),
            Suffer(CutFromProvisioner(1)),
            Wait(21),
            Ask(Node(NodeAction::Remove, 1)),
            AwaitProgress(13),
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
