//! Tests when the cluster may be restored from a snapshot or given up, through the whole core.

use super::cluster::Servers;
use super::sim::{Sim, TOML, World};
use crate::api::artifacts::ArtifactKind;
use crate::api::recovery::RestoreOrder;
use crate::cluster::controller::Request;
use crate::cluster::life::SILENCE_MS;
use crate::cluster::record::Cluster;
use crate::cluster::versions::outdated;
use crate::config::checked::{Os, Topology};
use crate::machines::{known, pinned};
use crate::store::Tx;
use crate::store::rows::COUNTERS;
use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::ids::Digest;
use muster_protocol::snapshot::FromSnapshot;
use muster_protocol::status::{K3sSeen, State};
use muster_protocol::wire;

const K3S: &str = "v1.36.3+k3s1";

pub(super) fn order(first: &str, k3s: &str) -> RestoreOrder {
    let keys = wire::decode(&[[1].as_slice(), &[0; 54]].concat()).unwrap();
    let from = FromSnapshot { digest: Digest([5; 32]), bytes: 9, keys };
    RestoreOrder { first: first.parse().unwrap(), k3s: k3s.into(), from }
}

impl World {
    /// Orders a restore from a snapshot that this k3s has taken.
    fn restore(&mut self, k3s: &str) -> Result<(), String> {
        self.request(&Request::Restore(&order("s1", k3s))).map_err(|why| why.to_string())
    }

    fn worker_reports(&mut self, worker: &Sim, reaches_api: bool) {
        let mut request = worker.request("w", self.now.mono_ms);
        request.status.evidence.balancer = Some(reaches_api);
        self.sync(worker, &request);
    }
}

/// The world of a cluster whose only server is s1.
fn single() -> World {
    let mut world = Servers::new().world;
    world.core.cx.config.machines.drain(1..3);
    world.core.cx.config.topology = Topology::Single;
    world
}

#[test]
fn a_restore_waits_for_two_minutes_of_silence_and_says_when_each_server_was_heard() {
    let mut world = Servers::new().world;
    world.pass(20_000);
    let told = world.restore(K3S).unwrap_err();
    assert!(told.contains("`s1` last reported 20 s ago") && told.contains("in 100 s"), "{told}");
    world.pass(99_999);
    assert!(world.restore(K3S).is_err());
    world.pass(1);
    assert_eq!(world.restore(K3S), Ok(()));
}

#[test]
fn a_provisioner_that_has_just_started_waits_as_long() {
    let mut world = Servers::new().world.restart();
    world.now.mono_ms = 20_000;
    let told = world.restore(K3S).unwrap_err();
    assert!(told.contains("`s3` has not reported since the provisioner started 20 s ago"), "{told}");
    world.now.mono_ms = SILENCE_MS;
    assert_eq!(world.restore(K3S), Ok(()));
}

#[test]
fn a_restore_is_refused_while_a_worker_reaches_the_api() {
    let mut world = Servers::new().world;
    let worker = world.installed(4);
    world.pass(600_000);
    world.worker_reports(&worker, true);
    assert!(world.restore(K3S).unwrap_err().contains("`w` has reached k3s on a server"));
    world.pass(20_000);
    world.worker_reports(&worker, false);
    assert!(world.restore(K3S).unwrap_err().contains("`w` last reached a server 20 s ago"));
    world.pass(100_000);
    world.worker_reports(&worker, false);
    assert_eq!(world.restore(K3S), Ok(()));
}

#[test]
fn a_server_that_boots_its_old_disk_is_alive_and_one_with_an_empty_disk_needs_no_waiting() {
    let mut world = Servers::new().world;
    let (empty, mut old) = (Sim::new(1, 1), Sim::new(1, 1));
    old.install(&world.trust, Default::default());
    world.pass(600_000);
    world.hello(&old);
    assert!(world.restore(K3S).unwrap_err().contains("`s1` last reported 0 s ago"));
    world.core.cx.config.machines[0].os = Os::Keep;
    world.hello(&empty);
    assert!(world.restore(K3S).is_err(), "the boot image knows nothing of a system that is not Muster's");
    world.core.cx.config.machines[0].os = Os::Muster;
    world.hello(&empty);
    assert_eq!(world.restore(K3S), Ok(()));
}

#[test]
fn the_cluster_of_the_only_server_is_abandoned_by_the_same_rule() {
    let (mut world, s1) = (single(), "s1".parse().unwrap());
    world.pass(20_000);
    assert!(world.request(&Request::Abandon(&s1)).unwrap_err().to_string().contains("may still be alive"));
    world.hello(&Sim::new(1, 1));
    world.request(&Request::Abandon(&s1)).unwrap();
}

/// For each server, whether a restore on it would repeat etcd's IDs.
fn used_servers(world: &World) -> Vec<bool> {
    let ids = world.core.etcd_ids(world.now).unwrap();
    ids.after_restore.values().map(|id| ids.used.contains(id)).collect()
}

#[test]
fn the_ids_of_finished_restores_are_remembered() {
    let mut world = Servers::new().world;
    world.pass(600_000);
    world.restore(K3S).unwrap();
    assert_eq!(used_servers(&world), [false; 3], "an unfinished restore may be repeated");
    for cluster_id in world.core.etcd_ids(world.now).unwrap().after_restore.into_values().take(2) {
        let identity = ClusterIdentity { ca: Digest([1; 32]), cluster_id };
        world.core.cluster.record_mut().cluster = Cluster::Up { identity };
        world.restore(K3S).unwrap();
    }
    assert_eq!(used_servers(&world.restart()), [true, true, false]);
}

