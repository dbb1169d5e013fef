//! Operators are added and removed, and the nodes hear of it.

use super::cluster::Servers;
use super::sim::{Sim, World};
use crate::api::operators::AddOperator;
use crate::core::operator::OperatorError;
use crate::machines::known::{operators, update};
use crate::store::events;
use crate::store::rows::FormerInstall;
use muster_protocol::ids::Number;
use muster_protocol::keys::{Fingerprint, SecretKey};
use muster_protocol::roster::{Access, Roster};

impl World {
    pub(super) fn add_operator(
        &mut self,
        name: &str,
        seed: u8,
        access: Access,
    ) -> Result<Fingerprint, OperatorError> {
        let key = SecretKey::from_seed([seed; 32]).public();
        self.core.add_operator(self.now, self.person(), &AddOperator { name: name.into(), key, access })?;
        Ok(key.fingerprint())
    }

    pub(super) fn take_roster(&mut self, worker: &mut Sim) -> Roster {
        let signed = self.sync(worker, &worker.request("w", 1)).roster.unwrap();
        let roster = self.verified(&signed);
        worker.seen.roster = roster.version;
        roster
    }

    fn list_unaware(&self) -> String {
        format!("{:?}", self.core.list_operators(self.now).unwrap().unaware_nodes)
    }
}

#[test]
fn a_reader_is_in_neither_the_row_nor_the_field_that_older_releases_read() {
    let (Servers { mut world, .. }, mut worker) = Servers::with_worker();
    world.add_operator("rita", 50, Access::Reader).unwrap();
    let roster = world.take_roster(&mut worker);
    assert_eq!((roster.operators.len(), &*roster.readers[0].name), (1, "rita"));
    assert_eq!(operators(&world.view()).unwrap(), roster.operators);
}

#[test]
fn a_removal_reaches_a_node_that_gets_no_manifest_and_names_the_others() {
    let (Servers { mut world, .. }, mut worker) = Servers::with_worker();
    let bob = world.add_operator("bob", 50, Access::Administrator).unwrap();
    assert_eq!(world.take_roster(&mut worker).operators.len(), 2);
    let former =
        FormerInstall { name: "old".parse().unwrap(), before: Number { n: 999, ..worker.seen.roster } };
    world
        .core
        .cx
        .store
        .write(|tx| update(tx, &"w".parse().unwrap(), |row| row.former_install = Some(former)))
        .unwrap();
    assert_eq!(world.list_unaware(), "[]");

    world.core.remove_operator(world.now, world.person(), bob).unwrap();
    let mut world = world.restart();
    assert_eq!(world.take_roster(&mut worker).operators.len(), 1);
    assert_eq!(world.list_unaware(), "[s1, s2, s3, w]", "the reply may have been lost");
    assert!(world.sync(&worker, &worker.request("w", 2)).manifest.is_none());
    assert_eq!(world.list_unaware(), "[s1, s2, s3]");
}

#[test]
fn the_last_administrator_stays_and_events_keep_the_name_of_a_removed_one() {
    let mut world = World::new();
    let alice = world.person();
    world.add_operator("rita", 50, Access::Reader).unwrap();
    assert!(matches!(
        world.core.remove_operator(world.now, alice, alice.key),
        Err(OperatorError::LastAdministrator(_))
    ));
    for (name, seed) in [("Rita", 51), ("bob", 50), ("../bob", 51), ("", 51)] {
        assert!(world.add_operator(name, seed, Access::Administrator).is_err(), "{name}");
    }
    world.add_operator("bob", 51, Access::Administrator).unwrap();
    world.core.remove_operator(world.now, alice, alice.key).unwrap();
    let last = events::of(&world.view(), events::CLUSTER).unwrap().pop().unwrap();
    assert!(last.what.starts_with("administrator alice removed") && last.operator.unwrap() == "alice");
}
