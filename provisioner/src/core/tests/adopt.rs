//! Tests machines that keep their own system: they join like others, are never installed, and get their
//! system back when they are removed.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, World};
use crate::api::node::NodeAction;
use crate::boot::table::System;
use crate::cluster::record::Cluster;
use crate::config::checked::Os;
use crate::machines::known::machine_row;
use crate::store::events;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::hello::{Answer, wait};
use muster_protocol::ids::Number;
use muster_protocol::sync::SyncRequest;

/// A cluster, and a worker that keeps its system.
fn scene() -> (Servers, Sim) {
    let mut servers = Servers::new();
    servers.world.core.cx.config.machines[3].os = Os::Keep;
    (servers, Sim { adopted: true, ..Sim::new(4, 4) })
}

#[test]
fn an_adopted_machine_gets_a_manifest_and_no_order() {
    let (mut servers, machine) = scene();
    let reasons = |servers: &Servers| servers.world.part("w").reasons.join(", ");
    assert!(reasons(&servers).contains("muster adopt w --ssh USER@HOST"));
    assert_eq!(servers.world.hello(&machine), Answer::Boot, "the window takes its key");
    let reply = servers.world.sync(&machine, &machine.request("w", 1));
    assert_eq!(servers.world.verified(&reply.manifest.unwrap()).node.as_str(), "w");
    assert_eq!(reasons(&servers), "");

    // For the boot image, its disk is empty. And the window is open.
    let booted = Sim { adopted: false, ..machine.clone() };
    assert_eq!(servers.world.wait_code(&booted), wait::INSTALL_BY_HAND);
    assert!(servers.order("w", &ask(NodeAction::Reinstall)).is_err());
    assert!(servers.world.install("w", None).is_err());
    assert_eq!(servers.world.system_of_worker(), System::Keep);
}

#[test]
fn what_muster_has_installed_boots_though_its_class_keeps_its_system_now() {
    let mut servers = Servers::new();
    let machine = servers.world.installed(4);
    servers.world.core.cx.config.machines.iter_mut().for_each(|machine| machine.os = Os::Keep);
    assert_eq!(servers.world.hello(&machine), Answer::Boot);
    assert!(servers.world.sync(&machine, &machine.request("w", 1)).manifest.is_some());
}

#[test]
fn a_removed_machine_is_given_back_before_its_key_is_forgotten() {
    let (mut servers, machine) = scene();
    assert_eq!(servers.world.hello(&machine), Answer::Boot);
    servers.nodes = vec!["s1", "w"];
    servers.first_is_well();
    while servers.does().is_some() {}
    servers.worker(&machine, 1, false);
    let plan = servers.order("w", &ask(NodeAction::Remove)).unwrap();
    assert!(
        plan.keeps_system && plan.steps.last().unwrap().contains("uninstalling k3s and the agent"),
        "{plan:?}"
    );

    let told = servers.worker_leaves(&machine);
    let (fence, _) = told.into_iter().find(|(_, action)| *action == Action::Leave).unwrap();
    assert!(servers.order("w", &ask(NodeAction::Cancel)).is_err(), "it cannot be stopped half-way");

    let row = |servers: &Servers| machine_row(&servers.world.view(), &"w".parse().unwrap()).unwrap();
    assert!(row(&servers).admitted.is_some());
    let results = vec![CommandResult { fence, outcome: Ok("done".into()) }];
    servers.world.sync(&machine, &SyncRequest { held: true, results, ..machine.request("w", 8) });
    servers.world.tick_after(100);
    servers.world.tick_after(0);
    assert_eq!(servers.world.core.cluster.record().workers, []);
    assert_eq!((row(&servers).admitted, row(&servers).installed), (None, false));
}

#[test]
fn an_adopted_machine_is_given_back_before_muster_installs_it() {
    let (mut servers, machine) = scene();
    assert_eq!(servers.world.hello(&machine), Answer::Boot);
    servers.worker(&machine, 1, false);
    servers.world.core.cx.config.machines.iter_mut().for_each(|machine| machine.os = Os::Muster);
    let refused = servers.order("w", &ask(NodeAction::Reinstall)).unwrap_err().to_string();
    let plan = servers.follow_hint(&refused).unwrap();
    assert!(plan.keeps_system, "{refused}");
}

#[test]
fn an_adopted_machine_with_a_new_disk_is_adopted_again_as_the_hint_says() {
    let (mut servers, old) = scene();
    assert_eq!(servers.world.hello(&old), Answer::Boot);
    servers.nodes = vec!["s1", "w"];
    while servers.does().is_some() {}
    servers.worker(&old, 1, false);
    servers.loses("w");

    let new = Sim { key: Sim::new(9, 4).key, ..old };
    assert_eq!(servers.world.wait_code(&new), wait::OTHER_KEY);
    let refused = servers.world.approve("w", &new, true).unwrap_err();
    // It has not reported since the restart, but its row says that it was adopted.
    servers.world = servers.world.restart();
    servers.world.core.cx.config.machines.iter_mut().for_each(|machine| machine.os = Os::Keep);
    servers.world.pass(40_000);
    servers.first_is_well();
    assert!(refused.to_string().ends_with("hint: muster adopt w --ssh USER@HOST"), "{refused}");
    // That command sends these requests.
    assert!(servers.order("w", &ask(NodeAction::Remove)).unwrap().keeps_system);
    servers.drops_the_worker();
    assert_ne!(servers.world.events_with(events::CLUSTER, "run `muster-agent leave` on it"), 0);
    servers.world.approve("w", &new, false).unwrap();
    assert_eq!(servers.world.hello(&new), Answer::Boot);
}

/// The disk on which the cluster was made may come back.
#[test]
fn an_adopted_server_with_another_disk_does_not_begin_the_cluster_again() {
    let mut world = World::ready();
    world.core.cx.config.machines[0].os = Os::Keep;
    let (first, second) = (Sim { adopted: true, ..Sim::new(1, 1) }, Sim { adopted: true, ..Sim::new(9, 1) });
    assert_eq!(world.hello(&first), Answer::Boot);
    assert_eq!(world.wait_code(&second), wait::OTHER_KEY);
    world.core.cluster.record_mut().cluster = Cluster::Initialising {
        node: "s1".parse().unwrap(),
        nonce: [1; 16],
        installation: Number::default(),
    };
    let refused = world.approve("s1", &second, true).unwrap_err().to_string();
    assert!(refused.contains("muster cluster init --abandon s1"), "{refused}");
    world.core.cluster.record_mut().cluster = Cluster::None;
    world.approve("s1", &second, true).unwrap();
}
