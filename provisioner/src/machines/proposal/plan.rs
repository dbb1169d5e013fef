//! Completes the table with roles, addresses, disks and Kata, and turns it into one edit of `cluster.toml`.

use super::kata::{NoKata, check_kata};
use super::table::{
    Failover, Hardware, MachineTable, NvidiaDriver, Purpose, Row, Source, SystemDisk, VirtualIp, has_key,
};
use super::why_taken;
use crate::api::discovery::NetworkPorts;
use crate::api::recipe::GpuImage;
use crate::config::checked::{Install, Os, Topology};
use crate::config::default_os;
use crate::config::edit::{self, EditError, NewMachine, Place};
use crate::machines::disks::NoDisk;
use muster_protocol::ids::{Cidr, NodeName, Role};
use muster_protocol::inventory::Bus;
use muster_protocol::keys::Fingerprint;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// What accepting the table does.
#[derive(Debug)]
pub struct TablePlan {
    pub rows: Vec<PlannedRow>,
    /// How many servers `cluster.toml` has afterwards.
    pub servers: usize,
    /// `None` if it does not change.
    pub topology: Option<Topology>,
    /// `None` if it does not change.
    pub virtual_ip: Option<Cidr>,
    /// `None` if it does not change.
    pub fast_failover: Option<bool>,
    /// The drivers that rows are installed with.
    pub drivers: BTreeMap<GpuImage, NvidiaDriver>,
    pub dhcp_range: Option<(Ipv4Addr, Ipv4Addr)>,
    /// The table can be accepted only if there is none.
    pub obstacles: Vec<Obstacle>,
}

#[derive(Debug)]
pub struct PlannedRow {
    pub hardware: Hardware,
    pub ports: NetworkPorts,
    pub name: NodeName,
    pub purpose: Purpose,
    pub address: Option<Cidr>,
    /// The disk that an install would use.
    pub disk: Result<SystemDisk, NoDisk>,
    pub kata: Result<(), NoKata>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("A cluster has 1, 3 or 5 servers, not {0}. Change a role, or type `more` to find more machines.")]
    ServerCount(usize),
    #[error(
        "Too few addresses outside the DHCP range are free. Shrink the range in your router, then type: dhcp FIRST-LAST\nOr reserve addresses there, type `dhcp none`, and give each server its address."
    )]
    NoFreeAddress,
    #[error("{address} {why}. Choose another address.")]
    AddressTaken { address: Ipv4Addr, why: String },
    #[error(
        "Servers cannot be added while a node is replaced. Skip them, and run `muster up` again afterwards."
    )]
    ServersDuringReplacement,
}

impl MachineTable {
    pub fn plan(&self) -> TablePlan {
        let purposes = self.propose_purposes();
        let new_servers = purposes.iter().filter(|purpose| **purpose == Purpose::Server).count();
        let servers = self.config.servers().count() + new_servers;
        let mut free = self.free_addresses.iter().copied().filter(|cidr| !self.has_address(cidr.address));
        let plan_row = |(row, purpose): (&Row, Purpose)| PlannedRow {
            hardware: row.hardware.clone(),
            ports: row.ports.clone(),
            name: row.name.clone(),
            address: match purpose {
                Purpose::Server => row.address.or_else(|| free.next()),
                Purpose::Worker => row.address,
                Purpose::Adopt | Purpose::Replace(_) | Purpose::Skip => None,
            },
            purpose,
            disk: self.system_disk(row),
            kata: check_kata(&self.config, row),
        };
        let rows: Vec<PlannedRow> = self.rows.iter().zip(purposes).map(plan_row).collect();
        let first_address = rows.iter().find_map(|row| row.address).map_or(0, |cidr| cidr.address.to_bits());
        let virtual_ip = match self.virtual_ip {
            VirtualIp::Proposed if new_servers > 0 => {
                free.min_by_key(|cidr| (cidr.address.to_bits().abs_diff(first_address), cidr.address))
            }
            VirtualIp::Chosen(chosen) => Some(chosen),
            VirtualIp::Proposed | VirtualIp::AsInFile | VirtualIp::Declined => None,
        };
        let topology = if servers == 1 { Topology::Single } else { Topology::Ha };
        let mut drivers = self.drivers.clone();
        drivers.retain(|image, _| rows.iter().any(|row| row.needed_image() == Some(*image)));
        let mut plan = TablePlan {
            fast_failover: self.propose_fast_failover(&rows),
            drivers,
            rows,
            servers,
            topology: (new_servers > 0 && topology != self.config.topology).then_some(topology),
            virtual_ip,
            dhcp_range: self.config.network.dhcp_pool,
            obstacles: Vec::new(),
        };
        plan.obstacles = self.find_obstacles(&plan);
        plan
    }

