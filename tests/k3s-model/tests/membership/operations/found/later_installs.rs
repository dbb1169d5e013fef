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
