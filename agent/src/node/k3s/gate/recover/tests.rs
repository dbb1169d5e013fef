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
    let options = options_for(&scratch(), None);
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

fn options_for(root: &Root, snapshot: Option<PathBuf>) -> RecoverOptions {
    RecoverOptions { root: root.clone(), snapshot, own_data: false, confirm: None, old_servers_off: false }
}

#[test]
fn only_a_complete_etcd_snapshot_is_accepted() {
    let root = scratch();
    let database = [&[0; 16][..], &[0xed, 0xda, 0x0c, 0xed], &[0; 4076]].concat();
    let whole = [&database[..], &muster_protocol::ids::Digest::of(&database).0].concat();
    let mut flipped = whole.clone();
    flipped[999] = 1;
    let zip = [&b"PK\x03\x04"[..], &[0; 99], b"PK\x05\x06", &[0; 18]].concat();
    let cases: [(&str, &[u8], &str); 8] = [
        ("/whole", &whole, "accepted"),
        ("/half", &whole[..2080], "incomplete or damaged"),
        ("/flipped", &flipped, "incomplete or damaged"),
        ("/db", &database, "incomplete or damaged"),
        ("/empty", b"", "not an etcd snapshot"),
        ("/encrypted", &[7; 999], "muster cluster restore"),
        ("/whole.zip", &zip, "accepted"),
        ("/half.zip", &zip[..80], "incomplete or damaged"),
    ];
    for (name, bytes, words) in cases {
        root.write(name, bytes, 0o600).unwrap();
        let planned = plan(&options_for(&root, Some(root.path(name))), None, Cluster::number(20));
        let told = planned.map_or_else(|error| format!("{error:#}"), |_| "accepted".into());
        assert!(told.contains(words), "{name}: {told}");
    }
    assert!(plan(&options_for(&root, Some(root.path("/"))), None, Cluster::number(20)).is_err());
}

#[test]
fn after_a_snapshot_has_failed_the_copy_of_the_own_data_can_be_used() {
    let begun = Recovery { copy: "db-before-1.0.5".into(), snapshot: Some("/of-another-cluster".into()) };
    let options = RecoverOptions { own_data: true, ..options_for(&scratch(), None) };
    assert_eq!(
        plan(&options, Some(&begun), Cluster::number(20)).unwrap(),
        Recovery { snapshot: None, ..begun }
    );
}