    /// A leader whose disk stalls for a second loses an election with the short timers. Hard disks, eMMC, cheap SATA SSDs
    /// and a hypervisor's shared disks do that, so every server needs NVMe.
    fn propose_fast_failover(&self, rows: &[PlannedRow]) -> Option<bool> {
        let servers = || rows.iter().filter(|row| row.purpose == Purpose::Server);
        let has_nvme = |row: &PlannedRow| row.disk_to_install().is_some_and(|it| it.disk.bus == Bus::Nvme);
        match self.failover {
            Failover::AsInFile => None,
            Failover::Proposed => (servers().count() >= 3).then(|| servers().all(has_nvme)),
            Failover::Fast => Some(true),
            Failover::Default => Some(false),
        }
    }

    /// Machines without a chosen role become servers until there are three, or one if three cannot be reached.
    /// A replacement loses the old node's data, so it is never proposed.
    fn propose_purposes(&self) -> Vec<Purpose> {
        let fixed: Vec<Option<Purpose>> = self.rows.iter().map(|row| self.fixed_purpose(row)).collect();
        let undecided = fixed.iter().filter(|purpose| purpose.is_none()).count();
        let declared = self.config.servers().count();
        let servers = declared + fixed.iter().filter(|purpose| **purpose == Some(Purpose::Server)).count();
        let wants_one =
            self.config.topology == Topology::Single && (declared == 0 || !self.dead_nodes.is_empty());
        let target: usize = match servers {
            0 | 1 if wants_one || servers + undecided < 3 => 1,
            0..=3 => 3,
            _ => 5,
        };
        let mut missing = std::iter::repeat_n(Purpose::Server, target.saturating_sub(servers));
        fixed
            .into_iter()
            .map(|purpose| purpose.or_else(|| missing.next()).unwrap_or(Purpose::Worker))
            .collect()
    }

    /// `None` if the machine can be a server or a worker, and the operator has not chosen.
    fn fixed_purpose(&self, row: &Row) -> Option<Purpose> {
        let Hardware { source, class, .. } = &row.hardware;
        let has_driver = GpuImage::of(*class).is_some_and(|image| self.drivers.contains_key(&image));
        if row.purpose.is_some() {
            row.purpose.clone()
        } else if has_driver && !row.hardware.may_have_os() && self.system_disk(row).is_ok() {
            Some(Purpose::Worker)
        } else if matches!(source, Source::Ssh(_)) || default_os(*class, None) == Os::Keep {
            Some(Purpose::Adopt)
        } else {
            self.system_disk(row).is_err().then_some(Purpose::Skip)
        }
    }

    fn find_obstacles(&self, plan: &TablePlan) -> Vec<Obstacle> {
        let mut obstacles = Vec::new();
        if plan.adds_servers() {
            if ![1, 3, 5].contains(&plan.servers) {
                obstacles.push(Obstacle::ServerCount(plan.servers));
            }
            if plan.rows.iter().any(|row| row.purpose == Purpose::Server && row.address.is_none())
                || (self.virtual_ip == VirtualIp::Proposed && plan.virtual_ip.is_none())
            {
                obstacles.push(Obstacle::NoFreeAddress);
            }
            if plan.replacement().is_some() {
                obstacles.push(Obstacle::ServersDuringReplacement);
            }
        }
        // The DHCP range may have changed since an address was chosen.
        for cidr in plan.rows.iter().filter_map(|row| row.address).chain(plan.virtual_ip) {
            let why = why_taken(&self.config, &self.own_addresses, cidr);
            obstacles.extend(why.map(|why| Obstacle::AddressTaken { address: cidr.address, why }));
        }
        obstacles
    }
}

