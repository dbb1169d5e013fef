//! Observes this node: its address, k3s's unit, k3s and etcd, the files on the disk, what the gate would say, and
//! the hardware.

use crate::clock::{unix_ms, uptime_ms};
use crate::node::adopted::boot_record;
use crate::node::adopted::journal::Journal;
use crate::node::artifacts::versions::Version;
use crate::node::data_disks::DataDisks;
use crate::node::k3s::files::{self, K3S};
use crate::node::k3s::gate::local::{LocalState, ask_gate};
use crate::node::k3s::gate::record::{GateState, read_datastore, record_and_data};
use crate::node::k3s::gate::registries::Registries;
use crate::node::k3s::gate::{GRANT, restore};
use crate::node::k3s::units::{self, unit};
use crate::node::k3s::{certificates, hold, program};
use crate::node::kata;
use crate::node::kata::watch::FileWatch;
use crate::node::probe::{NodeAnswer, Prober, others};
use crate::node::report::health::HealthWatch;
use crate::node::report::nvidia_smi::Gpus;
use crate::node::report::usage::UsageWatch;
use crate::node::report::volumes::{Storage, Volumes};
use crate::node::run::lease::{LeaseWatch, node_ip, uses_lease};
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::node::run::round::{Memory, Seen};
use crate::node::run::sandbox;
use crate::node::run::slow_probes::SlowProbes;
use crate::node::run::time_sync::steady::{ClockReading, SteadyClock};
use crate::state::Root;
use anyhow::Context;
use muster_protocol::ids::Role;
use muster_protocol::manifest::K3s;
use std::net::Ipv4Addr;

/// The probes that fill in [`Seen`], with what they cache between rounds.
pub(super) struct Observer {
    pub(super) prober: Prober,
    slow_probes: SlowProbes,
    lease: LeaseWatch,
    kata_files: FileWatch,
    data_disks: DataDisks,
    volumes: Volumes,
    gpus: Gpus,
    health: HealthWatch,
    usage: UsageWatch,
    steady_clock: SteadyClock,
}

impl Observer {
    pub(super) fn new(node: &NodeState) -> anyhow::Result<Self> {
        Ok(Self {
            prober: Prober::new(node.root.clone()).context("setting up probes")?,
            slow_probes: SlowProbes::default(),
            lease: LeaseWatch::default(),
            kata_files: FileWatch::default(),
            data_disks: DataDisks::default(),
            volumes: Volumes::default(),
            gpus: Gpus::new(&node.shared.inventory.pci),
            health: HealthWatch::default(),
            usage: UsageWatch::start(&node.root),
            steady_clock: SteadyClock::load(&node.root),
        })
    }

    /// Finds this node's address, and whether k3s has it.
    pub(super) async fn follow_address(&mut self, node: &mut NodeState) {
        let (root, boot, manifest) = (&node.root, &mut node.machine.boot, node.local.manifest.get());
        let problems = &mut node.memory.problems;
        match boot.adopted {
            true => {
                let problem = boot_record::refresh(root, boot, manifest)
                    .or_else(|| node_ip::describe_wireless(root, boot.address?.address, &manifest.node));
                problems.update_hinted(Topic::Address, problem);
            }
            false => self.lease.follow(root, boot, manifest, problems, uptime_ms()).await,
        }
        let declared =
            manifest.network.address.filter(|_| !uses_lease(boot, manifest)).map(|cidr| cidr.address);
        let found = boot.address.map(|cidr| cidr.address).filter(|_| !self.lease.is_lost());
        node.seen.address = declared.or(found);
        node.seen.has_outdated_node_ip =
            declared.is_none() && found.is_some_and(|found| node_ip::is_outdated(root, found, boot.adopted));
    }

    /// Mounts the data disks. The gate's answer depends on this.
    pub(super) fn follow_data_disks(&mut self, node: &mut NodeState) {
        let system = node.machine.boot.slot.as_ref().map(|slot| slot.disk.as_path());
        let running_ms = uptime_ms().saturating_sub(node.memory.started_ms);
        node.seen.data_disks =
            self.data_disks.follow(&node.root, node.local.manifest.get(), system, running_ms);
    }

    /// Probes k3s, etcd and the gate. This can take seconds.
    pub(super) async fn observe_k3s(&mut self, node: &mut NodeState) {
        node.seen.observe(&node.root, &mut node.local, &mut self.prober, &mut node.memory).await;
        self.slow_probes.follow(node, uptime_ms()).await;
    }

    /// Checks Kata's files, its settings and `/dev/shm`, and looks for kata-deploy.
    pub(super) async fn follow_kata(&mut self, node: &mut NodeState) {
        let NodeState { root, local, seen, memory, .. } = node;
        sandbox::maintain(root, local, seen, memory, &mut self.kata_files, &self.prober.kata_deploy).await;
    }

