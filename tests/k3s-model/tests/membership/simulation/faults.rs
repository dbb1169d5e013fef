//! Draws random faults, and makes them happen: restarts, crashes, network failures and lost disks.

use super::history::History;
use super::node::Node;
use super::provisioner::ProvisionerBug;
use super::random::Random;
use k3s_model::world::Server as Machine;
use muster::cluster::controller::Request;
use muster::cluster::phases::Work;
use muster::cluster::reasons::Wait;
use muster_protocol::ids::Number;

/// A fault. The number is the index of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// k3s is killed. The service manager starts it again.
    KillK3s(usize),
    /// The power fails and returns: tmpfs is lost, the disk stays.
    Reboot(usize),
    /// Off until `PowerOn`.
    PowerOff(usize),
    PowerOn(usize),
    /// The disk died and was replaced by a blank one.
    LoseDisk(usize),
    /// This machine does not reach the other servers.
    CutPeers(usize),
    /// This machine does not reach the provisioner.
    CutProvisioner(usize),
    HealAll,
    KillProvisioner,
    /// The provisioner crashes after it has saved and before it has answered.
    CrashInTurn,
    StartProvisioner,
    /// Someone copies the store's file.
    CopyStore,
    /// Someone puts that copy back by hand, without `muster restore`.
    PutCopyBack,
    /// That copy is restored properly: its generation is higher than any that was seen.
    RestoreCopy,
    /// An operator orders this server to be replaced.
    Replace(usize),
    /// An operator applies the next version of k3s.
    Upgrade,
    /// An operator brings a new system to all nodes. With a bad one, k3s does not start.
    NewSystem {
        is_bad: bool,
    },
    Rollback(usize),
}

/// Which kinds of faults and orders a history may contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Menu {
    /// Disks may die.
    pub(crate) disks: bool,
    /// The store may be an old copy.
    pub(crate) copies: bool,
    /// Servers may be replaced.
    pub(crate) replace: bool,
    /// k3s may be upgraded, and nodes may get another system.
    pub(crate) upgrade: bool,
}

pub(crate) fn draw(random: &mut Random, menu: Menu, machines: u64) -> Fault {
    loop {
        let at = random.below(machines) as usize;
        let fault = match random.below(if menu.replace || menu.upgrade { 26 } else { 22 }) {
            0..=3 => Fault::KillK3s(at),
            4 | 5 => Fault::Reboot(at),
            6 => Fault::PowerOff(at),
            7 | 8 => Fault::PowerOn(at),
            9 => Fault::LoseDisk(at),
            10 => Fault::CutPeers(at),
            11 => Fault::CutProvisioner(at),
            12 | 13 => Fault::HealAll,
            14 => Fault::KillProvisioner,
            15 => Fault::CrashInTurn,
            16 | 17 => Fault::StartProvisioner,
            18 => Fault::CopyStore,
            19 => Fault::PutCopyBack,
            20 => Fault::RestoreCopy,
            22.. if menu.upgrade && random.once_in(2) => match random.below(6) {
                0..=2 => Fault::Upgrade,
                3 => Fault::Rollback(at),
                n => Fault::NewSystem { is_bad: n == 4 },
            },
            22.. => Fault::Replace(at),
            _ => Fault::HealAll,
        };
        let allowed = match fault {
            Fault::LoseDisk(_) => menu.disks,
            Fault::CopyStore | Fault::PutCopyBack | Fault::RestoreCopy => menu.copies,
            Fault::Replace(_) => menu.replace,
            _ => true,
        };
        if allowed {
            return fault;
        }
    }
}

