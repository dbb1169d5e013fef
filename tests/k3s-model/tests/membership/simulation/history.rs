//! Runs one history: time passes, faults happen, Muster's own code decides, and the invariants are checked.

use super::faults::{Fault, Menu, draw};
use super::invariants::{Violation, Watch};
use super::node::{GateBug, Node};
use super::phases::PhaseFault;
use super::provisioner::{Provisioner, ProvisionerBug, Store};
use super::random::Random;
use k3s_model::numbers::Numbers;
use k3s_model::world::{Server as Machine, World};
use muster::cluster::controller::ForNode;
use muster::cluster::evidence::{DeclaredServer, LastReport};
use muster::cluster::record::Cluster;
use muster_protocol::etcd::GateRecord;
use muster_protocol::grant::{CommandResult, Grant};
use muster_protocol::ids::Number;
use muster_protocol::keys::Fingerprint;
use std::net::Ipv4Addr;

pub(super) const STEP_MS: u64 = 500;
/// The first machines are servers, and any other one is a worker.
pub(super) const SERVERS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// Simulated time with faults.
    pub(crate) faults_ms: u64,
    /// Simulated time after that, when everything is repaired and no fault happens.
    pub(crate) quiet_ms: u64,
    /// There is about one fault in so many milliseconds.
    pub(crate) fault_every_ms: u64,
    pub(crate) menu: Menu,
    /// These faults at these times, and no others.
    pub(crate) script: Option<&'static [(u64, Fault)]>,
    pub(crate) gate: GateBug,
    pub(crate) provisioner: ProvisionerBug,
}

impl Plan {
    pub(crate) fn of(seed: u64) -> Self {
        // If a disk and the store are lost together, nobody knows the last number. So a history loses only one of them.
        let disks = seed % 3 == 1;
        let copies = !disks && seed % 4 == 2;
        let menu =
            Menu { disks, copies, replace: seed % 5 == 4, upgrade: !disks && !copies && seed % 5 >= 3 };
        Self {
            seed,
            faults_ms: 90_000,
            quiet_ms: match menu {
                Menu { disks: true, .. } | Menu { copies: true, .. } => 0,
                Menu { replace: true, .. } | Menu { upgrade: true, .. } => 500_000,
                Menu { .. } => 150_000,
            },
            fault_every_ms: 4_000 + seed % 7 * 2_000,
            menu,
            script: None,
            gate: GateBug::None,
            provisioner: ProvisionerBug::None,
        }
    }
}

/// How a history ended, if no invariant broke.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) voters: usize,
    pub(crate) lock_free: bool,
    pub(crate) up: bool,
    /// All servers run the version that the operator applied last, and no system is on its way.
    pub(crate) up_to_date: bool,
    pub(crate) waiting: Vec<String>,
    pub(crate) faults: Vec<(u64, Fault)>,
}

/// An invariant was broken, and the faults until then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broken {
    pub(crate) violation: Violation,
    pub(crate) at_ms: u64,
    pub(crate) faults: Vec<(u64, Fault)>,
}

#[derive(Debug, Clone)]
enum Message {
    Report {
        from: usize,
        sequence: u64,
        latest: Box<LastReport>,
        results: Vec<CommandResult>,
    },
    /// The answer to the report with this sequence.
    Answer {
        to: usize,
        sequence: u64,
        sent: ForNode,
    },
}

pub(crate) struct History {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) now: u64,
    pub(super) world: World,
    pub(super) nodes: Vec<Node>,
    /// The highest fence that each node has saved.
    pub(super) seen: Vec<Number>,
    pub(super) reaches_provisioner: Vec<bool>,
    pub(super) provisioner: Provisioner,
    pub(super) copy: Option<Store>,
    wire: Vec<(u64, Message)>,
    watch: Watch,
    pub(super) crash_next: bool,
    /// How often each bad system was tried, by its number.
    pub(super) trials: Vec<u32>,
    faults: Vec<(u64, Fault)>,
    /// The only fault of this history, and when it happened.
    pub(super) planned: Option<(PhaseFault, Option<u64>)>,
}

