//! Simulates an owner's machines around the real provisioner.
//!
//! Real: `Core` with its store in memory, `cluster.toml` as text, the signed messages, and the agent's gate, trials of
//! settings, verdict on OS updates and quorum rule. Imitated: the installer, the node service's loop, and k3s with etcd.

/// The node service of one machine.
mod agent;
/// Carries out the provisioner's commands.
mod commands;
/// What must never happen, judged by its effects.
mod invariants;
/// A machine with its disk and its boot image.
pub(crate) mod machine;
/// What the owner can ask for.
pub(crate) mod operator;
/// The provisioner's process.
mod service;
/// Random faults and requests, and an owner who then follows the hints.
pub(crate) mod steps;

use invariants::Witness;
use k3s_model::numbers::Numbers;
use k3s_model::world::{Server, World};
use machine::{Machine, Power};
use muster::cluster::controller::Request;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::NodeName;
use operator::Declared;
use service::Service;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) servers: usize,
    /// The other servers are installed and off.
    pub(crate) voters: usize,
    pub(crate) workers: usize,
}

/// A copy has a provisioner that has just restarted.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) shape: Shape,
    pub(crate) now: u64,
    pub(crate) world: World,
    /// Each declared node has a place, servers first. Spare machines follow.
    pub(crate) machines: Vec<Machine>,
    pub(crate) service: Service,
    pub(crate) cordoned: BTreeSet<NodeName>,
    /// How long machines keep running after they were told to stop.
    pub(crate) stop_delay_ms: u64,
    pub(crate) witness: Witness,
    declared: Declared,
    /// The machine whose turn is next within this second.
    turn: usize,
}

impl Shape {
    pub(crate) fn places(self) -> usize {
        self.servers + self.workers
    }

    pub(crate) fn name(self, place: usize) -> NodeName {
        let letter = if place < self.servers { 's' } else { 'w' };
        format!("{letter}{place}").parse().unwrap()
    }

    fn addresses(self) -> Vec<(Server, Ipv4Addr)> {
        (0..self.servers).map(|place| (Server(place), address(place))).collect()
    }
}

fn address(place: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 10 + place as u8)
}

impl Site {
    /// Installs the cluster from empty disks.
    pub(crate) fn install(shape: Shape) -> Self {
        let places = || 0..shape.places();
        let names: Vec<_> =
            places().map(|at| (shape.name(at).to_string(), address(at).to_string())).collect();
        let names: Vec<_> = names.iter().map(|(name, address)| (&**name, &**address)).collect();
        let mut site = Self {
            shape,
            now: 0,
            world: World::new(Numbers::SCALED, 1, &names),
            machines: places().map(|place| Machine::new(place as u8 + 1, place)).collect(),
            service: Service::new(&Declared::first_file(shape)),
            cordoned: BTreeSet::new(),
            stop_delay_ms: 0,
            witness: Witness::default(),
            declared: Declared::default(),
            turn: 0,
        };
        site.service.register_first_releases();
        site.ask(|core, now, by| Ok(core.open_window(now, by, 1)?)).unwrap();
        site.must_reach("the installs", |site| site.machines.iter().all(|it| it.agent().is_some()));
        for place in shape.voters..shape.servers {
            site.switch_off(place);
            site.ask(|core, now, by| core.request(now, by, &Request::Without(&shape.name(place)))).unwrap();
        }
        site.run_for(120);
        site.must_reach("a cluster", |site| site.count_voters() == shape.voters && site.is_quiet());
        site.witness.log.clear();
        site
    }

    /// A copy whose provisioner seems to have run for a while.
    pub(crate) fn fork(&self) -> Self {
        let mut copy = self.clone();
        copy.run_for(5);
        copy
    }

    /// Lets one machine act, or a second pass.
    pub(crate) fn step(&mut self) {
        let at = self.turn;
        self.turn += 1;
        match self.machines.get(at).map(|machine| machine.power) {
            Some(Power::Off) => {}
            Some(Power::Booting { due }) if due <= self.now => self.run_boot_image(at),
            Some(Power::Booting { .. }) => {}
            Some(Power::Running { .. }) => self.run_agent(at),
            None => {
                self.turn = 0;
                self.now += 1_000;
                let events = self.world.tick(self.now);
                self.watch(&events);
                self.service.tick(self.now);
            }
        }
    }

    /// Returns whether `is_done` has become true within so many seconds.
    pub(crate) fn run_until(&mut self, seconds: u64, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + seconds * 1_000;
        while !is_done(self) {
            if self.now >= end || self.witness.violation.is_some() {
                return false;
            }
            self.step();
        }
        true
    }

    pub(crate) fn run_for(&mut self, seconds: u64) {
        self.run_until(seconds, |_| false);
    }

    /// Asks `is_done` once a second.
    #[track_caller]
    pub(crate) fn must_reach(&mut self, what: &str, mut is_done: impl FnMut(&Self) -> bool) {
        let is_reached = self.run_until(900, |site| site.turn == 0 && is_done(site));
        assert!(is_reached && self.witness.violation.is_none(), "{what}\n{}", self.describe());
    }

    /// As a server with a quorum lists them.
    pub(crate) fn count_voters(&self) -> usize {
        let lists = self.world.servers().filter_map(|server| self.world.member_list_as_seen_by(server).ok());
        lists.map(|list| list.iter().filter(|member| !member.learner).count()).max().unwrap_or(0)
    }

    /// No operation is under way.
    pub(crate) fn is_quiet(&self) -> bool {
        let record = self.service.record();
        record.changes().next().is_none()
            && record.stops.is_empty()
            && (0..self.machines.len()).all(|at| !self.is_disrupted(at))
    }

    /// The violation, what has happened, and what `muster status` says.
    pub(crate) fn describe(&self) -> String {
        let log = &self.witness.log;
        let mut lines: Vec<String> = self.witness.violation.iter().cloned().collect();
        lines.extend(log[log.len().saturating_sub(40)..].iter().cloned());
        if let Some(status) = self.service.status(self.now) {
            // Neither is simulated.
            let is_simulated = |it: &&Condition| {
                !matches!(it.known_code(), ConditionCode::SnapshotStale | ConditionCode::BackupFailed)
            };
            lines.extend(
                status.cluster.conditions.iter().filter(is_simulated).map(|it| format!("cluster: {it}")),
            );
            for machine in status.machines {
                let conditions: Vec<String> = machine.conditions.iter().map(ToString::to_string).collect();
                let change = machine.change.map(|it| format!("{} {}", it.kind, it.phase)).unwrap_or_default();
                lines.push(format!("{}: {} {change} {conditions:?}", machine.name, machine.state));
            }
        }
        lines.join("\n")
    }

    fn log(&mut self, place: usize, what: impl std::fmt::Display) {
        self.witness.log.push(format!("{} s {}: {what}", self.now / 1000, self.shape.name(place)));
    }
}
