//! The node service of one machine: it starts k3s, runs the trials, and reports.

use super::machine::Power;
use super::machine::blank_machine::blank_status;
use super::service::verified;
use super::{Site, address};
use crate::simulation::node::{GateBug, Node};
use crate::simulation::system::Systems;
use k3s_model::world::{Server, World};
use muster::cluster::evidence::DeclaredServer;
use muster_agent::node::run::member::is_removed;
use muster_agent::settings_trial::heartbeat::KubeletHeartbeat;
use muster_agent::settings_trial::{LanContact, SettingsTrials, TrialClock, TrialFacts};
use muster_protocol::capability::Capabilities;
use muster_protocol::condition::ConditionCode;
use muster_protocol::etcd::{GateRecord, NodeSeen, ServerReport};
use muster_protocol::grant::{Command, CommandResult};
use muster_protocol::hello::HighestSeen;
use muster_protocol::ids::{Number, Role};
use muster_protocol::manifest::Manifest;
use muster_protocol::order::Order;
use muster_protocol::quorum::stop::{Clearance, K3sProcess, QuorumView, StopPurpose, VoteWatch, may_stop};
use muster_protocol::ready::{check_readiness, decide_state};
use muster_protocol::settings::SettingsSeen;
use muster_protocol::staged::{SettingsGroup, StagedSettings, TrialVerdict, is_working};
use muster_protocol::status::{EtcdSeen, Evidence, K3sSeen, Status};
use muster_protocol::sync::SyncRequest;

/// k3s does not start with an argument that begins like this.
pub(super) const FATAL_ARGUMENT: &str = "fatal-";
/// The machine crashes with a module that begins like this.
pub(super) const FATAL_MODULE: &str = "fatal_";

/// What is on the disk.
#[derive(Clone)]
pub(crate) struct Agent {
    pub(crate) node: Node,
    pub(crate) manifest: Manifest,
    pub(super) seen: HighestSeen,
    pub(super) trials: SettingsTrials,
    /// The manifest with which k3s was last started.
    k3s_manifest: Option<Number>,
    /// k3s does not start without this argument.
    pub(crate) needs_argument: Option<String>,
    /// The verdict in its last report.
    pub(super) reported: TrialVerdict,
    pub(super) memory: Memory,
}

/// What a reboot loses.
#[derive(Clone, Default)]
pub(super) struct Memory {
    clocks: [Option<TrialClock>; 3],
    heartbeat: KubeletHeartbeat,
    vote: VoteWatch,
    worked_at: Option<u64>,
    k3s_since: Option<u64>,
    is_connected: bool,
    is_removed: bool,
    must_revert: bool,
    next_round: u64,
    pub(super) clearance: Option<Clearance>,
    pub(super) results: Vec<CommandResult>,
    /// A command that stops this node at that time.
    pub(super) stop: Option<(u64, Command)>,
    /// The next probe of etcd fails.
    pub(super) fails_probe: bool,
    /// The next reply is lost.
    pub(super) loses_reply: bool,
}

pub(crate) fn arguments(settings: &StagedSettings) -> impl Iterator<Item = &String> {
    settings.shared_options.iter().flat_map(|(_, values)| values)
}

impl Agent {
    pub(super) fn new(place: usize, order: &Order, manifest: Manifest) -> Self {
        let server = DeclaredServer { name: manifest.node.clone(), address: address(place) };
        let node = Node::new(Server(place), server, manifest.versions(), manifest.role == Role::Worker);
        Self {
            node: Node {
                installation: order.number,
                systems: Systems::installed(order.image),
                powered: false,
                ..node
            },
            seen: HighestSeen { order: order.number, manifest: manifest.number, ..HighestSeen::default() },
            trials: SettingsTrials::new(StagedSettings {
                modules: Vec::new(),
                ..StagedSettings::of(&manifest)
            }),
            manifest,
            k3s_manifest: None,
            needs_argument: None,
            reported: TrialVerdict::Passed,
            memory: Memory::default(),
        }
    }

