use super::*;
use crate::api::recovery::EtcdIds;
use crate::recovery::snapshot::tests::{NOW, write};
use clap::Parser;
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust};
use muster_protocol::wire;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: ClusterRestoreArgs,
}

#[test]
fn an_older_snapshot_is_not_taken_in_place_of_a_newer_one_unless_it_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let (found, newer) = (write(folder.path(), NOW - 900, 0), write(folder.path(), NOW, 0).snapshot);
    let args = Line::parse_from(["restore", "--recovery-key", "key", "--confirm", "lab"]).args;
    let fetched = Fetched { found, path: "older".into(), missed: Some(newer) };
    let told = is_the_newest(&fetched, &args).unwrap_err().into_error().to_string();
    let hinted = Line::parse_from(told.split_once("muster cluster ").unwrap().1.split(' ')).args;
    assert_eq!((hinted.from, hinted.signed_by), (Some("older".into()), Some(fetched.found.signer())));
    assert!(is_the_newest(&Fetched { missed: None, ..fetched }, &args).is_ok());
}

#[test]
fn the_nodes_that_offered_no_snapshot_are_named() {
    let samples = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/samples/e636d78/muster/xdg/muster/lab");
    let read = |name| std::fs::read(format!("{samples}/{name}")).unwrap();
    let trust: Trust = wire::decode(&read("trust")).unwrap();
    let roster: Signed<Roster> = wire::decode(&read("roster")).unwrap();
    let roster = roster.verify(SignedBy::Online(&trust), &Recipient::default()).unwrap().into_inner();
    let folder = tempfile::tempdir().unwrap();
    let mut found = write(folder.path(), NOW, 0);
    found.place = Place::Node(
        roster.nodes.iter().find(|node| node.name.as_str() == "mini-pc-2").unwrap().address.unwrap().into(),
    );
    let told = without_a_copy(&roster, &[found]).unwrap();
    assert!(told.starts_with("no snapshot from mini-pc-1, mini-pc-3, mini-pc-4:"), "{told}");
}

#[test]
fn ids_may_repeat_on_a_used_server_and_on_any_if_the_store_has_missed_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let mut snapshot = write(folder.path(), NOW, 0).snapshot;
    snapshot.identity.cluster_id = 2;
    let servers = [("a", 1), ("b", 2), ("c", 3)].map(|(name, id)| (name.parse().unwrap(), id));
    let mut ids =
        EtcdIds { after_restore: servers.into(), used: [1].into(), last_restore: snapshot.restored };
    let repeats = |ids: &EtcdIds, snapshots: &[Snapshot]| {
        Vec::from_iter(
            ids.after_restore.keys().map(|name| first_server::may_repeat_ids(name, ids, snapshots)),
        )
    };
    assert_eq!(repeats(&ids, &[]), [true, false, false]);
    assert_eq!(repeats(&ids, std::slice::from_ref(&snapshot)), [true, true, false]);
    snapshot.restored.n += 1;
    assert_eq!(repeats(&ids, &[snapshot]), [true, true, true]);
    ids.after_restore.retain(|_, id| *id == 1);
    assert_eq!(repeats(&ids, &[]), [false], "a single server has no old peers");
}
