use super::super::testing::{at, empty, identity, member, saved, tombstone, wal};
use super::*;
use crate::testing::{Cluster, a_voter, sample, scratch};

fn own(has_quorum: bool) -> OwnMember {
    let members = if has_quorum { Ok(Vec::new()) } else { Err("no leader".into()) };
    OwnMember {
        leader: has_quorum.then_some(1),
        healthy: has_quorum,
        ready: has_quorum,
        members,
        ..a_voter(2, &[])
    }
}

fn other(has_quorum: bool) -> OtherMember {
    let members = own(has_quorum).members;
    OtherMember { address: Cluster::address(1), peer_port: true, ca: None, members }
}

#[test]
fn only_a_member_without_any_quorum_may_become_the_only_server() {
    let ask = |disk: &DatastoreFiles, record, own: Option<OwnMember>, others: &[OtherMember]| {
        may_recover(&Cluster::name(2), disk, &saved(5, record), own.as_ref(), others)
    };
    assert_eq!(ask(&wal(), member(), None, &[]), Ok(()));
    assert_eq!(ask(&wal(), member(), Some(own(false)), &[other(false)]), Ok(()));
    assert_eq!(ask(&wal(), member(), Some(own(true)), &[]), Err(NotRecoverable::HasQuorum));
    let slow = OwnMember { leader: Some(1), ..own(false) };
    assert_eq!(ask(&wal(), member(), Some(slow), &[]), Err(NotRecoverable::HasQuorum), "it has a leader");
    let others = Err(NotRecoverable::OthersHaveQuorum(Cluster::name(2)));
    assert_eq!(ask(&wal(), member(), Some(own(false)), &[other(false), other(true)]), others);
    assert_eq!(ask(&empty(), member(), None, &[other(true)]), others, "this one may be installed anew");
    for disk in [empty(), tombstone(), DatastoreFiles { wal_is_empty: true, ..wal() }] {
        assert_eq!(ask(&disk, member(), None, &[]), Err(NotRecoverable::NoData));
    }
    assert_eq!(ask(&wal(), GateRecord::Fresh, None, &[]), Err(NotRecoverable::NoData));
}

#[test]
fn a_recovery_that_the_first_release_began_goes_on_with_its_copy() {
    let root = sample("more");
    assert!(root.exists(RECOVERY));
    let begun: Recovery = root.load(RECOVERY).unwrap().unwrap();
    let options =
        RecoverOptions { root: (*scratch()).clone(), snapshot: None, confirm: None, old_servers_off: false };
    let plan = plan(&options, Some(&begun), Cluster::number(20)).unwrap();
    assert_eq!((&*plan.copy, plan.snapshot.is_some()), ("db-before-1.0.14", true));
}

#[test]
fn a_join_that_has_not_ended_is_no_recovery() {
    let joining = saved(5, GateRecord::Joining { fence: Cluster::number(5) });
    let joining = GateState { expected: Some(identity()), ..joining };
    let ask = |saved: &GateState| may_recover(&Cluster::name(2), &wal(), saved, None, &[]);
    assert_eq!(ask(&joining), Err(NotRecoverable::NeverJoined));
    assert_eq!(ask(&after_reset(&saved(5, member()))), Ok(()), "a recovery may be repeated");
}

#[test]
fn after_a_reset_k3s_starts_as_a_member_with_a_new_name() {
    let renamed = DatastoreFiles { member_name: Some("mini-pc-2-ffffffff".into()), ..wal() };
    assert!(at(2, &renamed, &saved(5, member()), None).is_err());
    let allowed = at(2, &renamed, &after_reset(&saved(5, member())), None).unwrap();
    assert_eq!(allowed.mode, super::super::decide::StartMode::Resume);
    let other = DatastoreFiles { member_name: Some("mini-pc-3-ffffffff".into()), ..wal() };
    assert!(at(2, &other, &after_reset(&saved(5, member())), None).is_err());
}

#[test]
fn a_snapshot_may_repeat_the_ids_unless_they_are_known_to_differ() {
    let here = Cluster::address(2);
    let restored_on = |n| Some(restored_cluster_id(Cluster::address(n)));
    assert!(!may_repeat_ids(here, restored_on(1), Number::default()));
    assert!(may_repeat_ids(here, restored_on(2), Number::default()));
    assert!(may_repeat_ids(here, restored_on(1), Cluster::number(5)));
    assert!(may_repeat_ids(here, None, Number::default()));
}