impl History {
    pub(crate) fn new(plan: Plan) -> Self {
        let machines = [
            ("mini-pc-1", "10.77.0.11"),
            ("mini-pc-2", "10.77.0.12"),
            ("mini-pc-3", "10.77.0.13"),
            ("gpu-1", "10.77.0.14"),
        ];
        // Nothing happens to a worker in the other simulation runs.
        let machines = &machines[..if plan.menu.replace || plan.menu.upgrade { 4 } else { SERVERS }];
        let world = World::new(Numbers::SCALED, plan.seed, machines);
        let mut provisioner = Provisioner::new(plan.provisioner);
        let nodes = world.servers().zip(machines).map(|(machine, (name, address))| {
            let (name, address) = (name.parse().unwrap(), address.parse().unwrap());
            let version = provisioner.version_of_install(&name);
            Node::new(machine, DeclaredServer { name, address }, version, machine.0 >= SERVERS)
        });
        let nodes: Vec<Node> = nodes.collect();
        Self {
            plan,
            random: Random::new(plan.seed),
            now: 0,
            world,
            seen: vec![Number::default(); nodes.len()],
            reaches_provisioner: vec![true; nodes.len()],
            nodes,
            provisioner,
            copy: None,
            wire: Vec::new(),
            watch: Watch::default(),
            crash_next: false,
            trials: Vec::new(),
            faults: Vec::new(),
            planned: None,
        }
    }

    pub(crate) fn run(mut self) -> Result<Outcome, Broken> {
        let end = self.plan.faults_ms + self.plan.quiet_ms;
        while self.now < end {
            self.now += STEP_MS;
            let with_faults = self.now <= self.plan.faults_ms;
            if !with_faults && self.is_settled() {
                break;
            }
            if let Some(fault) = self.next_fault(with_faults) {
                self.faults.push((self.now, fault));
                self.inject(fault);
            }
            if !with_faults && self.now - STEP_MS <= self.plan.faults_ms {
                self.repair_all();
            }
            if !with_faults {
                self.follow_hint();
            }
            if let Err(violation) = self.step(with_faults) {
                return Err(Broken { violation, at_ms: self.now, faults: self.faults });
            }
        }
        Ok(self.outcome())
    }

    fn next_fault(&mut self, with_faults: bool) -> Option<Fault> {
        if let Some(script) = self.plan.script {
            return script.iter().find(|(at, _)| *at == self.now).map(|(_, fault)| *fault);
        }
        let is_due = with_faults && self.random.once_in(self.plan.fault_every_ms / STEP_MS);
        is_due.then(|| draw(&mut self.random, self.plan.menu, self.nodes.len() as u64))
    }

    /// Replacements and upgrades get the most time, so their simulation runs end when nothing is left to do.
    fn is_settled(&self) -> bool {
        let outcome = self.outcome();
        let Menu { replace, upgrade, .. } = self.plan.menu;
        (replace || upgrade)
            && outcome.up_to_date
            && outcome.voters == SERVERS
            && outcome.up
            && outcome.lock_free
    }

    pub(super) fn step(&mut self, with_faults: bool) -> Result<(), Violation> {
        let events = self.world.tick(self.now);
        self.watch.events(&events)?;
        let peers: Vec<(Machine, Ipv4Addr)> =
            self.nodes.iter().map(|node| (node.machine, node.server.address)).collect();
        for at in 0..self.nodes.len() {
            self.boot(at)?;
            self.judge_trial(at, &peers[..SERVERS])?;
            self.nodes[at].supervise(&mut self.world, &peers, self.now, self.plan.gate);
            self.nodes[at].record_membership(&self.world);
            self.nodes[at].register(&mut self.world, self.now);
            self.send_report(at, &peers, with_faults);
        }
        self.watch.note_health(&self.world, &self.nodes, self.now);
        self.deliver(with_faults)?;
        self.watch.look(&self.world, &self.nodes)
    }

    fn send_report(&mut self, at: usize, peers: &[(Machine, Ipv4Addr)], with_faults: bool) {
        if !self.nodes[at].powered || self.now < self.nodes[at].next_report {
            return;
        }
        let mut report = self.nodes[at].report(&self.world, peers, self.now);
        for seen in &mut report.nodes {
            let node = self.nodes.iter().find(|node| node.server.name == seen.name);
            seen.kubelet_version = node.map_or_else(String::new, |node| node.shown.clone());
        }
        let node = &mut self.nodes[at];
        node.next_report = self.now + 1_000 + self.random.below(2_000);
        let latest = Box::new(LastReport {
            at_ms: self.now,
            key: Fingerprint([0; 10]),
            boot: node.boot_id(),
            report,
            wants_grant: node.wants_grant && !node.held,
            held: node.held && !node.is_running(&self.world),
            prepared: Some(node.prepared.clone()),
            systems: Some(node.systems.seen()),
            installation: node.installation,
            seen_fence: self.seen[at].max(node.kept.fence),
        });
        let results = node.results.iter().map(|(_, result)| result.clone()).collect();
        let message = Message::Report { from: at, sequence: node.sequence, latest, results };
        if self.reaches_provisioner[at] {
            // The answer brings the node's manifest, and the node downloads the files in it.
            if let Some(version) = self.provisioner.version_of(&node.server.name)
                && node.prepared != *version
            {
                node.prepared.clone_from(version);
            }
            self.send(message, 2_000, with_faults);
        }
    }

