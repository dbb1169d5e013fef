//! Tests machines that keep their own system: they join like others, are never installed, and get their
//! system back when they are removed.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, World};
use crate::api::node::NodeAction;
use crate::boot::table::System;
use crate::cluster::record::Cluster;
use crate::config::checked::Os;
use crate::store::events;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::hello::{Answer, wait};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::signed::{Recipient, SignedBy};
use muster_protocol::sync::SyncRequest;

/// A cluster, and a worker that keeps its system.
fn scene() -> (Servers, Sim) {
    let mut servers = Servers::new();
    let worker =
        servers.world.core.cx.config.machines.iter_mut().find(|machine| machine.name.as_str() == "w");
    worker.unwrap().os = Os::Keep;
    let machine = Sim { adopted: true, ..Sim::new(4, 4) };
    (servers, machine)
}

#[test]
fn an_adopted_machine_gets_a_manifest_and_no_order() {
    let (mut servers, machine) = scene();
    let reasons = |servers: &Servers| {
        let status = servers.world.core.sources().status(servers.world.now).unwrap();
        status.machines.into_iter().find(|part| part.name == "w").unwrap().reasons.join(", ")
    };
    assert!(reasons(&servers).contains("muster adopt w --ssh USER@HOST"));
    assert_eq!(servers.world.hello(&machine), Answer::Boot, "the window takes its key");
    let reply = servers.world.sync(&machine, &machine.request("w", 1));
    let manifest =
        reply.manifest.unwrap().verify(SignedBy::Online(&servers.world.trust), &Recipient::default());
    assert_eq!(manifest.unwrap().get().node.as_str(), "w");
    assert_eq!(reasons(&servers), "");

    // For the boot image, its disk is empty. And the window is open.
    let booted = Sim { adopted: false, ..machine.clone() };
    assert_eq!(servers.world.wait_code(&booted), wait::INSTALL_BY_HAND);
    assert!(servers.order("w", &ask(NodeAction::Reinstall)).is_err());
    let (now, person) = (servers.world.now, servers.world.person());
    assert!(servers.world.core.install(now, person, &"w".parse().unwrap(), None).is_err());
    let table = servers.world.core.boot_table().unwrap();
    assert_eq!(table.machines[&machine.inventory.nics[0].mac].system, System::Keep);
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
    servers.first_answers(Vec::new());
    while servers.does().is_some() {}
    servers.worker(&machine, 1, false);
    let plan = servers.order("w", &ask(NodeAction::Remove)).unwrap();
    assert!(
        plan.keeps_system && plan.steps.last().unwrap().contains("uninstalling k3s and the agent"),
        "{plan:?}"
    );

    let tick = |servers: &mut Servers| {
        servers.world.pass(100);
        servers.world.core.tick(servers.world.now).unwrap();
        servers.world.core.tick(servers.world.now).unwrap();
    };
    servers.worker(&machine, 2, false);
    assert!(matches!(servers.does(), Some(Action::Drain { .. })));
    servers.worker(&machine, 3, false);
    tick(&mut servers);
    let told = servers.worker(&machine, 4, false);
    assert!(matches!(told[..], [(_, Action::StopK3s)]), "{told:?}");
    servers.worker(&machine, 5, true);
    assert!(matches!(servers.does(), Some(Action::DeleteNode { .. })));
    servers.nodes = vec!["s1"];
    servers.first_answers(Vec::new());
    servers.worker(&machine, 6, true);
    tick(&mut servers);
    let told = servers.worker(&machine, 7, true);
    let (fence, _) = told.into_iter().find(|(_, action)| *action == Action::Leave).unwrap();
    assert!(servers.order("w", &ask(NodeAction::Cancel)).is_err(), "it cannot be stopped half-way");

    let row = |servers: &Servers| {
        let view = servers.world.core.cx.store.view().unwrap();
        crate::machines::known::machine_row(&view, &"w".parse().unwrap()).unwrap()
    };
    assert!(row(&servers).admitted.is_some());
    let results = vec![CommandResult { fence, outcome: Ok("done".into()) }];
    servers.world.sync(&machine, &SyncRequest { held: true, results, ..machine.request("w", 8) });
    tick(&mut servers);
    assert!(
        servers.world.core.cluster.record().workers.is_empty(),
        "{:?}",
        servers.world.core.cluster.record().workers
    );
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
    let (person, key, w) = (servers.world.person(), new.key.public().fingerprint(), "w".parse().unwrap());
    let refused = servers.world.core.approve(servers.world.now, person, &w, key, true).unwrap_err();
    // It has not reported since the restart, but its row says that it was adopted.
    servers.world = servers.world.restart();
    servers.world.core.cx.config.machines.iter_mut().for_each(|machine| machine.os = Os::Keep);
    servers.world.pass(40_000);
    servers.first_answers(Vec::new());
    assert!(servers.follow_hint(&refused.to_string()).unwrap().keeps_system);
    assert!(servers.deletes_a_node());
    servers.nodes = vec!["s1"];
    assert_eq!(servers.does(), None);
    let events = events::of(&servers.world.core.cx.store.view().unwrap(), events::CLUSTER).unwrap();
    assert!(events.iter().any(|event| event.what.contains("run `muster-agent leave` on it")), "{events:?}");
    servers.world.core.approve(servers.world.now, person, &w, key, false).unwrap();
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
    let name: NodeName = "s1".parse().unwrap();
    let (now, person, key) = (world.now, world.person(), second.key.public().fingerprint());
    world.core.cluster.record_mut().cluster =
        Cluster::Initialising { node: name.clone(), nonce: [1; 16], installation: Number::default() };
    let refused = world.core.approve(now, person, &name, key, true).unwrap_err().to_string();
    assert!(refused.contains("muster cluster init --abandon s1"), "{refused}");
    world.core.cluster.record_mut().cluster = Cluster::None;
    world.core.approve(now, person, &name, key, true).unwrap();
}
