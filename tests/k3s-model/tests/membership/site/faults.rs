//! What goes wrong by itself.

use super::Site;
use super::machine::{Contents, Power, lease};
use super::node::{Node, Run};
use muster_protocol::ids::Role;

/// A number is a machine. Any number means some machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    PowerOff(usize),
    PowerOn(usize),
    PowerCycle(usize),
    /// Everything restarts. The switch takes so long, and may show links meanwhile.
    Blackout {
        switch_s: u64,
        has_links: bool,
    },
    KillK3s(usize),
    /// Its Node is not Ready until it reboots.
    HangKubelet(usize),
    FailProbe(usize),
    /// Some probes of all nodes fail from now on.
    FlakyProbes,
    LoseReply(usize),
    /// Messages are lost, late and repeated from now on.
    LossyNetwork,
    CutFromPeers(usize),
    CutFromProvisioner(usize),
    /// The machines with these bits reach only each other.
    Split(u8),
    /// One of two switches dies, so all addresses move to the second ports.
    MovePorts,
    SlowStops {
        seconds: u64,
    },
    DeadDisk(usize),
    DeadMachine(usize),
    /// The disk and the NIC go into a PC that has another key.
    MoveDisk(usize),
    CloneWorker(usize),
    /// A snapshot with its memory brings a virtual machine back to an earlier moment of this boot.
    RewindVm {
        at: usize,
        hangs: bool,
    },
    WrongClock {
        at: usize,
        offset_s: i64,
    },
    ProvisionerLosesClock,
    KillProvisioner,
    /// It ends after it has saved a report, and before it has answered.
    CrashProvisioner,
    RestartProvisioner,
    /// All but dead hardware and clones.
    EndAll,
}

/// The faults that concern no single machine.
#[derive(Debug, Clone, Default)]
pub(crate) struct Faults {
    /// How long machines keep running after they were told to stop, and take to claim an install order.
    pub(crate) stop_delay_ms: u64,
    pub(super) switch_starts_at: u64,
    pub(super) switch_has_links: bool,
    pub(super) is_lossy: bool,
    pub(super) has_flaky_probes: bool,
    pub(super) crashes_provisioner: bool,
    split: u8,
}

impl Faults {
    pub(super) fn is_far(&self, at: usize) -> bool {
        self.split >> (at % 8) & 1 == 1
    }
}

impl Site {
    pub(crate) fn inject(&mut self, fault: Fault) {
        self.log(format!("{fault:?}"));
        let count = self.machines.len();
        match fault {
            Fault::PowerOff(at) => self.switch_off(at % count),
            Fault::PowerOn(at) => self.switch_on(at % count),
            Fault::PowerCycle(at) => self.power_cycle(at % count),
            Fault::Blackout { switch_s, has_links } => {
                (0..count).for_each(|at| self.power_cycle(at));
                (self.faults.switch_starts_at, self.faults.switch_has_links) =
                    (self.now + switch_s * 1000, has_links);
                self.service.restart();
                self.run_for(switch_s);
            }
            Fault::KillK3s(at) => self
                .installed_on(at % count)
                .into_iter()
                .for_each(|id| self.nodes[id].kill_k3s(&mut self.world)),
            Fault::HangKubelet(at) => self.disturb(at, |run| run.has_hung_kubelet = true),
            Fault::FailProbe(at) => self.disturb(at, |run| run.fails_next_probe = true),
            Fault::LoseReply(at) => self.disturb(at, |run| run.uplink.loses_next_reply = true),
            Fault::MovePorts => {
                (0..count).for_each(|at| self.disturb(at, |run| run.is_k3s_on_old_port = true))
            }
            Fault::FlakyProbes => self.faults.has_flaky_probes = true,
            Fault::LossyNetwork => self.faults.is_lossy = true,
            Fault::CutFromPeers(at) => self.machines[at % count].is_cut_from_peers = true,
            Fault::CutFromProvisioner(at) => self.machines[at % count].is_cut_from_provisioner = true,
            Fault::Split(bits) => {
                self.faults.split = bits;
                (0..count).for_each(|at| self.machines[at].is_cut_from_provisioner = self.faults.is_far(at));
            }
            Fault::SlowStops { seconds } => self.faults.stop_delay_ms = seconds * 1_000,
            Fault::DeadDisk(at) => {
                self.power_cycle(at % count);
                self.machines[at % count].disk.contents = Contents::Dead;
            }
            Fault::DeadMachine(at) => {
                self.switch_off(at % count);
                (self.machines[at % count].is_dead, self.machines[at % count].disk.contents) =
                    (true, Contents::Dead);
            }
            Fault::MoveDisk(at) if self.marker_on(at % count).is_some() => {
                self.power_cycle(at % count);
                self.machines[at % count].firmware_key = self.new_key();
            }
            Fault::MoveDisk(_) => {}
            Fault::CloneWorker(at) => self.clone_worker(at % count),
            Fault::RewindVm { at, hangs } => self.disturb(at, |run| {
                run.uplink.rewound_ms = run.uptime_ms;
                run.has_hung_kubelet |= hangs;
            }),
            Fault::WrongClock { at, offset_s } => self.machines[at % count].clock_offset_s = offset_s,
            Fault::ProvisionerLosesClock => self.service.has_clock = false,
            Fault::KillProvisioner => self.service.is_running = false,
            Fault::CrashProvisioner => self.faults.crashes_provisioner = true,
            Fault::RestartProvisioner => self.service.restart(),
            Fault::EndAll => self.end_faults(),
        }
        self.connect_machines();
        self.note_votes();
    }

    fn disturb(&mut self, at: usize, fault: impl FnOnce(&mut Run)) {
        if let Power::Node(id) = self.machines[at % self.machines.len()].power {
            fault(&mut self.nodes[id].run);
        }
    }

    /// A server's clone would have its address, and the model has no such conflicts.
    fn clone_worker(&mut self, original: usize) {
        let is_worker =
            |id: &usize| self.nodes[*id].role() == Role::Worker && self.nodes[*id].marker.is_some();
        let Some(id) = self.installed_on(original).filter(is_worker) else { return };
        let at = self.add_machine(false);
        let slot = self.world.add_machine(self.nodes[id].name().as_str(), &lease(at).to_string());
        let mut clone: Node = self.nodes[id].clone();
        (clone.slot, clone.at) = (slot, at);
        clone.go_down(&mut self.world);
        let machine = &mut self.machines[at];
        (machine.is_clone, machine.firmware_key, machine.disk.contents) =
            (true, clone.local.key.clone(), Contents::Node(slot.0));
        self.nodes.push(clone);
    }

    fn end_faults(&mut self) {
        self.faults = Faults { stop_delay_ms: self.faults.stop_delay_ms, ..Faults::default() };
        self.service.has_clock = true;
        if !self.service.is_running {
            self.service.restart();
        }
        for at in 0..self.machines.len() {
            let machine = &mut self.machines[at];
            (machine.is_cut_from_peers, machine.is_cut_from_provisioner, machine.clock_offset_s) =
                (false, false, 0);
            self.switch_on(at);
        }
    }
}
