//! Tests a `cluster.toml` that gets its machines one by one: the cluster is created once, and only with all its servers.

use super::cluster::Servers;
use super::restore::order;
use super::sim::{Sim, TOML, World};
use crate::cluster::controller::Request;
use crate::cluster::record::Cluster;
use crate::config;
use crate::core::apply::in_force;
use crate::store::rows::APPLIED;
use muster_protocol::etcd::{GateRecord, ServerReport};
use muster_protocol::grant::Start;

const NAMES: [&str; 4] = ["s1", "s2", "s3", "w"];

/// The file with these of its machines, counted from 1.
pub(super) fn file(machines: &[u8]) -> String {
    let parts: Vec<&str> = TOML.split("[[machine]]").collect();
    [0].iter().chain(machines).map(|n| parts[usize::from(*n)]).collect::<Vec<_>>().join("[[machine]]")
}

pub(super) fn single(machines: &[u8]) -> String {
    file(machines).replace("[cluster]", "[cluster]\ntopology = \"single\"")
}

/// Installed machines that ask for a grant.
struct Growing {
    world: World,
    machines: Vec<(u8, Sim)>,
    sequence: u64,
}

impl Growing {
    /// Declares and installs them one by one. No k3s may start.
    fn with(machines: &[u8]) -> Self {
        let mut it = Self { world: World::ready(), machines: Vec::new(), sequence: 0 };
        it.world.apply(&file(&[]), false).unwrap();
        for (at, n) in machines.iter().enumerate() {
            assert!(it.grants().is_empty());
            it.world.apply(&file(&machines[..=at]), false).unwrap();
            it.machines.push((*n, it.world.installed(*n)));
        }
        it
    }

    /// Who may create the cluster, after all have reported twice.
    fn grants(&mut self) -> Vec<u8> {
        let mut granted = Vec::new();
        for (n, sim) in self.machines.iter().chain(&self.machines) {
            self.sequence += 1;
            let Some(grant) = self.world.grant(sim, NAMES[usize::from(*n) - 1], self.sequence) else {
                continue;
            };
            assert!(matches!(grant.start, Start::Init { .. }));
            granted.push(*n);
        }
        self.world.tick_after(1_000);
        granted.dedup();
        granted
    }
}

#[test]
fn the_cluster_is_created_when_the_last_server_is_declared_and_earlier_nodes_know_all_servers() {
    for (machines, first) in [([1, 2, 3, 4], 1), ([4, 2, 1, 3], 2)] {
        let last_server = machines.iter().rposition(|n| *n != 4).unwrap();
        let mut it = Growing::with(&machines[..=last_server]);
        assert_eq!(it.grants(), [first]);
        for machine in &it.world.core.cx.config.machines {
            assert_eq!(it.world.manifest(&machine.name).unwrap().k3s.servers.len(), 3);
        }
        // The grant is out.
        let refused = it.world.apply(&single(&[]), true).unwrap_err().to_string();
        assert!(refused.contains("needs one server, not 0"), "{refused}");
        it.world.apply(&file(&machines), false).unwrap();
        assert_eq!(it.grants(), [first]);
    }
}

#[test]
fn the_status_counts_the_missing_servers_and_no_repair_creates_the_cluster() {
    let mut it = Growing::with(&[4, 1, 2]);
    let s2 = "s2".parse().unwrap();
    it.world.request(&Request::Without(&s2)).unwrap();
    for request in [Request::Restore(&order("s1", "v1.36.3+k3s1")), Request::Recovered(&s2)] {
        let refused = it.world.request(&request).unwrap_err().to_string();
        assert!(refused.contains("lacks 1 of the cluster's servers"), "{refused}");
    }
    assert!(it.grants().is_empty());
    assert_eq!(it.world.core.cluster.record().cluster, Cluster::None);
    let status = it.world.status();
    assert_eq!(status.cluster.missing_servers, 1);
    let reasons = status.machines[1].reasons.join("; ");
    assert!(reasons.contains("waiting for 1 more server in cluster.toml (hint: muster"), "{reasons}");
}

#[test]
fn until_then_topology_machines_and_the_options_of_k3s_can_change() {
    let mut it = Growing::with(&[1, 2]);
    let other = single(&[1]).replace("[kata]", "extra = { flannel-backend = \"wireguard-native\" }\n[kata]");
    it.world.apply(&other, false).unwrap();
    assert_eq!(it.grants(), [1]);
    assert!(!it.world.core.knows(&it.machines[1].1.key.public()).unwrap());
    let grown = it.world.apply(&other.replace("single", "ha"), true).unwrap_err().to_string();
    assert!(grown.contains("needs 3 or 5 servers, not 1"), "{grown}");
}

#[test]
fn a_server_that_is_taken_out_and_declared_again_must_report_again() {
    let mut it = Growing::with(&[1]);
    assert!(it.grants().is_empty());
    it.world.apply(&file(&[]), false).unwrap();
    it.world.apply(&single(&[1]), false).unwrap();
    assert!(it.grants().is_empty());
    assert_eq!(it.world.core.cluster.record().cluster, Cluster::None);
}

#[test]
fn a_cluster_that_exists_refuses_too_few_servers() {
    let mut world = Servers::new().world;
    let too_few = file(&[1, 2, 4]);
    assert!(world.apply(&too_few, true).unwrap_err().to_string().contains("needs 3 or 5 servers, not 2"));
    let store = &world.core.cx.store;
    store.write(|tx| tx.delete(APPLIED, "config")).unwrap();
    let started = in_force(store, "lab", Ok(config::parse("t", &too_few).unwrap()), 1);
    assert!(started.unwrap_err().to_string().contains("needs 3 or 5 servers, not 2"));

    // A backup from before the cluster knows nothing of it, but a server does.
    let Growing { mut world, machines, .. } = Growing::with(&[1]);
    let mut request = machines[0].1.request("s1", 1);
    let record = GateRecord::Initialising { nonce: [1; 16] };
    request.server = Some(ServerReport { record, ..ServerReport::blank() });
    world.sync(&machines[0].1, &request);
    assert!(world.apply(&file(&[]), true).is_err() && world.apply(TOML, true).is_ok());
}

#[test]
fn a_virtual_address_needs_no_server_yet() {
    let vip = file(&[]).replace("[kata]", "registration = \"vip:10.77.0.10\"\nmove_vip = true\n[kata]");
    assert_eq!(config::parse("t", &vip).unwrap().missing_servers(), 3);
}
