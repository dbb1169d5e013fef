use super::sim::{Sim, World, open};
use crate::api::recovery::BackupPart;
use crate::cluster::phases::Work;
use crate::cluster::record::{Change, Record};
use crate::core::CoreError;
use crate::recovery::backup::{Content, find, restore};
use crate::recovery::renumber::renumber;
use crate::store::keys::{read_key, signed_trust};
use crate::store::rows::{ARTIFACTS, FROZEN};
use crate::store::state_dir::StateDir;
use crate::store::{Read, highest};
use muster_protocol::backup::{BackupOffer, MAX_BYTES, OpenedBackup};
use muster_protocol::hello::Answer;
use muster_protocol::ids::Number;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Operator;
use muster_protocol::sync::SyncRequest;
use muster_protocol::wire;

fn with_backups() -> World {
    let mut world = World::new().with_artifacts();
    let signed = signed_trust(&world.state).unwrap().unwrap();
    world.core.make_backups(signed);
    world
}

fn opened(world: &mut World) -> OpenedBackup {
    let recovery = read_key(&world.state.key("recovery")).unwrap();
    let now = world.pass(10);
    find::open(&world.core.backup(now).unwrap(), &recovery).unwrap()
}

/// Restores the backup into another state directory.
fn restored(world: &World, backup: &OpenedBackup, generation: u32) -> StateDir {
    let content = Content::read(&backup.content).unwrap();
    let state = StateDir::new(world.folder().join("restored"));
    let bob = Operator { name: "bob".into(), key: SecretKey::from_seed([0xb0; 32]).public() };
    let images = restore::restore(&state, backup, &content, &bob, generation, world.now.unix_ms).unwrap();
    assert_eq!(images.len(), 5);
    state
}

#[test]
fn nodes_are_offered_a_backup_after_a_change_and_at_most_once_a_minute() {
    let mut world = with_backups();
    world.open_window();
    let machine = world.installed(1);
    let mut sequence = 0;
    let mut offered = |world: &mut World, ms| -> Option<BackupOffer> {
        world.tick_after(ms);
        world.tick_after(1_000);
        sequence += 1;
        let request = machine.request("s1", sequence);
        world.sync(&machine, &request).backup
    };
    let first = offered(&mut world, 1_000).unwrap();
    let served = world.core.served().unwrap();
    let file = served.iter().find(|file| file.digest == first.digest).unwrap();
    let recovery = read_key(&world.state.key("recovery")).unwrap();
    let backup = find::open(&std::fs::read(&file.path).unwrap(), &recovery).unwrap();
    assert_eq!((backup.number, &backup.trust), (first.number, &world.trust));

    let _order = world.installed(2);
    assert_eq!(offered(&mut world, 30_000), Some(first), "not twice in a minute");
    let second = offered(&mut world, 31_000).unwrap();
    assert!(second.number > first.number);
    let _reply = offered(&mut world, 61_000);
    let third = offered(&mut world, 61_000);
    assert_eq!(offered(&mut world, 61_000), third, "time alone is no change");
    for _ in 0..3 {
        opened(&mut world);
    }
    let files = std::fs::read_dir(world.state.artifacts().join("backups")).unwrap().count();
    assert_eq!(files, 2, "the newest, and one that may still be downloaded");
}

/// What `muster status` says about the backup one second later.
fn told(world: &mut World) -> BackupPart {
    world.tick_after(1_000);
    world.status().cluster.backup.unwrap()
}

#[test]
fn without_the_signed_trust_file_the_status_says_that_there_is_no_backup_and_why() {
    let mut world = World::new();
    std::fs::remove_file(world.state.signed_trust()).unwrap();
    assert_eq!(signed_trust(&world.state).unwrap(), None);
    let part = told(&mut world);
    assert_eq!((part.made_unix_ms, part.copies), (None, None));
    let warning = part.warning.unwrap();
    assert!(
        warning.starts_with("there is no backup of this provisioner: `trust.signed` is missing"),
        "{warning}"
    );
    assert!(warning.contains(" (hint: put a copy of it back"), "{warning}");
}

#[test]
fn a_fresh_cluster_has_no_warning_and_the_age_of_its_backup_survives_a_restart() {
    let mut world = with_backups();
    let fresh = world.status().cluster.backup.unwrap();
    assert_eq!(fresh, BackupPart::default(), "before the first second has passed");
    let first = told(&mut world);
    assert_eq!((first.made_unix_ms, first.warning), (Some(world.now.unix_ms), None));
    for _ in 0..3 {
        let later = told(&mut world);
        assert_eq!((later.made_unix_ms, later.warning), (first.made_unix_ms, None));
        world.pass(86_400_000);
    }
    let mut world = world.restart();
    // Before anything is made again.
    assert_eq!(world.status().cluster.backup.unwrap().made_unix_ms, first.made_unix_ms);
    // A new one fails, because a file is in the place of its directory.
    let folder = world.state.artifacts().join("backups");
    std::fs::rename(&folder, world.folder().join("aside")).unwrap();
    std::fs::write(&folder, "").unwrap();
    world.core.make_backups(signed_trust(&world.state).unwrap().unwrap());
    let failed = told(&mut world);
    assert_eq!(failed.made_unix_ms, first.made_unix_ms);
    let warning = failed.warning.unwrap();
    assert!(warning.starts_with("recent changes to this provisioner are not backed up: "), "{warning}");
    std::fs::remove_file(&folder).unwrap();
    world.pass(60_000);
    assert_eq!(told(&mut world).warning, None, "it works again");
}