    pub(super) fn start(&mut self, now: u64) {
        self.node.systems.start(now);
        self.node.powered = true;
        self.trials.note_start(self.manifest.role);
    }

    pub(super) fn go_down(&mut self, world: &mut World, now: u64) {
        self.node.go_down(world, now);
        self.memory = Memory::default();
    }

    pub(crate) fn has_argument(&self, argument: &str) -> bool {
        arguments(&self.settings()).any(|it| it == argument)
    }

    pub(crate) fn works(&self, now: u64) -> bool {
        self.memory.worked_at.is_some_and(|at| now - at <= 5_000)
    }

    pub(super) fn verdict(&self) -> TrialVerdict {
        let mut trials = self.trials.clone();
        if self.awaits_upgrade() {
            trials.accept_k3s_settings(&StagedSettings::of(&self.manifest));
        }
        if self.memory.must_revert { TrialVerdict::Trying } else { trials.verdict() }
    }

    pub(super) fn has_failed_first_trial(&self) -> bool {
        let first = self.trials.trials[SettingsGroup::Host as usize].as_ref();
        self.trials.proven.modules.is_empty() && first.is_some_and(|trial| trial.failure.is_some())
    }

    /// Those of the manifest, without the ones that have failed here.
    fn settings(&self) -> StagedSettings {
        self.trials.usable(StagedSettings::of(&self.manifest), self.manifest.role)
    }

    /// The manifest has new options for a version of k3s that does not run yet.
    pub(super) fn awaits_upgrade(&self) -> bool {
        self.manifest.k3s.version != self.node.version.k3s
            && self.manifest.k3s.shared != self.trials.wanted.shared_options
    }

    fn facts(&self, now_ms: u64, is_working: bool, may_restart_k3s: bool) -> TrialFacts {
        TrialFacts {
            now_ms,
            role: self.manifest.role,
            boot: self.node.boot_id(),
            manifest: self.manifest.number,
            is_working,
            is_connected: self.memory.is_connected,
            may_restart_k3s,
            can_be_spared: self.memory.clearance.is_some(),
            heartbeat: self.memory.heartbeat,
            k3s_manifest: self.k3s_manifest,
            k3s_active_since_ms: self.memory.k3s_since,
            lan: None,
            is_proxy_unreachable: false,
            contact: LanContact::default(),
        }
    }

    /// Returns whether k3s must restart now.
    fn run_trials(&mut self, now: u64, is_working: bool, is_permitted: bool) -> bool {
        let mut wanted = StagedSettings::of(&self.manifest);
        if self.awaits_upgrade() {
            wanted.copy_group(SettingsGroup::K3s, &self.trials.wanted);
        }
        let was_working = self.memory.worked_at.is_some_and(|at| now - at <= 30_000);
        let facts = self.facts(now, is_working, is_permitted);
        if wanted != self.trials.wanted {
            self.trials.receive(wanted, &TrialFacts { is_working: was_working, ..facts });
        }
        if self.k3s_manifest.is_none() {
            self.trials.confirm(SettingsGroup::K3s);
        }
        for (group, clock) in
            [SettingsGroup::Host, SettingsGroup::K3s].into_iter().zip(&mut self.memory.clocks)
        {
            if self.node.held {
                *clock = None;
            } else {
                self.memory.must_revert |=
                    self.trials.evaluate(group, clock, &facts) && group == SettingsGroup::K3s;
            }
        }
        self.trials.unfinished_starts = self.trials.is_open(SettingsGroup::Host).into();
        let Some(clearance) = self.memory.clearance.filter(|_| !self.node.held && self.memory.stop.is_none())
        else {
            return false;
        };
        let may_revert = is_permitted || !facts.is_connected || clearance != Clearance::QuorumRemains;
        let tries =
            is_permitted && self.trials.is_pending(SettingsGroup::K3s, &facts) && !self.awaits_upgrade();
        may_revert && std::mem::take(&mut self.memory.must_revert) || tries
    }
}

