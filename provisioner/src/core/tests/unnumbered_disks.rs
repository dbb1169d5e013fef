//! Tests installs and reinstalls on disks that have neither a serial number nor a WWN.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, World};
use crate::api::node::NodeAction;
use crate::config::checked::DiskRule;
use crate::machines::disks::{choose, locate_install, plan_of};
use muster_protocol::hello::{Answer, wait};
use muster_protocol::ids::{Digest, Number};
use muster_protocol::inventory::{Disk, SERIAL_HINT};
use muster_protocol::order::Wipe;

fn blank_at(port: u8) -> Disk {
    let mut disk = Sim::new(4, 4).inventory.disks.remove(0);
    disk.id.serial = None;
    disk.id.path = Some(format!("pci-0000:00:05.0-scsi-0:0:{port}"));
    disk
}

fn marked_at(port: u8, order: Number) -> Disk {
    Disk { marker_order: Some(order), contents: None, ..blank_at(port) }
}

fn worker_with(disks: &[Disk]) -> Sim {
    let mut worker = Sim::new(4, 4);
    worker.inventory.disks = disks.into();
    worker
}

/// A worker that was installed at port 0, and has restarted with `disks`.
fn installed_worker(disks: impl Fn(Number) -> Vec<Disk>) -> (Servers, Sim, Number) {
    let mut servers = Servers::new();
    let mut worker = worker_with(&[blank_at(0)]);
    let order = servers.world.order(&worker);
    assert_eq!((order.disk, order.wipe), (blank_at(0).id, Wipe::OnlyEmpty));
    worker.install(&servers.world.trust, order.number);
    worker.inventory.disks = disks(order.number);
    assert_eq!(servers.world.hello(&worker), Answer::Boot);
    servers.nodes = vec!["s1", "w"];
    servers.first_is_well();
    while servers.does().is_some() {}
    servers.worker(&worker, 1, false);
    (servers, worker, order.number)
}

#[test]
fn a_plan_id_chooses_one_of_two_equal_disks() {
    let mut world = World::ready();
    let worker = worker_with(&[blank_at(0), blank_at(1)]);
    assert_eq!(world.wait_code(&worker), wait::NO_DISK);
    world.install("w", plan_of(&blank_at(1))).unwrap();
    assert_eq!(world.order(&worker).disk, blank_at(1).id);
}

#[test]
fn data_needs_a_confirmation_that_no_other_disk_inherits() {
    let with_data = |port, data| {
        let mut disk = blank_at(port);
        let contents = disk.contents.as_mut().unwrap();
        contents.empty = false;
        contents.evidence = Digest([data; 32]);
        worker_with(&[disk])
    };
    let mut world = World::ready();
    let worker = with_data(0, 1);
    assert_eq!(world.wait_code(&worker), wait::DISK_NOT_EMPTY);
    world.install("w", plan_of(&worker.inventory.disks[0])).unwrap();
    assert_eq!(world.wait_code(&with_data(0, 2)), wait::DISK_NOT_EMPTY);
    assert_eq!(world.wait_code(&with_data(1, 1)), wait::DISK_NOT_EMPTY);
    world.order(&worker);
}

#[test]
fn each_refusal_says_how_to_set_a_serial_number() {
    let mut from_old_agent = blank_at(0);
    from_old_agent.id.path = None;
    for (rule, disks) in [
        (DiskRule::Only, vec![from_old_agent]),
        (DiskRule::Only, vec![blank_at(0), blank_at(1)]),
        (DiskRule::Largest, vec![blank_at(0), blank_at(1)]),
        (DiskRule::Serial("drive-scsi0".into()), vec![blank_at(0)]),
    ] {
        let refusal = choose(&rule, &[], &disks).unwrap_err().to_string();
        assert!(refusal.contains(SERIAL_HINT), "{refusal}");
    }
}

#[test]
fn an_interrupted_install_resumes_only_on_the_disk_with_its_marker() {
    let mut world = World::ready();
    let worker = worker_with(&[blank_at(0)]);
    let order = world.order(&worker);
    world.claim(&worker, &order);
    assert_eq!(world.wait_code(&worker_with(&[blank_at(0), marked_at(1, order.number)])), wait::NO_DISK);
    assert_eq!(world.order(&worker_with(&[marked_at(0, order.number), blank_at(1)])), order);
}

#[test]
fn a_reinstall_follows_the_marker_and_not_the_port() {
    let (mut servers, mut worker, first) = installed_worker(|order| vec![blank_at(0), marked_at(1, order)]);
    let plan = servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    assert_eq!(plan.disk, Some(marked_at(1, first).to_string()));
    servers.worker_leaves(&worker);

    let mut grown = marked_at(2, first);
    grown.id.size_bytes *= 2;
    let mut numbered = marked_at(2, first);
    numbered.id.path = None;
    numbered.id.serial = Some("system".into());
    // Each change comes after an order for the previous state.
    for disk in [marked_at(1, first), marked_at(2, first), grown, numbered] {
        worker.inventory.disks[1] = disk.clone();
        let order = servers.world.order(&worker);
        assert_eq!((&order.disk, order.replaces), (&disk.id, Some(first)));
        assert_eq!(servers.world.order(&worker), order);
    }
}

#[test]
fn a_node_with_a_copy_of_its_disk_boots_but_is_not_reinstalled() {
    let with_copy = |order| vec![marked_at(0, order), marked_at(1, order)];
    let (mut servers, _, _) = installed_worker(with_copy);
    let refusal = servers.order("w", &ask(NodeAction::Reinstall)).unwrap_err().to_string();
    assert!(refusal.contains("several disks hold a copy"), "{refusal}");

    let (mut servers, mut worker, first) = installed_worker(|order| vec![marked_at(0, order)]);
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    servers.worker_leaves(&worker);
    servers.world.order(&worker);
    worker.inventory.disks = with_copy(first);
    assert_eq!(servers.world.hello(&worker), Answer::Boot);
}

#[test]
fn the_marker_overrules_only_qemus_default_serial_numbers() {
    let order = Number::default();
    for (serials, located) in [(["QM00001", "QM00003"], 1), (["S1", "S3"], 0)] {
        let mut disks = [blank_at(0), marked_at(1, order)];
        for (disk, serial) in disks.iter_mut().zip(serials) {
            disk.id.path = None;
            disk.id.serial = Some(serial.into());
        }
        assert_eq!(locate_install(order, &disks[0].id, &disks), Ok(&disks[located].id));
    }
}