    /// Sends a message. It may arrive late and, while there are faults, twice or never.
    fn send(&mut self, message: Message, late_ms: u64, with_faults: bool) {
        if with_faults && self.random.once_in(8) {
            return;
        }
        let due = self.now + self.random.below(late_ms);
        if with_faults && self.random.once_in(8) {
            self.wire.push((due + self.random.below(20_000), message.clone()));
        }
        self.wire.push((due, message));
    }

    fn deliver(&mut self, with_faults: bool) -> Result<(), Violation> {
        let (due, later) = std::mem::take(&mut self.wire).into_iter().partition(|(at, _)| *at <= self.now);
        self.wire = later;
        for (_, message) in due {
            match message {
                Message::Report { from, sequence, mut latest, results } => {
                    if self.provisioner.alive {
                        latest.at_ms = self.now;
                        self.turn(from, sequence, (*latest, &results), with_faults)?;
                    }
                }
                Message::Answer { to, sequence, sent: ForNode { grant, commands } } => {
                    // The node service saves what it has accepted, and refuses anything older.
                    if let Some((fence, start)) = grant
                        && self.nodes[to].powered
                        && fence >= self.seen[to]
                    {
                        let node = self.nodes[to].server.name.clone();
                        let grant = Grant { fence, node, key: Fingerprint([0; 10]), start };
                        self.seen[to] = grant.fence;
                        self.watch.accepted(grant.fence);
                        let fence = grant.fence;
                        self.nodes[to].grant = Some(grant);
                        self.nodes[to].start_at = self.now;
                        // The node is not a member yet, and this fence is newer. So its current attempt to join ends.
                        let node = &self.nodes[to];
                        let member = matches!(node.kept.record, GateRecord::Member { .. });
                        if !member && fence > node.kept.fence {
                            self.world.kill(node.machine, self.now);
                        }
                    }
                    self.receive_commands(to, sequence, commands);
                }
            }
            self.inject_if_due();
        }
        Ok(())
    }

    fn turn(
        &mut self,
        from: usize,
        sequence: u64,
        report: (LastReport, &[CommandResult]),
        with_faults: bool,
    ) -> Result<(), Violation> {
        let before = self.provisioner.store.record.change.clone();
        self.nodes[from].has_left &=
            self.provisioner.store.record.change_of(&self.nodes[from].server.name).is_some();
        let crash = std::mem::take(&mut self.crash_next);
        let (node, random) = (&self.nodes[from], self.random.any());
        let sent = self.provisioner.sync(&node.server.name, sequence, report, random, crash);
        if crash {
            self.disconnect_all();
        }
        let after = self.provisioner.store.record.change.as_ref();
        self.watch.turn(before.as_ref(), after, &self.world, &self.nodes)?;
        for (fence, command) in &sent.commands {
            if *fence > self.nodes[from].last_command {
                self.watch.command(&self.nodes[from], &command.action)?;
            }
        }
        if self.reaches_provisioner[from] && sent != ForNode::default() {
            self.send(Message::Answer { to: from, sequence, sent }, 2_000, with_faults);
        }
        Ok(())
    }

    /// Drops the answers to this node, because its connection is closed.
    pub(super) fn disconnect(&mut self, at: usize) {
        self.wire.retain(|(_, message)| match message {
            Message::Answer { to, .. } => *to != at,
            Message::Report { .. } => true,
        });
    }

    /// Drops all reports and grants, because the provisioner's process has ended.
    pub(super) fn disconnect_all(&mut self) {
        self.wire.retain_mut(|(_, message)| match message {
            Message::Answer { sent, .. } => {
                sent.grant = None;
                true
            }
            Message::Report { .. } => false,
        });
    }

    pub(super) fn outcome(&self) -> Outcome {
        let lists = self.nodes.iter().filter_map(|node| self.world.member_list_as_seen_by(node.machine).ok());
        Outcome {
            voters: lists.map(|list| list.iter().filter(|m| !m.learner).count()).max().unwrap_or(0),
            lock_free: self.provisioner.store.record.changes().next().is_none(),
            up_to_date: self
                .nodes
                .iter()
                .all(|node| node.shown == self.provisioner.wanted() && !node.systems.is_bad())
                && self.provisioner.store.record.rollout.queue.is_empty(),
            up: matches!(self.provisioner.store.record.cluster, Cluster::Up { .. }),
            waiting: self
                .provisioner
                .controller
                .waiting()
                .iter()
                .map(|(name, why)| format!("{name}: {why}"))
                .collect(),
            faults: self.faults.clone(),
        }
    }
}
