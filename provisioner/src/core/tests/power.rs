//! Tests what the provisioner allows when machines are switched off.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::World;
use crate::api::node::NodeAction::{CutPower, Reboot, Reinstall, ShutDown};
use muster_protocol::grant::Action;

#[test]
fn a_server_keeps_its_power_where_it_may_not_restart() {
    let mut servers = Servers::new();
    let mut refusal = |action| servers.order("s1", &ask(action)).unwrap_err().to_string();
    assert_eq!(refusal(CutPower), refusal(Reboot));
}

#[test]
fn power_may_be_cut_where_no_quorum_depends_on_it() {
    let mut servers = Servers::new();
    let _worker = servers.world.installed(4);
    servers.order("w", &ask(Reinstall)).unwrap();
    let plan = servers.order("w", &ask(CutPower)).expect("a worker may hang in the middle of a change");
    assert_eq!(plan.command, None, "the operator's own command does it");

    let mut world = World::ready();
    let (now, person) = (world.now, world.person());
    for name in ["s1", "s2"] {
        world
            .core
            .act_on_node(now, person, &name.parse().unwrap(), &ask(CutPower))
            .expect("there is no cluster");
    }
}

#[test]
fn the_last_server_is_shut_down_too_but_nothing_during_a_change() {
    let mut servers = Servers::new();
    let _worker = servers.world.installed(4);
    servers.order("s1", &ask(ShutDown)).unwrap();
    servers.first_answers(Vec::new());
    assert!(servers.ordered.iter().any(|(_, action)| *action == Action::ShutDown));
    servers.order("w", &ask(Reinstall)).unwrap();
    let told = servers.order("s1", &ask(ShutDown)).unwrap_err().to_string();
    assert!(told.contains("muster node cancel w"), "{told}");
}
