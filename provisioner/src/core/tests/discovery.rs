//! Undeclared machines in a discovery window.

use super::sim::{Sim, TOML, World};
use crate::api::apply::Apply;
use crate::context::Requester;
use crate::store::Read;
use crate::store::rows::{VISITS, Visit};
use muster_protocol::hello::{Answer, Hello, wait};
use muster_protocol::ids::Mac;
use muster_protocol::keys::{Fingerprint, SecretKey};

const STRANGER: Mac = Mac([2, 0, 0, 0, 0, 9]);

impl World {
    fn discovering() -> Self {
        let mut world = Self::new().with_artifacts();
        world.open_discovery();
        world
    }

    fn open_discovery(&mut self) {
        let (now, by, (discovery, store)) = (self.now, self.person(), self.core.discovery());
        discovery.open(store, now, by, 30).unwrap();
    }

    fn tick_after(&mut self, ms: u64) {
        let now = self.pass(ms);
        self.core.tick(now).unwrap();
    }

    fn is_answered(&self, mac: Mac) -> bool {
        self.core.not_to_discover(self.now).unwrap().is_some_and(|except| !except.contains(&mac))
    }

    fn discovered(&self) -> Vec<Fingerprint> {
        self.core.discovery.waiting(&self.core.cx.config).iter().map(|machine| machine.key).collect()
    }
}

#[test]
fn a_machine_is_answered_once_per_window_also_after_a_restart() {
    let mut world = World::new();
    assert!(!world.is_answered(STRANGER));
    world.open_discovery();
    assert!(world.is_answered(STRANGER));
    // It has no driver for its NIC, so only the download is seen.
    let (now, (discovery, store)) = (world.now, world.core.discovery());
    let visit = Visit { address: [10, 77, 0, 100].into(), macs: vec![STRANGER] };
    discovery.note_visit(&store.view().unwrap(), now, visit).unwrap();
    world.tick_after(1000);

    let mut world = world.restart();
    world.tick_after(1000);
    assert!(!world.is_answered(STRANGER) && world.is_answered(Mac([2; 6])));
    world.open_discovery();
    assert!(!world.is_answered(STRANGER), "the window is only extended");
    world.tick_after(31 * 60_000);
    assert!(!world.is_answered(Mac([2; 6])));
    world.open_discovery();
    assert!(world.is_answered(STRANGER));
}

#[test]
fn a_machine_restarts_when_it_is_dismissed_or_the_window_ends() {
    let (mut world, dismissed, left) = (World::discovering(), Sim::new(8, 8), Sim::new(9, 9));
    let key = dismissed.key.public().fingerprint();
    assert_eq!(world.wait_code(&dismissed), wait::NOT_DECLARED);
    assert_eq!(world.core.sources().status(world.now).unwrap().discovery.waiting, 1);
    let (now, by, (discovery, store)) = (world.now, world.person(), world.core.discovery());
    discovery.dismiss(store, now, by, key).unwrap();
    assert!(discovery.dismiss(store, now, by, key).is_err());

    let mut world = world.restart();
    world.tick_after(1000);
    assert_eq!([&dismissed, &left].map(|sim| world.wait_code(sim)), [wait::DISMISSED, wait::NOT_DECLARED]);
    world.tick_after(29 * 60_000);
    world.tick_after(60_000);
    assert_eq!(world.wait_code(&left), wait::DISMISSED);
    assert!(world.discovered().is_empty());
    // Later it can come only from a USB stick, which somebody has plugged in on purpose.
    world.tick_after(10 * 60_000);
    assert_eq!(world.wait_code(&left), wait::NOT_DECLARED);
    assert_eq!(world.discovered().len(), 1);
}

#[test]
fn a_picked_machine_is_admitted_at_once_and_one_with_the_same_mac_is_not() {
    let (mut world, picked, twin) = (World::discovering(), Sim::new(9, 9), Sim::new(10, 9));
    world.hello(&picked);
    let from = Requester { address: [10, 77, 0, 101].into(), ..twin.requester() };
    world.core.hello(world.now, &from, &twin.hello()).unwrap();
    let key = picked.key.public().fingerprint();
    assert_eq!(world.discovered().len(), 2);
    assert!(world.core.approve(world.now, world.person(), &"s1".parse().unwrap(), key, false).is_err());

    let entry =
        "[[machine]]\nname = 'new'\nclass = 'mini-pc'\nrole = 'worker'\nmac = ['02:00:00:00:00:09']\n";
    let apply =
        Apply { text: format!("{TOML}{entry}install = 'auto'"), dry_run: false, force: false, base: None };
    world.core.apply(world.now, world.person(), &apply).unwrap();
    world.core.approve(world.now, world.person(), &"new".parse().unwrap(), key, false).unwrap();
    assert!(world.discovered().is_empty());
    assert!(matches!(world.hello(&picked), Answer::Install(_)));
    assert_eq!(world.wait_code(&twin), wait::OTHER_KEY);
}

#[test]
fn a_flood_neither_hides_a_machine_nor_fills_the_store() {
    let (mut world, before, after) = (World::discovering(), Sim::new(8, 8), Sim::new(9, 9));
    world.hello(&before);
    let mut invented = Sim::new(7, 7);
    invented.inventory.dmi.product = Some("x".repeat(10_000));
    for n in 0..1000_u16 {
        let ([high, low], mut seed) = (n.to_be_bytes(), [7; 32]);
        (seed[0], seed[1], invented.inventory.nics[0].mac) = (high, low, Mac([6, 0, 0, 0, high, low]));
        let from =
            Requester { key: SecretKey::from_seed(seed).public(), address: [10, 77, 1, low % 10].into() };
        world.core.hello(world.now, &from, &invented.hello()).unwrap();
    }
    let from = Requester { address: [10, 77, 0, 101].into(), ..after.requester() };
    world.core.hello(world.now, &from, &after.hello()).unwrap();
    world.tick_after(1000);

    assert_eq!(world.discovered().len(), 10 + 2);
    assert!([before, after].iter().all(|sim| world.discovered().contains(&sim.key.public().fingerprint())));
    assert!(world.core.discovery.waiting(&world.core.cx.config).iter().all(|it| it.model.len() < 200));
    let saved = world.core.cx.store.view().unwrap().get(VISITS, "visits").unwrap().unwrap();
    assert_eq!(saved.booted.len(), 10 * 4 + 2);
    assert!(!world.is_answered(Mac([2, 0, 0, 0, 0, 8])));
}

#[test]
fn the_other_ports_of_a_known_machine_are_not_answered() {
    let mut world = World::discovering();
    world.open_window();
    let mut known = Sim::new(1, 1);
    known.inventory.nics.extend(Sim::new(9, 9).inventory.nics);
    world.hello(&known);
    assert!(!world.is_answered(STRANGER));
}

#[test]
fn an_admission_window_takes_a_key_only_when_it_is_saved() {
    let (mut world, machine) = (World::ready(), Sim::new(1, 1));
    let unsaved = Hello { key_is_unsaved: true, ..machine.hello() };
    let answer = world.core.hello(world.now, &machine.requester(), &unsaved).unwrap();
    assert!(matches!(answer, Answer::Wait(waiting) if waiting.code == wait::NOT_ADMITTED));
    assert!(matches!(world.hello(&machine), Answer::Install(_)));
}
