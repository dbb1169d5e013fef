//! Which boot image an installed machine gets, and when it gets another one.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, World};
use crate::api::node::NodeAction;
use crate::boot::table::{BootFile, System};
use crate::cluster::phases::{ReplacePhase, Work};
use crate::cluster::record::{Cluster, Restore};
use crate::machines::boot_table::uki_name;
use muster_protocol::hello::Answer;

#[test]
fn an_installed_machine_without_its_own_image_boots_its_disk_until_it_is_to_be_reinstalled() {
    let mut world = Servers::new().world;
    let mut machine = Sim::new(4, 4);
    assert_eq!(world.system_of_worker(), System::Muster { image: None }, "any image installs it");
    let order = world.order(&machine);
    assert_eq!(world.system_of_worker(), System::Muster { image: None });
    machine.install(&world.trust, order.number);
    world.hello(&machine);
    assert_eq!(world.system_of_worker(), System::Muster { image: BootFile::new(&uki_name(&order.uki)).ok() });
    // The image in its marker is not here, as after `muster restore`.
    world.hello(&machine);
    assert_eq!(world.system_of_worker(), System::Keep);
}

#[test]
fn a_machine_whose_own_image_does_not_start_can_be_reinstalled() {
    let mut servers = Servers::new();
    let install = |servers: &mut Servers, machine: &mut Sim| {
        let order = servers.world.order(machine);
        machine.install(&servers.world.trust, order.number);
        machine.marker.as_mut().unwrap().uki = order.uki;
        assert_eq!(servers.world.hello(machine), Answer::Boot);
        System::Muster { image: BootFile::new(&uki_name(&order.uki)).ok() }
    };
    let mut machine = Sim::new(4, 4);
    let own = install(&mut servers, &mut machine);
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    assert_eq!(servers.world.system_of_worker(), own, "it is still a node");
    servers.world.core.cluster.record_mut().workers[0].work =
        Work::Replace { phase: ReplacePhase::Restart, by_itself: false };
    assert_eq!(servers.world.system_of_worker(), System::Muster { image: None });
    let own = install(&mut servers, &mut machine);
    assert_eq!(servers.world.system_of_worker(), own, "its new disk has the modules of this one");
    // It does not start, so the operator repeats the command.
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    assert_eq!(servers.world.system_of_worker(), System::Muster { image: None });
    install(&mut servers, &mut machine);
}

#[test]
fn a_machine_that_is_replaced_boots_any_image() {
    let mut servers = Servers::new();
    let machine = servers.world.installed(4);
    servers.world.hello(&machine);
    assert_eq!(servers.world.system_of_worker(), System::Keep);
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    assert_eq!(servers.world.system_of_worker(), System::Muster { image: None });
}

#[test]
fn after_a_restore_only_an_awaited_machine_boots_any_image_and_only_its_empty_disk_is_installed() {
    let mut world = Servers::new().world;
    let machine = world.installed(4);
    let fence = world.core.cx.store.write(|tx| tx.next_number(world.core.cx.online.number)).unwrap();
    let restore = |world: &mut World, awaited| {
        let record = world.core.cluster.record_mut();
        (record.cluster, record.restore) = (Cluster::None, Some(Restore { fence, order: None, awaited }));
    };
    restore(&mut world, vec![]);
    world.hello(&machine);
    assert_eq!(world.system_of_worker(), System::Keep);
    assert!(matches!(world.hello(&Sim::new(4, 4)), Answer::Wait(_)));
    restore(&mut world, vec!["w".parse().unwrap()]);
    assert_eq!(world.hello(&machine), Answer::Boot);
    assert_eq!(world.system_of_worker(), System::Muster { image: None });
    assert!(matches!(world.hello(&Sim::new(4, 4)), Answer::Install(_)));
}