impl Site {
    pub(super) fn run_agent(&mut self, at: usize) {
        let (now, servers) = (self.now, self.shape.addresses());
        if self.machines[at].plug_cycles_at.is_some_and(|due| due <= now) {
            return self.power_cycle(at);
        }
        self.stop_if_due(at);
        let Power::Running { since } = self.machines[at].power else { return };
        let (agent, world) = (self.machines[at].agent_mut().unwrap(), &mut self.world);
        if !agent.node.is_running(world) && !agent.node.held && now >= agent.node.start_at {
            // An old k3s that happens to start with an upgrade's options keeps them.
            if agent.awaits_upgrade() {
                agent.trials.accept_k3s_settings(&StagedSettings::of(&agent.manifest));
            }
            agent.k3s_manifest = Some(agent.manifest.number);
            agent.memory.k3s_since = Some(now);
            let fails = arguments(&agent.settings()).any(|it| it.starts_with(FATAL_ARGUMENT))
                || agent.needs_argument.as_ref().is_some_and(|needed| !agent.has_argument(needed));
            if !fails && (!agent.memory.is_removed || agent.node.grant.is_some()) {
                agent.node.supervise(world, &servers, now, GateBug::None);
            }
        }
        agent.node.record_membership(world);
        agent.node.register(world, now);
        if now < agent.memory.next_round {
            return;
        }
        agent.memory.next_round = now + if agent.node.is_worker { 5_000 } else { 3_000 };
        let request = self.observe(at, now - since);
        let is_permitted = self.sync(at, &request);
        let Some(agent) = self.machines[at].agent_mut().filter(|agent| agent.node.powered) else { return };
        let restarts = agent.run_trials(now, is_working(&request.status.evidence), is_permitted);
        let crashes = agent.settings().modules.iter().any(|it| it.starts_with(FATAL_MODULE));
        let rolls_back = agent.node.judge_trial(&self.world, &servers, agent.memory.is_connected, now);
        if crashes || rolls_back && agent.memory.clearance.is_some() {
            self.check_stop(at, if crashes { "a fatal module" } else { "a rollback" });
            self.power_cycle(at);
        } else if restarts && agent.node.is_running(&self.world) {
            self.check_stop(at, "its settings");
            self.machines[at].agent_mut().unwrap().node.kill(&mut self.world, now);
        }
    }

    /// The Nodes, as this server's API shows them.
    fn list_nodes(&self, server: usize) -> Vec<NodeSeen> {
        let Some(agent) = self.machines[server].agent() else { return Vec::new() };
        let mut nodes = agent.node.nodes(&self.world, self.now);
        for seen in &mut nodes {
            let mut agents = self.machines.iter().filter_map(|machine| machine.agent());
            let own = agents.find(|agent| agent.manifest.node == seen.name);
            seen.kubelet_version = own.map(|agent| agent.node.shown.clone()).unwrap_or_default();
            seen.cordoned = Some(self.cordoned.contains(&seen.name));
        }
        nodes
    }

