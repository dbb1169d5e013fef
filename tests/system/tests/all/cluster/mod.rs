//! Tests that three servers become one k3s cluster and stay one. `muster serve`, `muster-agent node`, the gate, the
//! unit files and etcd are real. k3s is the stand-in.
//!
//! After power-on, the tests do not help the machines unless they say so.

/// Three disruptions are requested at once.
mod at_once;
/// An old copy of the store is put back while a server joins.
mod copies;
/// Asks etcd all the time, and changes its member list.
mod etcd;
/// Faults while a server is replaced.
mod faults;
/// Joins that are interrupted.
mod joins;
/// A cluster is made, fails in many ways, and is never made again.
mod made;
/// Machines are declared one by one.
mod one_by_one;
/// All machines are stopped and started, and lose their power.
mod power;
/// Asks all nodes on the LAN.
mod question;
/// A random operator and random faults, with real Kubernetes.
mod random;
/// Most servers are lost.
mod recover;
/// Images from a private registry.
pub(crate) mod registries;
/// Servers are replaced while a client writes.
mod replace;
/// The provisioner is lost and restored.
mod restored;
/// Runs several of these modules on one cluster.
mod shared;
/// A power cut truncates what k3s has unpacked.
pub(crate) mod unpacked;
/// k3s gets a new version.
mod upgrade;
/// The address of the API moves.
mod vip;

use etcd::Etcd;
use muster_agent::node::k3s::gate::record::GateState;
use muster_agent::state::Root;
use muster_protocol::etcd::GateRecord;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::container::Container;
use rig::vip::VIP;
use std::collections::BTreeSet;
use std::ops::Deref;

/// How many events of the cluster the provisioner keeps.
const KEPT_EVENTS: usize = 200;

/// A cluster of seeded machines whose etcd is watched. The fields are dropped from top to bottom.
struct Watched {
    etcd: Etcd,
    cluster: Cluster,
    /// When the current row began. A reinstall deletes the logs that explain the events of earlier rows.
    row_began_unix_ms: u64,
}

impl Deref for Watched {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

fn config(servers: u8, workers: u8) -> Config {
    let mut config = Config::new(servers, workers).with_kata();
    config.set("k3s", "registration", format!("vip:{VIP}"));
    config.set("k3s", "extra", toml::toml! { disable = ["traefik"] });
    config
}

impl Watched {
    /// All machines are installed and off.
    fn new(servers: u8, workers: u8) -> Self {
        let cluster = Cluster::new(Mode::Seeded, config(servers, workers));
        cluster.machine(1).netns.ip(&["addr", "add", &format!("{VIP}/24"), "dev", "eth0"]).unwrap();
        Self { etcd: Etcd::watch((1..=servers).map(|n| cluster.machine(n))), cluster, row_began_unix_ms: 0 }
    }

    /// Why the provisioner lets server `n` wait.
    fn reasons(&self, n: u8) -> String {
        self.provisioner.status().machine(&name(n)).unwrap().reasons.join("\n")
    }

    /// The current change of machine `n`: its kind and its phase.
    fn change(&self, n: u8) -> Option<(String, String)> {
        self.provisioner.status().machine(&name(n))?.change.clone().map(|change| (change.kind, change.phase))
    }

    /// How many joins were granted, as far as the provisioner's store knows.
    fn joins_granted(&self) -> usize {
        self.provisioner.events().iter().filter(|event| event.contains(" may join (")).count()
    }

    /// Switches the same fault on or off on several servers, because etcd decides which of them is the leader.
    fn set_fault(&self, servers: &[u8], fault: Option<&str>) {
        servers.iter().for_each(|n| self.machine(*n).set_fault(fault));
    }

    /// Checks what must always be true: only one cluster was made, one change at a time, and numbers only rise.
    fn nothing_went_wrong(&self) {
        self.etcd.assert_one_cluster_and_one_change_at_a_time();
        one_change_at_a_time(&self.provisioner.events());
        let events = self.provisioner.events_since(self.row_began_unix_ms);
        let gone = events.iter().filter(|event| event.contains("is no longer an etcd member;")).count();
        let evictions: usize = self.containers.iter().map(|machine| machine.said("Removed learner ")).sum();
        assert!(gone <= evictions, "{evictions} learners were evicted: {events:#?}");
        self.wait("every server knows itself as a member of the one cluster", || {
            let known = (1..=3).map(|n| match gate_record(self.machine(n)) {
                GateRecord::Member { identity, .. } => Some(format!("{identity:?}")),
                GateRecord::Fresh | GateRecord::Initialising { .. } | GateRecord::Joining { .. } => None,
            });
            let known: BTreeSet<Option<String>> = known.collect();
            known.len() == 1 && !known.contains(&None)
        });
        for n in 1..=3 {
            let asked_too_early = self.machine(n).said(k3s_model::texts::TOO_MANY_LEARNERS);
            assert_eq!(asked_too_early, 0, "{} asked while another was a learner", name(n));
        }
    }
}

/// The agent's view of a machine's files.
fn root(machine: &Container) -> Root {
    Root::new(&machine.dir)
}

/// What the k3s gate has saved.
fn gate_record(machine: &Container) -> GateRecord {
    GateState::load(&root(machine)).unwrap().record
}

/// Checks that each `X may join (fence N)` ends before the next begins, and that each fence is higher than the last.
fn one_change_at_a_time(events: &[String]) {
    let (mut joining, mut newest) = (None, Vec::new());
    // The oldest events may be the end of a join whose beginning was dropped.
    let is_truncated = events.len() >= KEPT_EVENTS;
    for event in events.iter().skip_while(|event| is_truncated && !event.contains(" may join (")) {
        if let Some((who, fence)) = event.split_once(" may join (fence ") {
            assert_eq!(joining.replace(who.to_owned()), None, "{who} may join too: {events:#?}");
            let fence: Vec<u64> =
                fence.trim_end_matches(')').split('.').map(|part| part.parse().unwrap()).collect();
            assert!(fence > newest, "{events:#?}");
            newest = fence;
        } else if let Some((who, _)) = event.split_once("; the lock is released") {
            let who = who.split(' ').next().map(str::to_owned);
            assert!(joining.is_some() && joining == who, "{events:#?}");
            joining = None;
        }
    }
}
