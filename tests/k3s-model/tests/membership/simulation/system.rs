//! Simulates the two systems on a node's disk: a new one gets one boot to become ready.

use super::history::History;
use super::invariants::Violation;
use k3s_model::world::Server as Machine;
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
        let queued = |node: &super::node::Node| Queued {
            node: node.server.name.clone(),
            to: new_system(n),
            force: false,
        };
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
        if seen.on_trial || seen.state_of_other(to).is_none_or(|state| state == OtherState::Failed) {
            return Err("that system is not there".into());
        }
        self.restart(at);
        let systems = &mut self.nodes[at].systems;
        systems.swap(OtherState::Previous);
        let heartbeat = Heartbeat { at_ms: self.now, ready_within_s: READY_WITHIN_S, used_ms: 0 };
        systems.trial = Some((Steady::default(), heartbeat));
        if systems.is_bad() {
            self.trials[usize::from(systems.running)] += 1;
        }
        Ok(())
    }

    /// The agent's own rule confirms a trial or rolls it back.
    pub(super) fn judge_trial(
        &mut self,
        at: usize,
        servers: &[(Machine, Ipv4Addr)],
    ) -> Result<(), Violation> {
        if let Some(system) = self.trials.iter().position(|trials| *trials > 1) {
            return Err(Violation::BadSystemSpread { system });
        }
        let (node, world) = (&self.nodes[at], &self.world);
        let Some((mut steady, mut heartbeat)) = node.systems.trial.clone() else { return Ok(()) };
        if !node.powered {
            // The trial's time begins with its boot.
            self.nodes[at].systems.trial = Some((steady, Heartbeat { at_ms: self.now, ..heartbeat }));
            return Ok(());
        }
        let serves =
            |(server, _): &(Machine, _)| world.reaches(node.machine, *server) && world.is_ready(*server);
        let others = match node.is_worker {
            true if servers.iter().any(serves) => Others::Work,
            true => Others::Silent,
            false => judge_other_servers(&node.outside(world, servers)),
        };
        let look = Look {
            is_ready: node.agent_runs || world.is_ready(node.machine),
            restarts: 0,
            others,
            is_etcd_down: !node.is_worker && world.health(node.machine).is_none(),
            provisioner_answers: self.provisioner.alive && self.reaches_provisioner[at],
        };
        match steady.next(&mut heartbeat, look, self.now) {
            Verdict::Wait => self.nodes[at].systems.trial = Some((steady, heartbeat)),
            Verdict::Confirm => self.nodes[at].systems.trial = None,
            Verdict::RollBack => self.restart(at),
        }
        Ok(())
    }
}