    fn observe(&mut self, at: usize, uptime_ms: u64) -> SyncRequest {
        let (now, world) = (self.now, &self.world);
        let serves =
            |server: &usize| world.is_ready(Server(*server)) && world.reaches(Server(at), Server(*server));
        let api = if at < self.shape.servers { Some(at) } else { (0..self.shape.servers).find(serves) };
        let nodes = api.map(|server| self.list_nodes(server)).unwrap_or_default();
        let key = self.machines[at].requester.fingerprint();
        let agent = self.machines[at].agent_mut().unwrap();
        agent.reported = agent.verdict();
        let trial = Some(agent.reported.into());
        let Agent { node, memory, manifest, seen, .. } = agent;
        let mut report = ServerReport {
            nodes,
            drains: Some(Vec::new()),
            ..node.report(world, &self.shape.addresses(), now)
        };
        report.own.take_if(|_| std::mem::take(&mut memory.fails_probe));
        let runs = node.is_running(world);
        let k3s = if runs { K3sProcess::Running } else { K3sProcess::Stopped };
        memory.vote = memory.vote.after(now, k3s, report.own.as_ref(), &report.outside);
        let view = QuorumView {
            role: manifest.role,
            own: report.own.clone(),
            outside: report.outside.clone(),
            vote: memory.vote,
        };
        memory.clearance = may_stop(&view, StopPurpose::Change).ok();
        memory.is_removed = is_removed(&node.kept, &node.disk(world), &report.outside, address(at));
        let evidence = Evidence {
            k3s: Some(K3sSeen {
                version: node.version.k3s.clone(),
                unit: report.unit.clone(),
                restarts: 0,
                started_ms: None,
            }),
            etcd: report.own.clone().map(|own| EtcdSeen {
                voter: !own.learner,
                leader: own.leader,
                member_id: own.member_id,
                cluster_id: None,
                ca: None,
                ready: own.ready,
                members: own.members.unwrap_or_default(),
            }),
            balancer: node.is_worker.then_some(runs && api.is_some()),
            node: report.nodes.iter().find(|seen| seen.name == manifest.node).cloned(),
            settings: Some(SettingsSeen { trial, failures: Vec::new() }),
            ..Evidence::default()
        };
        if is_working(&evidence) {
            memory.worked_at = Some(now);
            memory.heartbeat.note_lease(&(now / 10_000).to_le_bytes(), now);
        }
        let mut conditions = check_readiness(manifest, &evidence);
        if agent.reported == TrialVerdict::Failed {
            conditions.add(
                ConditionCode::SettingsFailed
                    .because("it has reverted a change")
                    .with_hint("fix cluster.toml"),
            );
        }
        let state = decide_state(&conditions, memory.worked_at.is_some());
        let status = Status {
            node: Some(manifest.node.clone()),
            boot: node.boot_id(),
            sequence: node.sequence,
            uptime_ms,
            conditions: Some(conditions),
            capabilities: Some(Capabilities::current()),
            image: Some(node.systems.seen().running.id.image),
            systems: Some(node.systems.seen()),
            manifest: Some(manifest.number),
            evidence,
            ..blank_status(key, state)
        };
        SyncRequest {
            installed: Some(node.installation),
            server: (!node.is_worker).then_some(report),
            wants_grant: (node.wants_grant || memory.is_removed && node.grant.is_none()) && !node.held,
            held: node.held && !runs,
            prepared: Some(manifest.versions()),
            results: memory.results.clone(),
            ..SyncRequest::new(status, *seen)
        }
    }

    /// Returns whether the reply permits a restart of k3s.
    fn sync(&mut self, at: usize, request: &SyncRequest) -> bool {
        let (from, is_connected) = (self.machines[at].requester, !self.machines[at].is_cut_from_provisioner);
        let reply = is_connected
            .then(|| self.service.call(self.now, |core, now| core.sync(now, &from, request).unwrap()));
        let reply = reply.flatten();
        let agent = self.machines[at].agent_mut().unwrap();
        agent.memory.is_connected = reply.is_some();
        let Some(reply) = reply.filter(|_| !std::mem::take(&mut agent.memory.loses_reply)) else {
            return false;
        };
        agent.memory.results.clear();
        agent.seen.roster =
            reply.roster.as_ref().map_or(agent.seen.roster, |roster| verified(roster).version);
        if let Some(grant) = reply.grant.as_ref().map(verified) {
            let is_member = matches!(agent.node.kept.record, GateRecord::Member { .. });
            if grant.fence > agent.node.kept.fence && (!is_member || agent.memory.is_removed) {
                agent.node.kill(&mut self.world, self.now);
            }
            agent.seen.fence = agent.seen.fence.max(grant.fence);
            (agent.node.grant, agent.node.start_at) = (Some(grant), self.now);
        }
        if let Some(manifest) = reply.manifest.as_ref().map(verified) {
            (agent.seen.manifest, agent.node.prepared) = (manifest.number, manifest.versions());
            let before = std::mem::replace(&mut agent.manifest, manifest.clone());
            self.check_settings(at, &manifest, Some(&before));
        } else {
            self.note_verdict(at);
        }
        reply.commands.iter().for_each(|command| self.receive(at, verified(command)));
        reply.may_restart_k3s
    }
}
