//! The actions of tests: start, kill or wipe servers, cut their network, and delete Nodes or members.

use super::{Process, Server, Wal, World, peer_url};
use crate::cluster::{EtcdModel, NodeObject, Refused};
use crate::config::Config;
use crate::ids::MemberId;
use crate::start::decide_start;
use crate::world::{Cluster, Disk};
use alloc::vec::Vec;

/// Why an action through this server's API failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActionRefused {
    /// The server is down, a learner, or not ready.
    NoApi,
    NoQuorum,
    NoSuchNode,
    Etcd(Refused),
}

/// `kubectl delete node` reported success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The member that was removed with the Node. `None` if k3s found none, which it does not report.
    pub member: Option<MemberId>,
}

impl World {
    /// Starts k3s with this config. Does nothing if it already runs.
    pub fn start(&mut self, s: Server, config: Config, now: u64) {
        self.advance(now);
        if self.is_running(s) {
            return;
        }
        let what = decide_start(&self.disk(s), &config);
        let due = self.now + self.numbers.boot;
        let machine = &mut self.servers[s.0];
        machine.config = config;
        machine.process = Process::Booting { due, what };
    }

    /// SIGKILL or a power cut: the disk stays.
    pub fn kill(&mut self, s: Server, now: u64) {
        self.advance(now);
        self.servers[s.0].process = Process::Down;
    }

    /// Deletes server/ with its CAs, and ends the process.
    pub fn wipe(&mut self, s: Server, now: u64) {
        self.kill(s, now);
        self.servers[s.0].disk = Disk::default();
    }

    /// Moves server/db away and keeps server/tls, as Muster's gate does for a newer fence.
    pub fn move_db_aside(&mut self, s: Server, now: u64) {
        self.kill(s, now);
        let ca = self.servers[s.0].disk.ca;
        self.servers[s.0].disk = Disk { ca, ..Disk::default() };
    }

    /// Divides the network. Only machines of the same group reach each other, and a machine in no group is alone.
    pub fn partition(&mut self, groups: &[&[Server]], now: u64) {
        self.advance(now);
        let mut islands: Vec<usize> = (0..self.servers.len()).map(|at| groups.len() + 1 + at).collect();
        for (island, group) in groups.iter().enumerate() {
            for s in *group {
                islands[s.0] = island + 1;
            }
        }
        self.set_islands(&islands);
    }

    pub fn heal(&mut self, now: u64) {
        self.advance(now);
        let islands = alloc::vec![0; self.servers.len()];
        self.set_islands(&islands);
    }

    fn set_islands(&mut self, islands: &[usize]) {
        for (machine, island) in self.servers.iter_mut().zip(islands) {
            if machine.island != *island {
                (machine.island, machine.island_since) = (*island, self.now);
            }
        }
    }

    /// `kubectl delete node NAME` through this server. k3s removes the member only if name AND address match, and
    /// reports success in any case.
    pub fn delete_node(&mut self, via: Server, name: &str, now: u64) -> Result<Deleted, ActionRefused> {
        self.advance(now);
        let c = self.api(via)?;
        let node = self.clusters[c].etcd.nodes.get(name).cloned().ok_or(ActionRefused::NoSuchNode)?;
        let wanted = node.etcd.filter(|_| !self.delete_node_misses);
        let found = wanted.and_then(|(member, address)| {
            let url = peer_url(&address);
            let mut members = self.clusters[c].etcd.members();
            members.find(|m| m.name.as_deref() == Some(&member) && m.peer_url == url).map(|m| m.id)
        });
        if let Some(id) = found {
            self.remove_member(via, id, now)?;
        }
        self.clusters[c].etcd.nodes.remove(name);
        Ok(Deleted { member: found })
    }

    /// The kubelet of a k3s agent reports its Node through a server. Returns whether it reached one.
    pub fn agent_heartbeat(&mut self, agent: Server, now: u64) -> bool {
        self.advance(now);
        let via = self.servers().find(|via| self.is_ready(*via) && self.reaches(agent, *via));
        let Some(c) = via.and_then(|via| self.api(via).ok()) else { return false };
        let node = NodeObject { etcd: None, heartbeat: now, is_voter: false };
        self.clusters[c].etcd.nodes.insert(self.servers[agent.0].name.clone(), node);
        true
    }