#[test]
#[ignore = "slow"]
fn a_backup_that_is_too_long_for_the_nodes_is_named_after_an_hour() {
    let mut world = with_backups();
    assert_eq!(told(&mut world).warning, None);
    // Random bytes, because others are compressed.
    let mut long = vec![0; MAX_BYTES];
    getrandom::fill(&mut long).unwrap();
    world.core.cx.store.write(|tx| tx.put_signed("long", &long)).unwrap();
    world.pass(60_000);
    assert_eq!(told(&mut world).warning, None, "the last good one is not old");
    world.pass(3_600_000);
    let warning = told(&mut world).warning.unwrap();
    assert!(warning.contains("bytes, but nodes keep at most 4194304 (hint: "), "{warning}");
    let now = world.pass(1_000);
    let refused = world.core.backup(now).unwrap_err().to_string();
    assert!(refused.contains("nodes keep at most"), "{refused}");
}

#[test]
fn it_is_said_when_no_node_copies_the_backup() {
    let mut world = with_backups();
    world.open_window();
    let machine = world.installed(1);
    assert_eq!(told(&mut world).copies, None, "no node has said anything");
    let mut sequence = 0;
    let mut sync = |world: &mut World, has: Option<Number>| {
        sequence += 1;
        let request = SyncRequest { backup: has, ..machine.request("s1", sequence) };
        world.sync(&machine, &request)
    };
    assert_eq!(sync(&mut world, None).backup_is_current, Some(true));
    assert_eq!(told(&mut world).copies, None, "an older agent does not say it");
    sync(&mut world, Some(Number::default()));
    let part = told(&mut world);
    assert_eq!((part.copies, part.warning), (Some(0), None), "it has had no time yet");
    world.pass(601_000);
    assert!(told(&mut world).warning.unwrap().starts_with("no node has a copy"));
    // Its manifest has caused another backup, which is offered a tick later.
    told(&mut world);
    let reply = sync(&mut world, Some(Number::default()));
    assert_eq!(reply.backup_is_current, Some(false));
    sync(&mut world, reply.backup.map(|offer| offer.number));
    let part = told(&mut world);
    assert_eq!((part.copies, part.warning), (Some(1), None));
}

#[test]
fn a_restored_provisioner_knows_its_machines_and_gives_only_new_numbers() {
    let mut world = with_backups();
    world.open_window();
    let mut machine = world.installed(1);
    let request = machine.request("s1", 1);
    let before = world.sync(&machine, &request);
    machine.seen.roster = highest(&world.view(), 1).unwrap();
    let backup = opened(&mut world);
    // Numbers that are given after the backup, before the provisioner is lost.
    let after = world.installed(2);
    let lost = highest(&world.view(), 1).unwrap();

    let state = restored(&world, &backup, 77);
    world.core = open(&state, &world.trust, &state.store());
    world.state = state;
    assert!(highest(&world.view(), 1).unwrap() > lost);
    let operators = crate::machines::known::operators(&world.view()).unwrap();
    assert!(operators.iter().any(|operator| operator.name == "alice"));
    assert!(operators.iter().any(|operator| operator.name == "bob"));
    assert!(world.view().all(ARTIFACTS, "").unwrap().is_empty());

    let mut request = machine.request("s1", 2);
    request.seen.roster = lost;
    let reply = world.sync(&machine, &request);
    assert!(reply.roster.is_some() && reply.roster != before.roster, "the node gets the new operator");
    assert_eq!(reply.manifest, None, "without images there is nothing new for it");
    assert_eq!(world.hello(&machine), Answer::Boot);
    assert_eq!(world.hello(&after).clone(), Answer::Boot, "an installed disk boots, known or not");
    assert_eq!(world.view().get(FROZEN, "frozen").unwrap(), None);

    let mut world = world.with_artifacts();
    world.open_window();
    let order = world.order(&Sim::new(3, 3));
    assert!(order.number > lost, "the next install works");
}

#[test]
fn an_old_copy_of_the_store_makes_no_backup() {
    let mut world = with_backups();
    let now = world.pass(1_000);
    world.core.second_provisioner(now, [10, 77, 0, 9].into());
    world.core.tick(now).unwrap();
    assert!(world.core.backup(now).is_err());
    assert!(!world.state.artifacts().join("backups").exists());
}

#[test]
fn what_is_under_way_goes_on_after_the_online_key_was_replaced() {
    let mut world = World::ready();
    let machine = Sim::new(1, 1);
    let old = world.order(&machine);
    assert_eq!(world.order(&machine).number, old.number);
    let fence = Number { delegation: 1, generation: 0, n: 1 };
    let change = Change::new("s1".parse().unwrap(), fence, Work::JOIN);
    let record = Record { change: Some(change), ..Record::default() };
    let renewed = world.core.cx.store.write(|tx| {
        tx.put_signed("membership", &wire::encode(&record))?;
        renumber(tx, 2)?;
        Ok::<_, CoreError>(wire::decode::<Record>(&tx.signed("membership")?.unwrap()).unwrap())
    });
    assert_eq!(renewed.unwrap().change.unwrap().fence.delegation, 2);
    assert!(world.order(&machine).number > old.number, "machines may refuse the old order");
}
