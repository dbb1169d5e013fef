//! Simulates the two systems on a node's disk: a new one gets one boot to become ready.

use super::history::History;
use super::invariants::Violation;
use super::node::Node;
use k3s_model::world::{Server as Machine, World};
use muster::cluster::controller::Request;
use muster::cluster::phases::NewSystem;
use muster::cluster::record::Queued;
use muster_agent::update::guard::Heartbeat;
use muster_agent::update::verdict::{Look, Others, Steady, Verdict, judge_other_servers};
use muster_protocol::agent_error::AgentError;
use muster_protocol::ids::Digest;
use muster_protocol::system::{OtherState, OtherSystem, SystemId, SystemSeen, SystemsSeen};
use std::net::Ipv4Addr;

const READY_WITHIN_S: u32 = 30;

/// Systems are numbered. With an odd one, k3s does not start.
#[derive(Debug, Clone, Default)]
pub(crate) struct Systems {
    running: u8,
    other: Option<(u8, OtherState)>,
    /// What the agent remembers while the running system is on trial.
    trial: Option<(Steady, Heartbeat)>,
}

pub(crate) fn new_system(n: u8) -> NewSystem {
    let id = SystemId { image: Digest([n; 32]), uki: Digest([n; 32]) };
    NewSystem { id, version: n.to_string(), uki_bytes: Some(1), ready_within_s: READY_WITHIN_S }
}

impl Systems {
    /// It has had system 0 before, so that it can roll back.
    pub(crate) fn installed(image: Digest) -> Self {
        Self { running: image.0[0], other: Some((0, OtherState::Previous)), trial: None }
    }

    /// The system that the disk's marker names.
    pub(crate) fn confirmed(&self) -> SystemId {
        new_system(self.other.filter(|_| self.trial.is_some()).map_or(self.running, |(n, _)| n)).id
    }

    pub(crate) fn can_switch_to(&self, to: SystemId) -> bool {
        self.trial.is_none()
            && self.seen().state_of_other(to).is_some_and(|state| state != OtherState::Failed)
    }

    pub(crate) fn begin_trial(&mut self, now: u64) {
        self.swap(OtherState::Previous);
        self.trial =
            Some((Steady::default(), Heartbeat { at_ms: now, ready_within_s: READY_WITHIN_S, used_ms: 0 }));
    }

    /// The time of a trial begins with its boot.
    pub(crate) fn start(&mut self, now: u64) {
        self.trial.iter_mut().for_each(|(_, heartbeat)| heartbeat.at_ms = now);
    }

    pub(crate) fn is_bad(&self) -> bool {
        self.running % 2 == 1
    }

    pub(crate) fn seen(&self) -> SystemsSeen {
        let seen = |n| SystemSeen { id: new_system(n).id, version: None, built_at: None };
        SystemsSeen {
            running: seen(self.running),
            on_trial: self.trial.is_some(),
            other: self.other.map(|(n, state)| OtherSystem { system: seen(n), state, failure: None }),
            keeps_boot_image: None,
        }
    }

    pub(crate) fn write(&mut self, to: SystemId) -> Result<(), AgentError> {
        if self.trial.is_some() {
            return Err("it is on trial".into());
        }
        self.other = Some((to.image.0[0], OtherState::Written));
        Ok(())
    }

    /// The machine goes down. A system on trial does not come back.
    pub(crate) fn stop(&mut self) {
        if self.trial.take().is_some() {
            self.swap(OtherState::Failed);
        }
    }

    fn swap(&mut self, state: OtherState) {
        let (other, _) = self.other.unwrap();
        self.other = Some((std::mem::replace(&mut self.running, other), state));
    }
}

impl History {
    /// An operator brings a new system to all nodes.
    pub(super) fn order_system(&mut self, is_bad: bool) {
        let n = (self.trials.len() + 2 - self.trials.len() % 2) as u8 + u8::from(is_bad);
        self.trials.resize(usize::from(n) + 1, 0);
        let queued = |node: &Node| Queued { node: node.server.name.clone(), to: new_system(n), force: false };
        let queue: Vec<Queued> = self.nodes.iter().map(queued).collect();
        self.provisioner.request(self.now, &Request::Rollout(&queue));
    }

    pub(super) fn order_rollback(&mut self, at: usize) {
        let node = &self.nodes[at];
        if let (Some((n, OtherState::Previous)), None) = (node.systems.other, &node.systems.trial) {
            let to = NewSystem { uki_bytes: None, ..new_system(n) };
            self.provisioner.request(
                self.now,
                &Request::Rollback(&Queued { node: node.server.name.clone(), to, force: false }),
            );
        }
    }

    pub(super) fn switch_system(&mut self, at: usize, to: SystemId) -> Result<(), AgentError> {
        let seen = self.nodes[at].systems.seen();
        if seen.running.id == to {
            return Ok(());
        }
        if !self.nodes[at].systems.can_switch_to(to) {
            return Err("that system is not there".into());
        }
        self.restart(at);
        let systems = &mut self.nodes[at].systems;
        systems.begin_trial(self.now);
        if systems.is_bad() {
            self.trials[usize::from(systems.running)] += 1;
        }
        Ok(())
    }

    pub(super) fn judge_trial(
        &mut self,
        at: usize,
        servers: &[(Machine, Ipv4Addr)],
    ) -> Result<(), Violation> {
        if let Some(system) = self.trials.iter().position(|trials| *trials > 1) {
            return Err(Violation::BadSystemSpread { system });
        }
        let provisioner_answers = self.provisioner.alive && self.reaches_provisioner[at];
        if !self.nodes[at].powered {
            self.nodes[at].systems.start(self.now);
        } else if self.nodes[at].judge_trial(&self.world, servers, provisioner_answers, self.now) {
            self.restart(at);
        }
        Ok(())
    }
}

impl Node {
    /// The agent's own rule confirms a trial. Returns whether it rolls back instead.
    pub(crate) fn judge_trial(
        &mut self,
        world: &World,
        servers: &[(Machine, Ipv4Addr)],
        provisioner_answers: bool,
        now: u64,
    ) -> bool {
        let Some((mut steady, mut heartbeat)) = self.systems.trial.clone() else { return false };
        let serves =
            |(server, _): &(Machine, _)| world.reaches(self.machine, *server) && world.is_ready(*server);
        let others = match self.is_worker {
            true if servers.iter().any(serves) => Others::Work,
            true => Others::Silent,
            false => judge_other_servers(&self.outside(world, servers)),
        };
        let look = Look {
            is_ready: self.agent_runs || world.is_ready(self.machine),
            restarts: 0,
            others,
            is_etcd_down: !self.is_worker && world.health(self.machine).is_none(),
            provisioner_answers,
        };
        let verdict = steady.next(&mut heartbeat, look, now);
        self.systems.trial = (!matches!(verdict, Verdict::Confirm)).then_some((steady, heartbeat));
        matches!(verdict, Verdict::RollBack)
    }
}