impl TablePlan {
    pub fn adds_servers(&self) -> bool {
        self.rows.iter().any(|row| row.purpose == Purpose::Server)
    }

    /// The node that is replaced, and the key of its new machine.
    pub fn replacement(&self) -> Option<(&NodeName, Fingerprint)> {
        self.rows.iter().find_map(|row| match (&row.purpose, &row.hardware.source) {
            (Purpose::Replace(node), Source::Netboot(key)) => Some((node, *key)),
            _ => None,
        })
    }

    /// The text of `cluster.toml` with all new machines and settings.
    pub fn edit_file(&self, text: &str) -> Result<String, EditError> {
        let mut text = text.to_owned();
        if let Some(topology) = self.topology {
            text = edit::set(&text, Place::Table("cluster"), "topology", topology.word().into())?;
        }
        if let Some((first, last)) = self.dhcp_range {
            text = edit::set(&text, Place::Table("network"), "dhcp_pool", format!("{first}-{last}").into())?;
        }
        if let Some(Cidr { address, .. }) = self.virtual_ip {
            text = edit::set(&text, Place::Table("k3s"), "registration", format!("vip:{address}").into())?;
            text = edit::set(&text, Place::Table("k3s"), "move_vip", true.into())?;
        }
        if let Some(is_fast) = self.fast_failover {
            text = edit::set(&text, Place::Table("k3s"), "fast_failover", is_fast.into())?;
        }
        for (image, driver) in &self.drivers {
            text = add_driver_key(&text, *image, driver.branch())?;
        }
        let mut entries = self.rows.iter().filter_map(PlannedRow::entry);
        entries.try_fold(text, |text, entry| edit::add_machine(&text, &entry))
    }
}

/// A branch that the owner has chosen stays, also while the registered image has another one.
fn add_driver_key(text: &str, image: GpuImage, branch: &str) -> Result<String, EditError> {
    if has_key(text, "image", image.word()) {
        return Ok(text.into());
    }
    let line = format!("\n{image} = \"{branch}\"");
    let text = edit::set(text, Place::Table("image"), image.word(), branch.into())?;
    Ok(text.replacen(&line, &format!("{line}  # experimental"), 1))
}

impl PlannedRow {
    /// `None` unless the machine is installed as a new node.
    pub fn disk_to_install(&self) -> Option<&SystemDisk> {
        self.disk.as_ref().ok().filter(|_| matches!(self.purpose, Purpose::Server | Purpose::Worker))
    }

    /// `None` unless it is a GPU machine that is installed as a new node.
    pub fn needed_image(&self) -> Option<GpuImage> {
        self.disk_to_install().and(GpuImage::of(self.hardware.class))
    }

    /// `None` if the machine gets no entry of its own.
    pub fn entry(&self) -> Option<NewMachine> {
        let (role, os, install) = match self.purpose {
            Purpose::Server => (Role::Server, Os::Muster, Install::Auto),
            Purpose::Worker => (Role::Worker, Os::Muster, Install::Auto),
            Purpose::Adopt => (Role::Worker, Os::Keep, Install::Manual),
            Purpose::Replace(_) | Purpose::Skip => return None,
        };
        Some(NewMachine {
            name: self.name.clone(),
            class: self.hardware.class,
            role,
            macs: self.hardware.macs.clone(),
            address: self.address,
            os,
            install,
            disk: self.disk_to_install().and_then(|disk| disk.rule.clone()),
            sandbox: match self.kata {
                Ok(()) => Some(true),
                Err(NoKata::NotConfigured | NoKata::GpuHost) => None,
                Err(NoKata::Declined | NoKata::NoVirtualization | NoKata::UnknownVirtualization) => {
                    Some(false)
                }
            },
            comment: Some(self.hardware.model.clone()),
        })
    }
}