#[test]
fn a_record_from_an_older_release_or_a_backup_counts_the_servers_that_it_may_have_used() {
    let mut world = Servers::new().world;
    world.pass(600_000);
    world.request(&Request::Restore(&order("s3", K3S))).unwrap();
    world.core.cluster.record_mut().former_etcd_ids = None;
    assert_eq!(used_servers(&world), [true, false, false]);
    world.core.cluster.record_mut().is_unconfirmed = true;
    assert_eq!(used_servers(&world), [true, false, true]);
}

/// The k3s that each installed machine is told to run.
fn versions(world: &World) -> Vec<String> {
    let installed = pinned::installed(&world.view(), &world.core.cx.config).unwrap();
    installed.into_values().map(|has| has.k3s).collect()
}

/// Ends all upgrades that are due. Returns how many there were.
fn upgrade(world: &World) -> usize {
    let cx = &world.core.cx;
    let installed = pinned::installed(&cx.store.view().unwrap(), &cx.config).unwrap();
    let due = outdated(&cx.config, &Default::default(), &installed, false).1;
    for node in &due {
        cx.store
            .write(|tx| known::update(tx, &node.node, |row| row.versions = Some(node.to.clone())))
            .unwrap();
    }
    due.len()
}

#[test]
fn after_a_restore_from_a_distant_k3s_the_hints_lead_all_nodes_to_one_version() {
    const V34: &str = "v1.34.1+k3s1";
    const V38: &str = "v1.38.1+k3s1";
    for (snapshot, hint, steps) in [
        (V34, "to a release of v1.35", ["v1.35.1+k3s1", K3S]),
        (V38, "by one minor version at a time", ["v1.37.1+k3s1", V38]),
    ] {
        let mut world = Servers::new().world;
        world.installed(4);
        world.pass(600_000);
        assert_eq!(world.restore(snapshot), Ok(()));
        assert_eq!(versions(&world), [snapshot, snapshot, snapshot, K3S]);
        assert_eq!(upgrade(&world), 0, "k3s never skips a minor version and never goes back");
        world.tick_after(0);
        let told = world.core.cluster.waiting()[&"s1".parse().unwrap()].to_string();
        assert!(told.contains(hint), "{told}");
        let below_all = world.apply(&TOML.replace(K3S, "v1.33.1+k3s1"), true).unwrap_err().to_string();
        assert!(below_all.contains("cannot be downgraded"), "{below_all}");
        world.register(ArtifactKind::K3s, snapshot);
        for step in steps {
            world.register(ArtifactKind::K3s, step);
            world.apply(&TOML.replace(K3S, step), false).unwrap();
            upgrade(&world);
        }
        assert_eq!(versions(&world), [steps[1]; 4]);
        let back = world.apply(&TOML.replace(K3S, steps[0]), true).unwrap_err().to_string();
        assert!(back.contains("cannot be downgraded"), "{back}");
    }
}

#[test]
fn a_restored_provisioner_upgrades_a_node_whose_k3s_it_has_neither_noted_nor_fetched() {
    let (Servers { mut world, .. }, worker) = Servers::with_worker();
    let forget = |tx: &mut Tx| {
        tx.put(COUNTERS, "generation", &1)?;
        known::update(tx, &"w".parse().unwrap(), |row| row.versions = None)
    };
    world.core.cx.store.write(forget).unwrap();
    let mut request = worker.request("w", world.now.mono_ms);
    request.status.evidence.k3s = Some(K3sSeen {
        version: "v1.36.1+k3s1".into(),
        unit: "active".into(),
        restarts: 0,
        started_ms: None,
    });
    world.sync(&worker, &request);
    assert_eq!(upgrade(&world), 1);
}

#[test]
fn the_only_server_is_installed_with_a_k3s_that_can_start_from_the_snapshot() {
    for (snapshot, gets) in [("v1.34.1+k3s1", "v1.34.1+k3s1"), ("v1.35.1+k3s1", K3S)] {
        let mut world = single();
        world.pass(600_000);
        world.restore(snapshot).unwrap();
        let cx = &world.core.cx;
        let versions = pinned::of_install(&cx.store.view().unwrap(), &cx.config, &cx.config.machines[0]);
        assert_eq!(versions.unwrap().k3s, gets);
    }
}

#[test]
fn a_wiped_server_is_not_shown_with_the_state_of_its_old_system() {
    let mut world = World::ready();
    let server = world.installed(1);
    let state = |world: &World| world.status().machines[0].state.to_string();
    let report = |world: &mut World, sequence| {
        let mut request = server.request("s1", sequence);
        request.status.state = State::Ready.into();
        world.sync(&server, &request);
    };
    report(&mut world, 1);
    world.pass(600_000);
    world.hello(&Sim::new(1, 1));
    assert!(["netbooted", "waiting"].contains(&&*state(&world)), "{}", state(&world));
    report(&mut world, 2);
    world.hello(&Sim { adopted: true, ..server.clone() });
    assert_eq!(state(&world), "ready");
}
