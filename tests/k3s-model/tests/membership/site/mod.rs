//! Simulates an owner's machines around the real provisioner. docs/testing.md says what is real and what is imitated.

/// Adds the agent to a machine that keeps its own system.
mod adoption;
/// The boot image, with its installer.
mod boot_image;
/// Lets months pass.
mod calendar;
/// What goes wrong by itself.
pub(crate) mod faults;
/// What must never happen, judged by its effects.
mod invariants;
/// A PC with its disks, power and cable.
pub(crate) mod machine;
/// An install, and its node service.
pub(crate) mod node;
/// What the owner does.
pub(crate) mod owner;
/// Random numbers from a seed.
pub(crate) mod random;
/// Counts what the runs have reached.
pub(crate) mod reach;
/// The provisioner's process.
mod service;
/// Draws the steps of a run.
pub(crate) mod steps;
/// The owner's Kubernetes YAML.
mod workloads;

use faults::Faults;
use invariants::Witness;
use k3s_model::numbers::Numbers;
use k3s_model::world::World;
use machine::{Contents, Machine, Power};
use muster::api::admission::OpenWindow;
use muster::api::routes;
use muster::config::checked::MachineConfig;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::etcd::NodeSeen;
use muster_protocol::ids::NodeName;
use node::Node;
use owner::Owner;
use owner::file::File;
use random::Random;
use service::Service;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) servers: usize,
    /// The other servers are installed and off. With none, all disks are still empty.
    pub(crate) voters: usize,
    pub(crate) workers: usize,
    /// Further workers, which keep their own system.
    pub(crate) adopted: usize,
}

impl Shape {
    pub(crate) const fn new(servers: usize, workers: usize) -> Self {
        Self { servers, voters: servers, workers, adopted: 0 }
    }

    pub(crate) fn places(self) -> usize {
        self.servers + self.workers + self.adopted
    }
}

/// A `place` is the index of an entry in `cluster.toml`, `at` that of a machine, and `id` that of a node.
///
/// A copy has a provisioner that has just restarted.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) shape: Shape,
    pub(crate) now: u64,
    /// Its machines are the `nodes`, because k3s's data goes with an install.
    pub(crate) world: World,
    /// At first, there is one for each place.
    pub(crate) machines: Vec<Machine>,
    /// Every install and adoption that there ever was.
    pub(crate) nodes: Vec<Node>,
    /// What the model's Node objects lack.
    pub(crate) objects: BTreeMap<NodeName, NodeSeen>,
    applied: workloads::AppliedFiles,
    /// The same in each snapshot.
    applied_in_snapshots: BTreeMap<usize, workloads::AppliedFiles>,
    pub(crate) service: Service,
    pub(crate) faults: Faults,
    pub(crate) witness: Witness,
    owner: Owner,
    random: Random,
    /// The machine whose turn is next within this second.
    turn: usize,
}

impl Site {
    pub(crate) fn install(shape: Shape) -> Self {
        let mut site = Self {
            shape,
            now: 0,
            world: World::new(Numbers { step: 500, ..Numbers::SCALED }, 1, &[]),
            machines: Vec::new(),
            nodes: Vec::new(),
            objects: BTreeMap::new(),
            applied: Default::default(),
            applied_in_snapshots: BTreeMap::new(),
            service: Service::new(&File::first(shape).to_string()),
            faults: Faults::default(),
            witness: Witness::default(),
            owner: Owner::default(),
            random: Random::new(0),
            turn: 0,
        };
        let installed = shape.servers + shape.workers;
        for place in 0..shape.places() {
            site.add_machine(place >= installed);
        }
        site.machines[0].has_data_disk = true;
        site.ask(routes::OPEN_WINDOW, &OpenWindow { minutes: 1 }).unwrap();
        if shape.voters == 0 {
            return site;
        }
        site.must_reach("the installs", |site| (0..installed).all(|at| site.installed_on(at).is_some()));
        for place in shape.voters..shape.servers {
            site.switch_off(place);
            site.request(owner::requests::Request::Without(place)).unwrap();
        }
        site.run_for(120);
        (installed..shape.places()).for_each(|place| site.adopt(place).unwrap());
        site.run_for(90);
        site.must_reach("a cluster", |site| site.count_voters() == shape.voters && site.is_quiet());
        site.save_backup();
        site.witness.log.clear();
        site
    }