    /// MemberRemove through this server's etcd.
    pub fn remove_member(&mut self, via: Server, id: MemberId, now: u64) -> Result<(), ActionRefused> {
        self.advance(now);
        let c = self.gateway(via)?;
        let leader_at = self.leader_heard(c, via.0).ok_or(ActionRefused::NoQuorum)?;
        let alive = self.runs_member(c, id).is_some_and(|at| self.reaches_at(leader_at, at));
        let connected = self.connected(c, leader_at);
        self.clusters[c].etcd.remove(id, alive, connected).map_err(ActionRefused::Etcd)?;
        Ok(())
    }

    /// Moves the leadership. Only the leader itself can do this.
    pub fn transfer_leadership(&mut self, via: Server, to: MemberId, now: u64) -> Result<(), ActionRefused> {
        self.advance(now);
        let c = self.gateway(via)?;
        if self.leader_heard(c, via.0) != Some(via.0) {
            return Err(ActionRefused::NoQuorum);
        }
        let to_at = self.runs_member(c, to).filter(|at| self.up_voter(c, *at).is_some());
        let to_at = to_at.ok_or(ActionRefused::Etcd(Refused::NotFound))?;
        if !self.reaches_at(via.0, to_at) {
            return Err(ActionRefused::Etcd(Refused::TimedOut));
        }
        self.clusters[c].etcd.elect(Some(to));
        Ok(())
    }

    /// `k3s server --cluster-reset --cluster-reset-restore-path=…` on a stopped server: same CA, new ID, one member.
    pub fn cluster_reset(&mut self, s: Server, now: u64) -> bool {
        self.kill(s, now);
        let Some(Wal { cluster, .. }) = self.servers[s.0].disk.wal else { return false };
        self.reset(s, &self.clusters[cluster].etcd.clone());
        true
    }

    /// `k3s etcd-snapshot save`. Returns the snapshot's number.
    pub fn take_snapshot(&mut self, via: Server) -> Option<usize> {
        self.snapshots.push(self.clusters[self.api(via).ok()?].etcd.clone());
        Some(self.snapshots.len() - 1)
    }

    /// The same reset from this snapshot, also on an empty disk.
    pub fn restore(&mut self, s: Server, snapshot: usize, now: u64) {
        self.wipe(s, now);
        self.servers[s.0].disk.ca = Some(self.snapshots[snapshot].ca);
        self.reset(s, &self.snapshots[snapshot].clone());
    }

    fn reset(&mut self, s: Server, from: &EtcdModel) {
        let url = peer_url(&self.servers[s.0].address);
        let (name_random, id_random) = (self.random.next(), self.random.next());
        let name = crate::names::member_name(&self.servers[s.0].name, name_random);
        let mut etcd = from.reset_to(name.clone(), url.clone(), id_random, self.now);
        etcd.elect(None);
        self.clusters.push(Cluster { etcd, electable_since: None });
        let disk = &mut self.servers[s.0].disk;
        disk.wal = Some(Wal { cluster: self.clusters.len() - 1, id: MemberId::derive(&url, None) });
        disk.name = Some(name);
    }

    fn gateway(&self, via: Server) -> Result<usize, ActionRefused> {
        let Process::Etcd(run) = &self.servers[via.0].process else { return Err(ActionRefused::NoApi) };
        self.up_voter(run.cluster, via.0).map(|_| run.cluster).ok_or(ActionRefused::NoApi)
    }

    fn api(&self, via: Server) -> Result<usize, ActionRefused> {
        let c = self.gateway(via)?;
        self.leader_heard(c, via.0).ok_or(ActionRefused::NoQuorum)?;
        if self.is_ready(via) { Ok(c) } else { Err(ActionRefused::NoApi) }
    }
}
