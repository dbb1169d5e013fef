//! Tests that a report does not read all machines, and that nodes get each new roster all the same.

use super::sim::{Sim, World};
use crate::context::Requester;
use crate::store::Table;
use muster_protocol::roster::Roster;

/// Reports, and accepts the roster of the reply.
fn new_roster(world: &mut World, machine: &mut Sim) -> Option<Roster> {
    let signed = world.sync(machine, &machine.request("s1", 1)).roster?;
    let roster = world.verified(&signed);
    machine.seen.roster = roster.version;
    Some(roster)
}

#[test]
fn a_report_reads_no_other_machine_unless_the_roster_may_have_changed() {
    let mut world = World::ready();
    let mut server = world.installed(1);
    assert_eq!(new_roster(&mut world, &mut server).unwrap().nodes.len(), 1);
    assert_eq!(new_roster(&mut world, &mut server), None);

    let worker = world.installed(4);
    assert_eq!(new_roster(&mut world, &mut server).unwrap().nodes.len(), 2);
    assert_eq!(new_roster(&mut world, &mut server), None);
    assert!(world.sync(&worker, &worker.request("w", 1)).roster.is_some(), "a node that lacks it gets it");
    assert_eq!(new_roster(&mut world, &mut server), None);

    let address = [10, 77, 0, 101];
    let moved = Requester { address: address.into(), ..worker.requester() };
    world.core.sync(world.now, &moved, &worker.request("w", 2)).unwrap();
    let nodes = new_roster(&mut world, &mut server).unwrap().nodes;
    assert!(nodes.iter().any(|node| node.address == Some(address.into())));
    assert_eq!(new_roster(&mut world, &mut server), None);

    // Reading the worker's row now fails. After half an hour, the report also saves when the server was last seen.
    world.core.cx.store.write(|tx| tx.put_timestamp(Table::new("machines"), "w", &0)).unwrap();
    world.pass(31 * 60_000);
    assert_eq!(new_roster(&mut world, &mut server), None);
}