    /// The first of three servers has made the cluster. The second waits for the third, which is off.
    pub(crate) fn install_partly() -> Self {
        let mut site = Self::install(Shape { voters: 0, ..Shape::new(3, 0) });
        site.must_reach("the init", |site| site.service.record().has_begun());
        (1..3).for_each(|place| site.switch_off(place));
        site.run_for(30);
        site.switch_on(1);
        site.run_for(30);
        site.shape.voters = site.count_voters();
        site.save_backup();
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
        let lock = self.find_lock();
        match self.machines.get(at).map(|machine| &machine.power) {
            Some(Power::Off) => {}
            Some(_) if self.machines[at].plug_cycles_at.is_some_and(|due| due <= self.now) => {
                self.power_cycle(at)
            }
            Some(Power::Firmware { due }) if *due <= self.now => self.run_firmware(at),
            Some(Power::BootImage(image)) if image.due <= self.now => self.run_boot_image(at),
            Some(Power::Firmware { .. } | Power::BootImage(_)) => {}
            Some(&Power::Node(id)) => self.run_node(id),
            None => {
                self.turn = 0;
                self.connect_machines();
                self.now += 1_000;
                self.service.now_ms = self.now;
                let events = self.world.tick(self.now);
                self.service.tick();
                self.watch(&events);
            }
        }
        self.check_lock(lock);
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

    pub(crate) fn places(&self) -> usize {
        self.service.config().machines.len()
    }

    /// Any number means some entry.
    fn entry(&self, place: usize) -> &MachineConfig {
        &self.service.config().machines[place % self.places()]
    }

    pub(crate) fn name(&self, place: usize) -> NodeName {
        self.entry(place).name.clone()
    }

    /// The machine whose MAC address this entry has.
    pub(crate) fn holder(&self, place: usize) -> usize {
        self.entry(place).macs[0].0[5].into()
    }

    fn installed_on(&self, at: usize) -> Option<usize> {
        if let Contents::Node(id) = self.machines[at].disk.contents { Some(id) } else { None }
    }

    pub(crate) fn node(&self, place: usize) -> Option<&Node> {
        self.installed_on(self.holder(place)).map(|id| &self.nodes[id])
    }

    pub(crate) fn node_mut(&mut self, place: usize) -> Option<&mut Node> {
        self.installed_on(self.holder(place)).map(|id| &mut self.nodes[id])
    }

    pub(crate) fn works(&self, place: usize) -> bool {
        self.node(place).is_some_and(|node| node.run.is_working)
    }

    pub(crate) fn count_voters(&self) -> usize {
        self.world.list_members(self.find_current_cluster()).filter(|member| !member.learner).count()
    }

    pub(crate) fn has_cordons(&self) -> bool {
        (0..self.places()).any(|place| {
            self.objects.get(&self.entry(place).name).is_some_and(|it| it.cordoned == Some(true))
        })
    }

    /// No operation is under way.
    pub(crate) fn is_quiet(&self) -> bool {
        let record = self.service.record();
        record.changes().next().is_none()
            && record.stops.is_empty()
            && (0..self.places()).all(|place| !self.is_disrupted(place))
    }

    /// The violation, what has happened, and what `muster status` says.
    pub(crate) fn describe(&self) -> String {
        const LINES: usize = 80;
        let mut log: Vec<&(u64, String)> = Vec::new();
        // A loop would push its cause out.
        for line in &self.witness.log {
            log.extend(
                (log.iter().rev().take(30).filter(|it| it.1 == line.1).count()
                    < if line.1.contains("refused") { 1 } else { 3 })
                .then_some(line),
            );
        }
        let mut lines: Vec<String> = self.witness.violation.iter().cloned().collect();
        lines.extend(
            log[log.len().saturating_sub(LINES)..].iter().map(|(ms, what)| format!("{} s {what}", ms / 1000)),
        );
        if let Some(status) = self.service.status() {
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

    fn log(&mut self, what: String) {
        self.witness.log.push((self.now, what));
    }
}