impl History {
    pub(super) fn inject(&mut self, fault: Fault) {
        let now = self.now;
        match fault {
            Fault::KillK3s(at) => self.nodes[at].kill(&mut self.world, now),
            Fault::Reboot(at) | Fault::PowerOff(at) => {
                self.nodes[at].go_down(&mut self.world, now);
                self.disconnect(at);
                self.nodes[at].powered = matches!(fault, Fault::Reboot(_));
                self.nodes[at].start_at = now + 10_000;
            }
            Fault::PowerOn(at) => self.power_on(at),
            Fault::Replace(at) => {
                let (node, installed) = (&self.nodes[at].server.name, Some(self.nodes[at].installation));
                self.provisioner.request(now, &Request::Replace { node, force: false, installed });
            }
            Fault::Upgrade => self.provisioner.order_upgrade(now),
            Fault::NewSystem { is_bad } => self.order_system(is_bad),
            Fault::Rollback(at) => self.order_rollback(at),
            Fault::LoseDisk(at) => {
                self.world.wipe(self.nodes[at].machine, now);
                self.disconnect(at);
                let old = self.nodes[at].clone();
                let Node { sequence, has_left, mut installation, .. } = old;
                installation.n += 1;
                let fresh = Node::new(old.machine, old.server, old.version, old.is_worker);
                self.nodes[at] = Node { start_at: now + 20_000, sequence, has_left, installation, ..fresh };
                self.seen[at] = Number::default();
            }
            Fault::CutPeers(at) => {
                let rest: Vec<Machine> = self
                    .nodes
                    .iter()
                    .map(|node| node.machine)
                    .filter(|m| *m != self.nodes[at].machine)
                    .collect();
                self.world.partition(&[&rest, &[self.nodes[at].machine]], now);
            }
            Fault::CutProvisioner(at) => self.reaches_provisioner[at] = false,
            Fault::HealAll => {
                self.world.heal(now);
                self.reaches_provisioner.fill(true);
            }
            Fault::KillProvisioner => {
                self.provisioner.alive = false;
                self.disconnect_all();
            }
            Fault::CrashInTurn => self.crash_next = true,
            Fault::StartProvisioner => {
                if !self.provisioner.alive {
                    self.provisioner.restart();
                }
            }
            Fault::CopyStore => self.copy = Some(self.provisioner.store.clone()),
            Fault::PutCopyBack => {
                if let Some(copy) = self.copy.clone() {
                    self.provisioner.store = copy;
                    self.disconnect_all();
                    if self.plan.provisioner == ProvisionerBug::NumbersRestart {
                        self.provisioner.store.newest = Number::default();
                    }
                    self.provisioner.restart();
                }
            }
            Fault::RestoreCopy => {
                if let Some(copy) = self.copy.clone() {
                    let highest = self.seen.iter().max().map_or(0, |number| number.generation);
                    let generation = highest.max(self.provisioner.store.newest.generation) + 1;
                    self.provisioner.store = copy;
                    self.disconnect_all();
                    let newest = &mut self.provisioner.store.newest;
                    (newest.generation, newest.n) = (generation, 0);
                    self.provisioner.restart();
                }
            }
        }
    }

    /// Ends all faults: everything is on and connected.
    pub(super) fn repair_all(&mut self) {
        self.inject(Fault::HealAll);
        self.inject(Fault::StartProvisioner);
        self.crash_next = false;
        (0..self.nodes.len()).for_each(|at| self.power_on(at));
    }

    /// The operator cancels a change if `muster status` says so.
    pub(super) fn follow_hint(&mut self) {
        let mut waits = self.provisioner.controller.waiting().values();
        if let Some(Wait::SecondVoter(node)) = waits.find(|why| matches!(why, Wait::SecondVoter(_))).cloned()
        {
            self.provisioner.request(self.now, &Request::Cancel { node: &node, rollouts: &[] });
        }
    }

    /// A machine that is being replaced starts its boot image. Any other one boots its disk.
    fn power_on(&mut self, at: usize) {
        let node = &self.nodes[at];
        if node.powered || node.boots_at.is_some() {
            return;
        }
        let change = self.provisioner.store.record.change_of(&node.server.name);
        match change.is_some_and(|change| matches!(change.work, Work::Replace { .. })) {
            true => self.restart(at),
            false => self.nodes[at].powered = true,
        }
    }
}