    /// Checks k3s's certificates, the volumes, the hardware and the registries.
    pub(super) fn observe_health(&mut self, node: &mut NodeState, now_ms: u64) {
        let manifest = node.local.manifest.get();
        node.seen.certificates_end = certificates::end(&node.root, manifest.role);
        let now = ClockReading {
            unix_s: unix_ms() / 1000,
            uptime_s: now_ms / 1000,
            is_confirmed: node.seen.clock_is_right,
            k3s_runs: !node.seen.unit.is_down(),
        };
        let steady_s = self.steady_clock.advance(&node.root, now);
        node.seen.certificates_left_s = node.seen.certificates_end.map(|end| end.saturating_sub(steady_s));
        let is_turn = |end| certificates::is_turn(end, manifest, now.unix_s);
        node.seen.may_renew = node.seen.certificates_end.is_some_and(is_turn) && node.can_start_k3s();
        let mut storage = Storage::new(&manifest.k3s, node.machine.boot.adopted);
        storage.data_disks = node.seen.data_disks.working.clone();
        storage.deleted_on_leaving = Journal::load(&node.root).ok().flatten().map(|journal| journal.created);
        node.seen.disk_use = self.volumes.look(&node.root, &storage, now_ms);
        node.shared.set_storage(storage);
        node.seen.gpu = self.gpus.look(&node.root, now_ms);
        node.seen.health = self.health.look(&node.root, &node.machine.boot, &manifest.network.macs, now_ms);
        node.seen.usage = self.usage.look(&node.root);
        let registries = Registries::new(&node.root, &node.local).problem(node.seen.unit.active == "active");
        match registries {
            Ok(problem) => node.memory.problems.update(Topic::Registries, problem),
            Err(error) => node.memory.problems.error(Topic::Registries, &error),
        }
    }
}

impl Seen {
    /// Updates everything. Also reads the gate's record again, because the gate may have changed it.
    async fn observe(
        &mut self,
        root: &Root,
        local: &mut LocalState,
        prober: &mut Prober,
        memory: &mut Memory,
    ) {
        let (manifest, problems) = (local.manifest.get(), &mut memory.problems);
        // Only this service starts the unit, so until then a stopped one stays stopped.
        let may_change = !self.unit.is_down() || memory.timeline.started_k3s_ms.is_some();
        if may_change && !self.unit.is_unchanged() {
            let unit = problems.check(Topic::Systemd, units::state(unit(manifest.role)).await);
            self.unit = unit.unwrap_or(std::mem::take(&mut self.unit));
        }
        let k3s = root.path(K3S);
        self.has_k3s = k3s.exists();
        if memory.k3s_version.is_none() && self.has_k3s {
            memory.k3s_version = program::current_version(&k3s).await;
        }
        match manifest.role {
            Role::Server => {
                match record_and_data(root).inspect_err(|error| problems.error(Topic::Record, error)) {
                    // Nothing changes on such a disk. Without a report about etcd, this server could pass for dead.
                    Err(error) if error.is_disk_fault() => {}
                    read => self.before = read.ok(),
                }
                self.observe_servers(&manifest.k3s, prober).await;
                let answer = match self.nodes.iter().find(|node| node.name == manifest.node) {
                    Some(node) => NodeAnswer::Found(node.clone()),
                    None if self.has_listed_nodes => NodeAnswer::Missing,
                    None => NodeAnswer::Unknown,
                };
                self.note_own_node(answer, uptime_ms());
            }
            Role::Worker => {
                let (balancer, node) = prober.worker(&manifest.node).await;
                self.balancer = Some(balancer);
                self.note_own_node(node, uptime_ms());
            }
        }
        // The manifest may name a k3s that is still being downloaded.
        self.installed_k3s = Version::current(&root.path(files::BASE));
        let k3s = self.installed_k3s.clone().unwrap_or_else(|| manifest.k3s.version.clone());
        self.kata = kata::state(root, &k3s);
        self.has_grant = root.exists(GRANT);
        self.is_held = hold::is_held(root);
        let saved = GateState::load(root).inspect_err(|error| problems.error(Topic::Record, error)).ok();
        self.disk = saved.as_ref().filter(|_| manifest.role == Role::Server).map(|_| read_datastore(root));
        local.saved = saved.unwrap_or(local.saved.clone());
        local.restored = restore::fence(root, &local.trust);
        let is_stopped = self.unit.is_down() || self.unit.will_restart;
        self.gate = is_stopped.then(|| ask_gate(root, local));
    }

    async fn observe_servers(&mut self, k3s: &K3s, prober: &mut Prober) {
        let declared = k3s.servers.iter().map(|(_, address)| *address);
        let listed = self.own.as_ref().and_then(|own| own.members.as_deref().ok());
        let me = self.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let now_ms = uptime_ms();
        let outside = prober.outside(now_ms, others(declared, listed.unwrap_or_default(), me));
        let (own, outside) = tokio::join!(prober.own(now_ms), outside);
        prober.note(now_ms, &outside);
        self.newest_snapshot = prober.newest_snapshot();
        if own.member.as_ref().is_none_or(|member| !member.ready) {
            self.nodes.clear();
            self.has_listed_nodes = false;
            self.runtime_classes = None;
        }
        self.etcd_complaint = own.complaint;
        self.has_listed_nodes |= own.nodes.is_some();
        // A long list is not read in every round.
        self.nodes = own.nodes.unwrap_or(std::mem::take(&mut self.nodes));
        self.runtime_classes = own.runtime_classes.or(self.runtime_classes.take());
        (self.own, self.outside) = (own.member, outside);
        self.follow_vote(now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, node};

    #[test]
    fn the_status_shows_what_to_do_about_a_refusal_of_the_gate() {
        let root = node(&Cluster::new(), 1);
        root.write("/var/lib/rancher/k3s/server/db/state.db", b"", 0o600).unwrap();
        let local = LocalState::read(&root).unwrap();
        let mut memory = Memory::default();
        memory.problems.update(Topic::Gate, ask_gate(&root, &local).err().map(|refused| refused.why));
        let shown = memory.problems.to_conditions(false, true).to_lines();
        let expected = "k3s cannot start: found a SQLite datastore (server/db/state.db) (hint: back it up, then migrate it to etcd manually)";
        assert_eq!(shown, [expected]);
    }
}
