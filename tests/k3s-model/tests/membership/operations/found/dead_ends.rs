//! States from which no hint has led back to a ready cluster.

use super::*;

#[test]
#[ignore = "slow"]
fn a_cancel_restores_the_hardware_of_an_entry_that_was_renamed_meanwhile() {
    check(
        Shape::new(3, 1),
        &[
            Suffer(PowerOff(0)),
            Wait(15),
            Ask(NewPc(0)),
            Suffer(DeadMachine(4)),
            Ask(Rename(0)),
            Ask(Node(Cancel, 4)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_whose_removal_needs_its_own_vote_is_repaired() {
    check(
        PARTLY_JOINED,
        &[
            Suffer(EndAll),
            Wait(34),
            Ask(Upgrade),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(39),
            Suffer(DeadDisk(2)),
            Ask(Node(NodeAction::Remove, 0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_old_member_gets_its_hint_while_another_server_has_the_lock() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(PowerOff(0)),
            Wait(26),
            Ask(NewPc(0)),
            Wait(40),
            Ask(RestoreProvisioner),
            Suffer(EndAll),
            AwaitProgress(9),
            Suffer(PowerOff(3)),
            Ask(UpgradeWithOption),
            AwaitProgress(9),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_learner_of_a_lost_first_server_leads_to_a_restore() {
    check(
        NEW_CLUSTER,
        &[
            Wait(28),
            Ask(AddFatal(Harm::CrashesKernel)),
            Ask(SaveBackup),
            Wait(71),
            Ask(RestoreProvisioner),
            Suffer(DeadMachine(0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_newer_k3s_repairs_a_server_whose_redirected_upgrade_was_cancelled() {
    check(
        NEW_CLUSTER,
        &[
            Wait(27),
            Wait(19),
            AwaitProgress(7),
            AwaitProgress(5),
            Ask(Upgrade),
            Wait(7),
            Ask(AddFatal(Harm::StopsK3s)),
            Wait(7),
            Suffer(PowerCycle(0)),
            Ask(UpgradeWithOption),
            Ask(Node(Cancel, 0)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_init_is_not_abandoned_while_an_excepted_server_runs_with_its_data() {
    check(
        NEW_CLUSTER,
        &[
            Wait(28),
            Ask(AddFatal(Harm::CrashesKernel)),
            Ask(SaveBackup),
            Wait(71),
            Ask(RestoreProvisioner),
            Suffer(DeadMachine(0)),
            Ask(Without(1)),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_upgrade_ends_if_its_server_has_no_datastore() {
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
            Ask(UpgradeWithOption),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_trial_on_a_server_that_cannot_join_holds_up_no_repair() {
    check(
        PARTLY_JOINED,
        &[
            Suffer(Blackout { switch_s: 30, has_links: true }),
            AwaitProgress(2),
            AwaitProgress(5),
            AwaitProgress(3),
            Ask(Rename(1)),
            Ask(AddFatal(Harm::StopsK3s)),
            AwaitProgress(12),
            AwaitProgress(4),
            Ask(AddFatal(Harm::CutsNetwork)),
            Wait(163),
            Suffer(CutFromPeers(3)),
            Wait(7),
            AwaitProgress(9),
            Ask(Unlock),
            AwaitProgress(1),
            AwaitProgress(10),
            Ask(UpgradeWithOption),
            AwaitProgress(3),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn the_third_server_gets_its_os_update_before_the_other_two() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Rename(2)),
            Ask(Node(Cancel, 2)),
            Ask(Node(NodeAction::Rollback, 2)),
            Ask(Grow),
            Wait(38),
            Ask(RestoreCluster),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_edit_that_upgrades_k3s_can_also_delete_a_fatal_argument() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::StopsK3s)),
            AwaitProgress(6),
            Ask(SaveBackup),
            Ask(DeleteFatalValues),
            Ask(UpgradeWithOption),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_learner_that_has_lost_its_only_voter_gets_a_hint() {
    check(NEW_CLUSTER, &[AwaitProgress(5), Wait(33), Suffer(MoveDisk(4)), Suffer(DeadMachine(4))]);
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_the_cluster_gets_a_hint_if_only_a_learner_is_left() {
    check(
        NEW_CLUSTER,
        &[
            Ask(SaveBackup),
            Wait(11),
            AwaitProgress(7),
            Wait(6),
            Wait(5),
            Wait(11),
            Suffer(DeadDisk(4)),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_replaced_server_that_still_leads_etcd_gets_a_hint() {
    let steps = [Ask(Rename(0)), Wait(4), Suffer(CutFromProvisioner(0)), Wait(35), Ask(NewPc(0)), Wait(200)];
    let mut site = fork_installed(WITH_ADOPTED);
    steps.into_iter().for_each(|step| site.take(step));
    assert!(site.describe().contains("still leads etcd"), "{}", site.describe());
    check(WITH_ADOPTED, &steps);
}
