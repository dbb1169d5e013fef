//! Faults of rollouts and their trials.

use muster::api::rollout::RolloutAction;

use super::*;

#[test]
#[ignore = "slow"]
fn a_second_voter_with_a_fatal_option_lets_the_third_join() {
    check(NEW_CLUSTER, &[Suffer(CutFromPeers(0)), Wait(195), Ask(AddFatal(Harm::StopsKubelet)), Wait(16)]);
}

#[test]
#[ignore = "slow"]
fn a_value_that_fails_before_there_is_a_cluster_reaches_no_install() {
    check(
        NEW_CLUSTER,
        &[
            Suffer(PowerOff(0)),
            AwaitProgress(9),
            Ask(AddFatal(Harm::CrashesKernel)),
            Wait(4),
            AwaitProgress(10),
            Suffer(PowerCycle(0)),
            AwaitProgress(7),
            Wait(5),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_retry_does_not_revive_a_withdrawn_value() {
    check(NEW_CLUSTER, &[Ask(AddFatal(Harm::CutsNetwork)), Wait(90), Suffer(DeadMachine(2))]);
}

#[test]
#[ignore = "slow"]
fn a_reinstall_does_not_keep_a_value_that_has_failed_elsewhere() {
    check(
        WITH_ADOPTED,
        &[
            Suffer(HangKubelet(0)),
            AwaitProgress(3),
            Ask(AddFatal(Harm::StopsK3s)),
            AwaitProgress(4),
            AwaitProgress(3),
            Wait(22),
            Ask(AddFatal(Harm::CrashesKernel)),
            Wait(5),
            Ask(Reinstall(0)),
            Wait(7),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_upgrade_brings_no_untried_proxy() {
    check(
        Shape::new(5, 1),
        &[
            Ask(AddFatal(Harm::BreaksProxy)),
            AwaitProgress(8),
            Wait(126),
            Ask(UpgradeWithOption),
            Ask(AddFatal(Harm::BreaksProxy)),
            Wait(78),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_upgrade_does_not_bring_a_failed_proxy_back() {
    check(
        Shape::new(5, 1),
        &[
            Ask(AddFatal(Harm::BreaksProxy)),
            Ask(AddModule),
            Suffer(EndAll),
            Ask(Upgrade),
            Suffer(SlowStops { seconds: 23 }),
            Wait(213),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_k3s_that_has_just_crashed_gets_no_untried_settings() {
    check(
        WITH_ADOPTED,
        &[
            Suffer(PowerOff(1)),
            Wait(3),
            Suffer(LossyNetwork),
            Wait(25),
            Ask(RemoveAndErase(1)),
            Wait(151),
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(2),
            Ask(Node(NodeAction::Drain, 3)),
            Wait(7),
            Suffer(KillK3s(0)),
            Wait(142),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn settings_from_a_lost_reply_do_not_arrive_after_another_server_has_failed() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddFatal(Harm::CrashesKernel)),
            Suffer(CrashProvisioner),
            Wait(74),
            Suffer(PowerOff(2)),
            AwaitProgress(2),
            Suffer(RestartProvisioner),
            Wait(3),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_agent_that_ignores_a_failed_value_does_not_prove_it() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            AwaitProgress(7),
            Ask(Node(NodeAction::Rollback, 3)),
            Wait(18),
            Ask(AddModule),
            Wait(103),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn k3s_restarts_when_an_amended_trial_is_withdrawn() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddFatal(Harm::StopsKubelet)),
            AwaitProgress(8),
            Ask(AddFatal(Harm::BreaksProxy)),
            Suffer(MoveDisk(1)),
            Wait(15),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_k3s_that_restarts_before_its_switch_keeps_its_options() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Upgrade),
            Wait(8),
            Suffer(DeadMachine(2)),
            Ask(UpgradeWithOption),
            Wait(168),
            Suffer(PowerOff(0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_retry_does_not_return_to_values_that_have_failed_earlier() {
    check(
        NEW_CLUSTER,
        &[
            Suffer(PowerOff(0)),
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(163),
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(101),
            Suffer(Blackout { switch_s: 240, has_links: false }),
            Wait(70),
            Suffer(DeadDisk(4)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_datastore_option_can_be_retried_once_its_server_works() {
    check(
        Shape::new(3, 0),
        &[
            Ask(UpdateOs { is_bad: true }),
            Wait(8),
            AwaitProgress(10),
            Suffer(HangKubelet(1)),
            Ask(Edit { key: "k3s/extra/etcd-arg", place: 1, removes: false }),
            Wait(201),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_option_waits_for_its_version_after_that_was_lowered_and_raised() {
    check(
        NEW_CLUSTER,
        &[
            Ask(Upgrade),
            Wait(2),
            Ask(UpgradeWithOption),
            Ask(Edit { key: "k3s/version", place: 3, removes: false }),
            Ask(UpgradeWithOption),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_old_agent_gets_corrected_options_before_it_is_told_to_reboot() {
    check(
        Shape::new(1, 2),
        &[
            Wait(154),
            Ask(Node(NodeAction::Rollback, 1)),
            AwaitProgress(4),
            AwaitProgress(2),
            Wait(32),
            Ask(FollowHints),
            Wait(3),
            Ask(AddFatal(Harm::StopsKubelet)),
            AwaitProgress(2),
            Wait(5),
            Ask(Node(NodeAction::Rollback, 1)),
            Wait(12),
            Ask(Edit { key: "k3s/files", place: 1, removes: false }),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_old_agent_is_told_to_reboot_for_corrected_options() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Node(NodeAction::Rollback, 0)),
            Wait(134),
            Ask(AddFatal(Harm::StopsKubelet)),
            Ask(Upgrade),
            Wait(149),
            Ask(DeleteFatalValues),
            Wait(33),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn two_voters_without_a_quorum_may_restart_for_new_settings() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Rename(0)),
            Wait(17),
            Suffer(CutFromPeers(1)),
            Wait(25),
            Ask(AddFatal(Harm::StopsKubelet)),
            Wait(26),
            Ask(NewPc(3)),
            Suffer(EndAll),
            Wait(58),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_gets_no_deleted_argument_with_which_a_node_has_failed() {
    check(
        NEW_CLUSTER,
        &[
            Wait(23),
            Wait(5),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(22),
            Ask(AddFatal(Harm::StopsK3s)),
            AwaitProgress(4),
            AwaitProgress(5),
            Ask(Node(NodeAction::Reinstall, 1)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_module_that_works_does_not_clear_the_proxy_that_failed_with_it() {
    check(
        Shape::new(1, 2),
        &[
            Ask(AddFatal(Harm::BreaksProxy)),
            Ask(Node(NodeAction::Remove, 2)),
            AwaitProgress(11),
            Ask(AddModule),
            AwaitProgress(9),
            Ask(DeleteLastEntry),
            AwaitProgress(10),
            Ask(UpgradeWithOption),
            Wait(1),
            Ask(Node(NodeAction::Reinstall, 3)),
            Ask(Node(Cancel, 3)),
            Wait(36),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_ended_upgrade_does_not_bring_a_failed_option_back() {
    check(
        Shape::new(3, 0),
        &[Ask(AddFatal(Harm::StopsK3s)), Wait(199), Ask(UpgradeWithOption), Wait(36), Ask(Reinstall(0))],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_does_not_get_an_argument_that_the_other_servers_have_dropped() {
    check(
        NEW_CLUSTER,
        &[
            Wait(99),
            Ask(Reinstall(0)),
            Ask(AddFatal(Harm::StopsKubelet)),
            Wait(18),
            Wait(112),
            Ask(Rename(0)),
            AwaitProgress(2),
            Suffer(HangKubelet(0)),
            Ask(Unlock),
            AwaitProgress(5),
            Ask(AddFatal(Harm::StopsKubelet)),
            Wait(16),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_manifest_in_a_backup_does_not_excuse_a_failed_value() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(4),
            AwaitProgress(7),
            Ask(SaveBackup),
            Wait(193),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_failed_trial_follows_a_rename() {
    check(
        Shape::new(3, 0),
        &[
            Wait(13),
            Suffer(FlakyProbes),
            Wait(2),
            Wait(11),
            Ask(NewAddress(2)),
            Wait(60),
            Wait(39),
            AwaitProgress(11),
            Ask(Node(Cancel, 0)),
            AwaitProgress(7),
            Ask(AddFatal(Harm::CrashesKernel)),
            AwaitProgress(4),
            AwaitProgress(6),
            Suffer(PowerOff(0)),
            Suffer(EndAll),
            AwaitProgress(7),
            Wait(9),
            Ask(Rename(3)),
            Wait(34),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_that_has_never_started_gets_new_options_only_with_its_upgrade() {
    check(
        Shape::new(1, 2),
        &[
            Ask(UpgradeWithOption),
            Ask(Node(Cancel, 0)),
            Wait(19),
            Ask(Grow),
            AwaitProgress(11),
            Ask(RestoreProvisioner),
            Ask(UpgradeWithOption),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_network_file_is_reverted_while_k3s_is_stopped() {
    check(
        Shape::new(1, 2),
        &[
            AwaitProgress(4),
            Suffer(CutFromPeers(3)),
            Wait(9),
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(17),
            Ask(Upgrade),
            AwaitProgress(4),
            Suffer(CutFromProvisioner(1)),
            AwaitProgress(9),
            Wait(178),
            Ask(Rename(1)),
            Wait(27),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn no_node_waits_for_settings_that_it_has() {
    check(
        NEW_CLUSTER,
        &[
            Wait(3),
            AwaitProgress(5),
            Ask(AddFatal(Harm::CrashesKernel)),
            Wait(19),
            Ask(Rollout(RolloutAction::Retry)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_retry_restarts_a_k3s_that_has_just_been_reverted() {
    check(
        Shape::new(3, 1),
        &[
            Ask(AddArgument),
            Ask(AddFatal(Harm::BreaksProxy)),
            Wait(17),
            Ask(RemoveAndErase(1)),
            AwaitProgress(3),
            AwaitProgress(9),
            Suffer(DeadMachine(2)),
            AwaitProgress(6),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_thaw_does_not_spread_a_reverted_network_file() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(4),
            Wait(8),
            Ask(SaveBackup),
            AwaitProgress(5),
            AwaitProgress(3),
            Wait(2),
            AwaitProgress(1),
            Wait(18),
            Ask(PutStoreBack),
            AwaitProgress(8),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_does_not_get_the_failed_proxy_that_a_trial_removes() {
    check(
        NEW_CLUSTER,
        &[
            Suffer(CrashProvisioner),
            Wait(7),
            Wait(23),
            Wait(4),
            Suffer(RestartProvisioner),
            Wait(9),
            Ask(AddFatal(Harm::BreaksProxy)),
            Wait(13),
            Ask(AddWorker { has_data: false }),
            AwaitProgress(10),
            Wait(39),
            Wait(2),
            Ask(FollowHints),
            AwaitProgress(11),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_does_not_get_a_failed_value_that_was_deleted() {
    check(
        WITH_ADOPTED,
        &[
            Ask(Node(NodeAction::Remove, 0)),
            Ask(AddFatal(Harm::StopsKubelet)),
            Wait(7),
            Ask(UpgradeWithOption),
            AwaitProgress(12),
            AwaitProgress(7),
            Ask(RestoreCluster),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_node_does_not_get_a_failed_value_when_it_is_deleted() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Upgrade),
            AwaitProgress(9),
            Ask(AddFatal(Harm::StopsKubelet)),
            Wait(4),
            Suffer(PowerOff(2)),
            Ask(UpgradeWithOption),
            AwaitProgress(8),
            Ask(RestoreProvisioner),
            AwaitProgress(2),
            Ask(Node(Cancel, 0)),
            AwaitProgress(10),
            AwaitProgress(4),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_trial_in_a_backup_needs_a_new_permit() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddFatal(Harm::CutsNetwork)),
            AwaitProgress(10),
            Ask(SaveBackup),
            Wait(26),
            Ask(FollowHints),
            Suffer(PowerOff(1)),
            Wait(37),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn kernel_settings_from_a_backup_reach_one_server_at_a_time() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::CrashesKernel)),
            Ask(SaveBackup),
            AwaitProgress(1),
            Wait(71),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_upgrade_does_not_bring_back_what_a_trial_removes() {
    check(
        Shape::new(1, 2),
        &[
            Suffer(HangKubelet(0)),
            Wait(23),
            Wait(6),
            AwaitProgress(7),
            Ask(AddFatal(Harm::StopsKubelet)),
            Wait(6),
            Ask(Upgrade),
            Wait(3),
            Ask(AddFatal(Harm::StopsK3s)),
            AwaitProgress(4),
            AwaitProgress(1),
            Ask(AddArgument),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_module_that_has_crashed_its_node_does_not_spread_while_the_trial_continues() {
    check(
        Shape::new(3, 0),
        &[
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(38),
            Ask(AddFatal(Harm::CrashesKernel)),
            Wait(5),
            Wait(13),
            Suffer(RewindVm { at: 1, hangs: true }),
            Wait(129),
            Suffer(DeadMachine(0)),
            AwaitProgress(1),
            Suffer(KillK3s(1)),
            Wait(19),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_trial_keeps_the_permit_until_its_revert_has_stopped_k3s() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(Blackout { switch_s: 600, has_links: true }),
            Ask(AddFatal(Harm::StopsKubelet)),
            AwaitProgress(7),
            Ask(AddFatal(Harm::BreaksProxy)),
            AwaitProgress(8),
            Suffer(Blackout { switch_s: 0, has_links: true }),
            Ask(RestoreProvisioner),
            AwaitProgress(9),
            Ask(AddFatal(Harm::CutsNetwork)),
            AwaitProgress(3),
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(7),
            Suffer(PowerOff(0)),
            AwaitProgress(2),
            AwaitProgress(10),
            Ask(Reinstall(3)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_of_the_old_k3s_lacks_an_option_that_a_repair_has_added() {
    check(
        Shape::new(3, 0),
        &[
            Ask(UpdateOs { is_bad: true }),
            AwaitProgress(6),
            Ask(Rename(0)),
            Wait(7),
            AwaitProgress(1),
            AwaitProgress(6),
            Ask(UpgradeWithOption),
            Wait(28),
            Ask(RestoreProvisioner),
            Wait(17),
            Ask(Upgrade),
            Wait(5),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_network_file_is_not_tried_again_during_an_election() {
    check(
        Shape::new(5, 1),
        &[
            Ask(AddFatal(Harm::BreaksProxy)),
            AwaitProgress(10),
            Suffer(Blackout { switch_s: 0, has_links: false }),
            Suffer(CutFromPeers(3)),
            AwaitProgress(9),
            Ask(AddFatal(Harm::CutsNetwork)),
            Suffer(PowerOff(0)),
            Wait(23),
            Suffer(CutFromProvisioner(3)),
            Wait(141),
            AwaitProgress(10),
            Suffer(PowerOff(4)),
            Wait(4),
            Suffer(EndAll),
            Wait(4),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_broken_node_gets_no_option_that_was_added_during_its_upgrade() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Rename(0)),
            Ask(UpgradeWithOption),
            Ask(RestoreProvisioner),
            Ask(Upgrade),
            Suffer(HangKubelet(2)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_open_trial_gets_no_option_that_was_added_during_an_upgrade() {
    check(
        Shape::new(1, 2),
        &[
            Ask(UpgradeWithOption),
            Ask(Node(Cancel, 0)),
            Ask(Edit { key: "node/sysctls", place: 0, removes: false }),
            Ask(Grow),
            AwaitProgress(11),
            Ask(RestoreProvisioner),
            Ask(UpgradeWithOption),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_option_is_no_repair_because_a_server_is_still_starting() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Rename(0)),
            Wait(21),
            AwaitProgress(8),
            Ask(UpgradeWithOption),
            Ask(RestoreProvisioner),
            Ask(Upgrade),
            AwaitProgress(3),
            Suffer(HangKubelet(2)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_option_that_is_added_during_the_init_gets_a_trial() {
    check(
        NEW_CLUSTER,
        &[
            Wait(23),
            Wait(5),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(22),
            Ask(AddFatal(Harm::StopsK3s)),
            AwaitProgress(4),
            AwaitProgress(5),
            Ask(Node(NodeAction::Reinstall, 1)),
            Wait(123),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_without_a_quorum_does_not_release_new_flags_to_the_old_k3s() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Rename(0)),
            Wait(21),
            AwaitProgress(8),
            Ask(UpgradeWithOption),
            Suffer(Split(237)),
            Ask(RestoreProvisioner),
            Ask(Upgrade),
            AwaitProgress(3),
            Suffer(Split(164)),
            Wait(20),
        ],
    );
}
