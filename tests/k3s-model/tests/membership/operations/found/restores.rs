//! Faults after the provisioner has gone back to an older backup.

use super::*;

#[test]
#[ignore = "slow"]
fn a_node_keeps_the_name_that_it_got_after_the_backup() {
    check(Shape::new(3, 1), &[Ask(Rename(0)), Wait(193), Ask(RestoreProvisioner), Wait(22)]);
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

#[test]
#[ignore = "slow"]
fn a_cluster_is_created_although_its_only_server_was_excepted() {
    check(
        Shape { adopted: 1, ..Shape::new(1, 0) },
        &[Suffer(DeadDisk(0)), Wait(214), Ask(Abandon(0)), Ask(Without(0))],
    );
}

#[test]
#[ignore = "slow"]
fn status_asks_for_the_confirmation_of_a_recovery() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(DeadMachine(0)),
            Ask(Node(NodeAction::Reboot, 0)),
            Suffer(DeadDisk(2)),
            AwaitProgress(5),
            AwaitProgress(2),
            Suffer(MoveDisk(1)),
            AwaitProgress(3),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_after_the_backup_gets_its_upgrade() {
    check(NEW_CLUSTER, &[Ask(SaveBackup), Wait(156), Ask(Upgrade), Ask(RestoreProvisioner)]);
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_the_cluster_still_stages_settings() {
    check(
        NEW_CLUSTER,
        &[
            Ask(SaveBackup),
            Wait(29),
            Wait(36),
            Ask(RestoreProvisioner),
            Ask(AddFatal(Harm::CrashesKernel)),
            AwaitProgress(9),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_restore_on_a_former_worker_install_gets_a_hint() {
    check(Shape::new(1, 2), &[Ask(AddArgument), Ask(Grow), AwaitProgress(8), Suffer(DeadDisk(0))]);
}

#[test]
#[ignore = "slow"]
fn an_install_with_a_name_that_the_backup_lacks_can_be_replaced() {
    check(
        WITH_ADOPTED,
        &[
            Ask(Rename(0)),
            Wait(34),
            Wait(4),
            Wait(7),
            Ask(RestoreProvisioner),
            AwaitProgress(5),
            Ask(Rename(0)),
            Wait(188),
            Suffer(PowerOff(0)),
            AwaitProgress(8),
            Suffer(PowerCycle(5)),
            Wait(94),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_backup_of_the_init_recognises_a_reinstalled_first_server() {
    check(
        NEW_CLUSTER,
        &[
            Wait(20),
            Ask(SaveBackup),
            Wait(30),
            Wait(35),
            Ask(Reinstall(4)),
            AwaitProgress(14),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_replaced_later_install_is_not_offered_for_approval() {
    check(
        Shape::new(3, 0),
        &[
            Suffer(PowerOff(1)),
            Wait(38),
            Ask(NewPc(1)),
            AwaitProgress(7),
            Wait(5),
            Suffer(EndAll),
            Wait(167),
            Ask(Reinstall(1)),
            Wait(10),
            Ask(RestoreProvisioner),
            AwaitProgress(9),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_teardown_reaches_an_install_that_is_newer_than_the_backup() {
    check(WITH_ADOPTED, &[Ask(Reinstall(2)), Wait(137), Ask(RestoreProvisioner), Ask(Destroy)]);
}

#[test]
#[ignore = "slow"]
fn a_cluster_whose_only_voter_dies_during_a_join_can_be_abandoned() {
    check(NEW_CLUSTER, &[Wait(33), Suffer(MoveDisk(4)), Suffer(DeadMachine(4))]);
}

#[test]
#[ignore = "slow"]
fn an_init_that_began_after_the_backup_continues() {
    check(
        NEW_CLUSTER,
        &[Wait(13), Ask(SaveBackup), Ask(AddFatal(Harm::StopsK3s)), Wait(13), Ask(PutStoreBack)],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_install_with_an_older_k3s_gets_its_upgrade() {
    check(
        Shape::new(3, 1),
        &[
            Ask(UpgradeWithOption),
            Wait(30),
            Ask(AddFatal(Harm::StopsKubelet)),
            AwaitProgress(7),
            Ask(SaveBackup),
            Ask(Reinstall(1)),
            Wait(165),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_install_does_not_bring_back_the_mac_address_of_its_predecessor() {
    check(
        Shape::new(3, 0),
        &[
            Ask(NewAddress(0)),
            Wait(23),
            Suffer(CutFromProvisioner(3)),
            Wait(178),
            Ask(NewPc(3)),
            Wait(165),
            Ask(RestoreProvisioner),
            Wait(79),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_os_update_of_one_of_two_voters_lets_the_third_join() {
    check(
        Shape::new(3, 0),
        &[
            Ask(UpdateOs { is_bad: false }),
            AwaitProgress(10),
            Ask(SaveBackup),
            Suffer(PowerOff(0)),
            AwaitProgress(3),
            Ask(Node(NodeAction::Remove, 0)),
            Wait(33),
            Ask(PutStoreBack),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_removal_in_a_backup_spares_a_later_install() {
    check(
        Shape::new(3, 0),
        &[
            Ask(Node(NodeAction::Remove, 0)),
            Ask(SaveBackup),
            Ask(Node(Cancel, 3)),
            Wait(7),
            AwaitProgress(4),
            Ask(RestoreProvisioner),
            Wait(35),
            Suffer(DeadDisk(3)),
            AwaitProgress(6),
            Ask(RestoreProvisioner),
            Wait(33),
            AwaitProgress(8),
            Ask(NewPc(3)),
            Wait(4),
            AwaitProgress(8),
            Wait(91),
            Wait(33),
            Ask(PutStoreBack),
            Wait(6),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_install_is_drained_under_its_own_name() {
    check(Shape::new(1, 2), &[Ask(Rename(1)), AwaitProgress(9), Ask(Grow), Ask(PutStoreBack)]);
}

#[test]
#[ignore = "slow"]
fn a_worker_that_became_a_voter_after_the_backup_is_not_stopped() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Grow),
            Ask(Reinstall(2)),
            AwaitProgress(7),
            Wait(38),
            Ask(RestoreProvisioner),
            Wait(7),
            Ask(Rename(1)),
            Wait(25),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_node_whose_download_cannot_begin_can_be_rebooted() {
    check(
        NEW_CLUSTER,
        &[
            Ask(SaveBackup),
            Ask(Rename(0)),
            Wait(16),
            Ask(UpgradeWithOption),
            AwaitProgress(1),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_install_order_follows_the_name_that_the_disk_has() {
    check(
        Shape::new(3, 1),
        &[
            Ask(Rename(2)),
            Wait(120),
            Ask(Rename(2)),
            Suffer(PowerOff(2)),
            Ask(RestoreProvisioner),
            Wait(10),
            Ask(Rename(2)),
            Wait(180),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_later_install_whose_join_is_stuck_can_be_reinstalled() {
    check(
        NEW_CLUSTER,
        &[
            Ask(SaveBackup),
            Wait(26),
            Ask(UpdateOs { is_bad: true }),
            Ask(RestoreProvisioner),
            Wait(207),
            Ask(Reinstall(2)),
            Wait(20),
            AwaitProgress(6),
            Ask(RestoreProvisioner),
            Wait(37),
            Ask(FollowHints),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn no_hint_reinstalls_the_predecessor_of_a_later_install() {
    check(
        Shape::new(1, 2),
        &[
            AwaitProgress(6),
            Ask(Node(NodeAction::Remove, 1)),
            Wait(15),
            Ask(NewPc(1)),
            AwaitProgress(10),
            Suffer(EndAll),
            Wait(12),
            Ask(RestoreProvisioner),
            AwaitProgress(7),
            Ask(FollowHints),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_approval_of_a_later_install_ends_the_reinstall_of_its_predecessor() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Grow),
            AwaitProgress(2),
            Wait(2),
            Wait(14),
            Wait(16),
            Ask(DeclareNewPc(2)),
            Ask(NewPc(1)),
            Wait(79),
            Ask(RestoreProvisioner),
            AwaitProgress(4),
            Wait(187),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_worker_that_was_renamed_after_the_backup_and_is_off_keeps_its_disk() {
    check(
        Shape::new(1, 2),
        &[Ask(Rename(2)), Wait(62), Suffer(PowerOff(2)), Ask(RestoreProvisioner), AwaitProgress(6)],
    );
}

#[test]
#[ignore = "slow"]
fn a_server_that_was_renamed_and_replaced_after_the_backup_gets_a_hint() {
    check(
        Shape::new(3, 0),
        &[Ask(Rename(0)), Suffer(PowerOff(0)), Wait(27), Ask(NewPc(3)), Wait(148), Ask(RestoreProvisioner)],
    );
}

#[test]
#[ignore = "slow"]
fn two_later_installs_do_not_take_turns_in_being_approved() {
    check(
        Shape::new(1, 2),
        &[
            Ask(Grow),
            Wait(30),
            Ask(NewPc(1)),
            Wait(79),
            Ask(RestoreProvisioner),
            AwaitProgress(4),
            Ask(Grow),
            Wait(187),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_ssh_key_reaches_a_needed_server_at_once_after_a_restore() {
    let mut site = Site::install(Shape::new(3, 0));
    site.request(AddModule).unwrap();
    site.recover();
    site.save_backup();
    site.switch_off(2);
    site.request(RestoreProvisioner).unwrap();
    site.request(Edit { key: "ssh/authorized_keys", place: 0, removes: false }).unwrap();
    site.run_for(30);
    assert!(!site.node(0).unwrap().manifest().authorized_keys.is_empty());
}

#[test]
#[ignore = "slow"]
fn a_server_that_has_moved_since_the_backup_can_be_demoted() {
    check(
        Shape::new(5, 1),
        &[
            Ask(Edit { key: "machine/*/address", place: 1, removes: false }),
            Wait(92),
            Ask(SwapRoles(5, 1)),
            Ask(RestoreProvisioner),
            Wait(19),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_withheld_manifest_does_not_count_as_running() {
    check(
        NEW_CLUSTER,
        &[
            Ask(AddFatal(Harm::CrashesKernel)),
            AwaitProgress(6),
            Ask(SaveBackup),
            Wait(193),
            Ask(RestoreProvisioner),
            Wait(36),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_successor_gets_a_hint_if_its_predecessor_has_joined_again() {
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
            Wait(32),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn an_upgrade_from_the_backup_is_no_downgrade() {
    check(
        Shape::new(5, 1),
        &[
            Ask(UpgradeWithOption),
            Wait(118),
            Ask(SaveBackup),
            Ask(Edit { key: "machine/*/name", place: 1, removes: false }),
            Ask(UpgradeWithOption),
            Wait(217),
            Ask(RestoreProvisioner),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_worker_that_was_renamed_after_the_backup_and_is_cut_off_keeps_its_disk() {
    check(
        Shape::new(1, 2),
        &[Ask(Rename(1)), Wait(124), Ask(RestoreProvisioner), Suffer(Split(198)), AwaitProgress(4)],
    );
}

#[test]
#[ignore = "slow"]
fn a_join_in_an_old_store_ends_if_its_server_was_removed_since() {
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
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_moved_disk_stays_accepted() {
    check(
        Shape::new(5, 1),
        &[
            Suffer(MoveDisk(6)),
            Wait(14),
            PassDays(200),
            Ask(FollowHints),
            Wait(5),
            Ask(RestoreProvisioner),
            AwaitProgress(9),
            PassDays(200),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn no_hint_for_a_replaced_server_erases_its_successor() {
    check(
        PARTLY_JOINED,
        &[
            Ask(AddModule),
            Ask(DeclareNewPc(2)),
            Wait(197),
            Suffer(Blackout { switch_s: 30, has_links: true }),
            Ask(RestoreProvisioner),
            AwaitProgress(6),
            Ask(FollowHints),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_replacement_from_after_the_backup_stays_in_the_status_after_a_rename() {
    check(
        PARTLY_JOINED,
        &[Ask(NewPc(2)), AwaitProgress(9), Ask(RestoreProvisioner), AwaitProgress(1), Ask(Rename(2))],
    );
}

#[test]
#[ignore = "slow"]
fn a_teardown_reaches_a_node_that_was_renamed_after_the_backup() {
    check(
        Shape::new(3, 0),
        &[Ask(Rename(2)), AwaitProgress(10), AwaitProgress(4), Ask(RestoreProvisioner), Ask(Destroy)],
    );
}
