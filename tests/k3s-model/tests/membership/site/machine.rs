//! A machine with its disk, its power and its boot image.

#[path = "../../../../../protocol/tests/support/blank_machine.rs"]
pub(super) mod blank_machine;

use super::agent::Agent;
use super::service::{TRUST, verified};
use super::{Site, address};
use k3s_model::world::Server;
use muster::context::Requester;
use muster_protocol::capability::Capabilities;
use muster_protocol::hello::{Answer, Hello, MarkerSummary};
use muster_protocol::ids::{Digest, Mac};
use muster_protocol::keys::SecretKey;
use muster_protocol::order::{Order, Wipe};
use muster_protocol::removal::{EraseProgress, EraseReport};
use muster_protocol::sync::{Claim, ClaimAnswer};

const BOOT_MS: u64 = 5_000;
const INSTALL_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Power {
    Off,
    /// The boot image takes its next step at this time.
    Booting {
        due: u64,
    },
    Running {
        since: u64,
    },
}

#[derive(Clone)]
pub(crate) enum Disk {
    Empty,
    /// Somebody's data.
    Foreign,
    Installed(Box<Agent>),
}

#[derive(Clone)]
pub(crate) struct Machine {
    pub(super) seed: u8,
    pub(crate) requester: Requester,
    /// The node that it is, or is meant to become.
    pub(crate) place: usize,
    pub(crate) power: Power,
    pub(crate) disk: Disk,
    /// The boot image has this order, and has not claimed it yet.
    pub(crate) order: Option<Box<Order>>,
    /// The owner has agreed that its disk is erased, and has not taken that back.
    pub(super) may_be_erased: bool,
    pub(super) is_cut_from_provisioner: bool,
    /// When the owner's plug switches it off and on.
    pub(super) plug_cycles_at: Option<u64>,
}

impl Machine {
    pub(super) fn new(seed: u8, place: usize) -> Self {
        Self {
            seed,
            requester: Requester {
                key: SecretKey::from_seed([seed; 32]).public(),
                address: address(place).into(),
            },
            place,
            power: Power::Booting { due: 0 },
            disk: Disk::Empty,
            order: None,
            may_be_erased: false,
            is_cut_from_provisioner: false,
            plug_cycles_at: None,
        }
    }

    pub(crate) fn agent(&self) -> Option<&Agent> {
        if let Disk::Installed(agent) = &self.disk { Some(agent) } else { None }
    }

    pub(crate) fn agent_mut(&mut self) -> Option<&mut Agent> {
        if let Disk::Installed(agent) = &mut self.disk { Some(agent) } else { None }
    }

    pub(super) fn hello(&self) -> Hello {
        let mut hello = blank_machine::blank_machine(self.seed, Mac([2, 0, 0, 0, 0, self.seed]));
        hello.capabilities = Some(Capabilities::current());
        let disk = &mut hello.inventory.disks[0];
        match &self.disk {
            Disk::Empty => {}
            Disk::Foreign => {
                let contents = disk.contents.as_mut().unwrap();
                (contents.empty, contents.found, contents.evidence) =
                    (false, vec!["NTFS".into()], Digest([9; 32]));
            }
            Disk::Installed(agent) => {
                let (order, system) = (agent.node.installation, agent.node.systems.confirmed());
                (disk.contents, disk.marker_order) = (None, Some(order));
                let cluster = TRUST.cluster;
                hello.marker = Some(MarkerSummary {
                    cluster,
                    order,
                    installed: true,
                    uki: system.uki,
                    image: system.image,
                });
                hello.seen = agent.seen;
            }
        }
        hello
    }
}

impl Site {
    pub(crate) fn switch_off(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let was_running = matches!(machine.power, Power::Running { .. });
        (machine.power, machine.order, machine.plug_cycles_at) = (Power::Off, None, None);
        if let Some(agent) = machine.agent_mut().filter(|_| was_running) {
            agent.go_down(&mut self.world, self.now);
        }
    }

    pub(crate) fn switch_on(&mut self, at: usize) {
        if self.machines[at].power == Power::Off {
            self.machines[at].power = Power::Booting { due: self.now + BOOT_MS };
        }
    }

    pub(crate) fn power_cycle(&mut self, at: usize) {
        self.switch_off(at);
        self.switch_on(at);
    }

    pub(super) fn replace_disk(&mut self, at: usize) {
        self.power_cycle(at);
        if matches!(std::mem::replace(&mut self.machines[at].disk, Disk::Empty), Disk::Installed(_)) {
            self.world.wipe(Server(self.machines[at].place), self.now);
        }
    }

    pub(super) fn run_boot_image(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.power = Power::Booting { due: self.now + BOOT_MS };
        let (from, is_connected) = (machine.requester, !machine.is_cut_from_provisioner);
        if let Some(order) = machine.order.take().filter(|_| is_connected) {
            return self.claim(at, &order);
        }
        let hello = machine.hello();
        let answer = is_connected
            .then(|| self.service.call(self.now, |core, now| core.hello(now, &from, &hello).unwrap()));
        match answer.flatten() {
            Some(Answer::Install(order)) => machine.order = Some(Box::new(verified(&order))),
            Some(Answer::Erase(order)) => {
                self.check_erase(at);
                self.replace_disk(at);
                let report = EraseReport { install: verified(&order).install, progress: EraseProgress::Done };
                self.service.call(self.now, |core, now| core.report_erase(now, &from, &report).unwrap());
            }
            Some(Answer::Removed(_)) => {}
            Some(Answer::Boot | Answer::Wait(_)) | None => {
                if let Some(agent) = machine.agent_mut() {
                    agent.start(self.now);
                    machine.power = Power::Running { since: self.now };
                }
            }
        }
    }

    fn claim(&mut self, at: usize, order: &Order) {
        let Machine { requester, place, ref disk, .. } = self.machines[at];
        // The installer's own guards.
        let fits = match disk {
            Disk::Empty => true,
            Disk::Foreign => order.wipe != Wipe::OnlyEmpty,
            Disk::Installed(agent) => order.replaces == Some(agent.node.installation),
        };
        let claim = Claim { order: order.number, disk: order.disk.clone() };
        let answer = fits
            .then(|| self.service.call(self.now, |core, now| core.claim(now, &requester, &claim).unwrap()));
        let Some(ClaimAnswer::Held { manifest, .. }) = answer.flatten() else { return };
        self.check_erase(at);
        // The model has one disk for each place, so the owner scraps the machine that had it.
        self.switch_off(place);
        self.machines.swap(at, place);
        if at != place {
            self.machines.pop();
        }
        self.world.wipe(Server(place), self.now);
        let manifest = verified(&manifest);
        self.check_settings(place, &manifest, None);
        self.machines[place].disk = Disk::Installed(Box::new(Agent::new(place, order, manifest)));
        self.machines[place].power = Power::Booting { due: self.now + INSTALL_MS };
    }
}
