//! A PC with its disks, its power and its cable.

#[path = "../../../../../protocol/tests/support/blank_machine.rs"]
pub(super) mod blank_machine;

use super::Site;
use super::boot_image::BootImage;
use super::node::Node;
use muster_protocol::capability::Capabilities;
use muster_protocol::hello::Hello;
use muster_protocol::ids::{Digest, Mac, Role};
use muster_protocol::keys::SecretKey;
use muster_protocol::marker::Marker;
use std::net::Ipv4Addr;

const FIRMWARE_MS: u64 = 5_000;
pub(super) const DATA_DISK: &str = "DATA-DISK";

#[derive(Clone)]
pub(crate) enum Power {
    Off,
    /// It tries its disk and then the network at this time.
    Firmware {
        due: u64,
    },
    BootImage(Box<BootImage>),
    Node(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    Empty,
    /// Somebody's data.
    Foreign,
    /// The install of this node has begun.
    Partial(usize),
    Node(usize),
    /// The machine does not see the disk.
    Dead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) serial: u16,
    pub(super) contents: Contents,
}

#[derive(Clone)]
pub(crate) struct Machine {
    pub(super) firmware_key: SecretKey,
    pub(crate) power: Power,
    pub(super) disk: Disk,
    /// Nothing may ever write to that one.
    pub(super) has_data_disk: bool,
    pub(super) is_dead: bool,
    pub(super) is_clone: bool,
    pub(super) is_cut_from_peers: bool,
    pub(super) is_cut_from_provisioner: bool,
    /// How far its clock is ahead.
    pub(super) clock_offset_s: i64,
    /// When the owner's plug switches it off and on.
    pub(super) plug_cycles_at: Option<u64>,
}

pub(super) fn mac(at: usize) -> Mac {
    Mac([2, 0, 0, 0, 0, at as u8])
}

pub(super) fn lease(at: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 200 + at as u8 % 50)
}

impl Site {
    /// It is switched on.
    pub(super) fn add_machine(&mut self, has_data: bool) -> usize {
        let machine = Machine {
            firmware_key: self.new_key(),
            power: Power::Firmware { due: self.now },
            disk: self.new_disk(if has_data { Contents::Foreign } else { Contents::Empty }),
            has_data_disk: false,
            is_dead: false,
            is_clone: false,
            is_cut_from_peers: false,
            is_cut_from_provisioner: false,
            clock_offset_s: 0,
            plug_cycles_at: None,
        };
        self.machines.push(machine);
        self.machines.len() - 1
    }

    pub(super) fn new_key(&mut self) -> SecretKey {
        SecretKey::from_seed(Digest::of(&self.owner.next_number().to_le_bytes()).0)
    }

    pub(super) fn new_disk(&mut self, contents: Contents) -> Disk {
        Disk { serial: self.owner.next_number(), contents }
    }

    pub(crate) fn switch_off(&mut self, at: usize) {
        self.machines[at].plug_cycles_at = None;
        if let Power::Node(id) = std::mem::replace(&mut self.machines[at].power, Power::Off) {
            self.nodes[id].go_down(&mut self.world);
        }
    }

    pub(crate) fn switch_on(&mut self, at: usize) {
        if self.is_off(at) && !self.machines[at].is_dead {
            self.machines[at].power = Power::Firmware { due: self.now + FIRMWARE_MS };
        }
    }

    pub(super) fn is_off(&self, at: usize) -> bool {
        matches!(self.machines[at].power, Power::Off)
    }

    pub(super) fn power_cycle(&mut self, at: usize) {
        self.switch_off(at);
        self.switch_on(at);
    }

    pub(super) fn unix_s(&self, at: usize) -> u64 {
        self.service.clock().unix().saturating_add_signed(self.machines[at].clock_offset_s)
    }

    pub(super) fn reaches_provisioner(&self, at: usize) -> bool {
        self.has_lan(at) && !self.machines[at].is_cut_from_provisioner && self.service.is_running
    }

    pub(super) fn has_lan(&self, at: usize) -> bool {
        let is_misconfigured =
            matches!(self.machines[at].power, Power::Node(id) if self.nodes[id].run.has_fatal_network);
        self.now >= self.faults.switch_starts_at && !is_misconfigured
    }

    /// A server that finds its successor at its address leaves that to it, so no peer reaches its k3s.
    pub(super) fn connect_machines(&mut self) {
        let running = || self.nodes.iter().filter(|node| node.run.is_on);
        let is_connected = |node: &&Node| {
            let gives_way = running().any(|new| new.slot.0 > node.slot.0 && new.address() == node.address());
            self.has_lan(node.at)
                && !self.machines[node.at].is_cut_from_peers
                && !(gives_way && node.role() == Role::Server)
        };
        let (far, near) = running()
            .filter(is_connected)
            .map(|node| node.slot)
            .partition::<Vec<_>, _>(|slot| self.faults.is_far(self.nodes[slot.0].at));
        self.world.partition(&[&near, &far], self.now);
    }

    pub(super) fn run_firmware(&mut self, at: usize) {
        self.machines[at].power = Power::Firmware { due: self.now + 2 * FIRMWARE_MS };
        match self.installed_on(at) {
            Some(id) if self.nodes[id].marker.is_none() => self.start_node(id),
            None if !(self.reaches_provisioner(at) && self.service.offers_boot_image(mac(at), lease(at))) => {
            }
            Some(_) | None => self.start_boot_image(at),
        }
    }

    pub(super) fn marker_on(&self, at: usize) -> Option<&Marker> {
        match self.machines[at].disk.contents {
            Contents::Partial(id) | Contents::Node(id) => self.nodes[id].marker.as_ref(),
            Contents::Empty | Contents::Foreign | Contents::Dead => None,
        }
    }

    /// A hello that describes only the hardware, and what is on the disks.
    pub(super) fn inspect(&self, at: usize) -> Hello {
        let Machine { disk: Disk { serial, contents }, has_data_disk, .. } = self.machines[at];
        let mut hello = blank_machine::blank_machine(0, mac(at));
        hello.capabilities = Some(Capabilities::current());
        hello.inventory.dmi.serial = Some(format!("PC-{at}"));
        let blank = hello.inventory.disks.remove(0);
        let mut add = |name: &str, serial: String, contents, marker: Option<&Marker>| {
            let mut disk = blank.clone();
            (disk.name, disk.id.serial, disk.marker_order) =
                (name.into(), Some(serial), marker.map(|it| it.order));
            if let Some(seen) = disk.contents.as_mut().filter(|_| contents != Contents::Empty) {
                let found = format!("{contents:?}");
                (seen.empty, seen.evidence, seen.found) = (false, Digest::of(found.as_bytes()), vec![found]);
            }
            hello.inventory.disks.push(disk);
        };
        if contents != Contents::Dead {
            add("nvme0n1", format!("DISK-{serial}"), contents, self.marker_on(at));
        }
        if has_data_disk {
            add("sda", DATA_DISK.into(), Contents::Foreign, None);
        }
        hello
    }
}
