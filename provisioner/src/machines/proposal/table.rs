//! The machines that `muster up` is about to add, with the operator's choices. [`super::plan`] fills in the rest.

use crate::api::discovery::{DiscoveredMachine, NetworkPorts};
use crate::api::recipe::GpuImage;
use crate::config::checked::{Config, DiskRule};
use crate::machines::disks::{self, NoDisk};
use muster_protocol::class::{Class, propose_class};
use muster_protocol::ids::{Cidr, Mac, NodeName};
use muster_protocol::inventory::{Bus, Disk};
use muster_protocol::keys::Fingerprint;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

#[derive(Debug, Clone)]
pub struct MachineTable {
    /// `cluster.toml` without these machines. Its `dhcp_pool` may be an answer that is not saved yet.
    pub config: Config,
    /// This host's addresses. The first one is on the machines' LAN.
    pub own_addresses: Vec<Cidr>,
    /// The addresses that may be proposed, the best first.
    pub free_addresses: Vec<Cidr>,
    /// The installed nodes that do not report, so that a new machine may replace one.
    pub dead_nodes: Vec<NodeName>,
    pub virtual_ip: VirtualIp,
    pub failover: Failover,
    /// The drivers that are known to be available. A key in `cluster.toml` does not prove that.
    pub drivers: BTreeMap<GpuImage, NvidiaDriver>,
    pub rows: Vec<Row>,
}

/// How a GPU machine that is installed would get NVIDIA's driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NvidiaDriver {
    /// This host can build an image with this branch.
    Buildable(String),
    /// The registered image has this branch.
    InImage(String),
}

impl NvidiaDriver {
    pub fn branch(&self) -> &str {
        let (Self::Buildable(branch) | Self::InImage(branch)) = self;
        branch
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VirtualIp {
    /// The cluster exists, or its file has chosen a `registration`.
    AsInFile,
    Proposed,
    Chosen(Cidr),
    Declined,
}

/// Whether the cluster gets `fast_failover`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failover {
    /// The cluster exists, its file has the key, or its k3s is too old.
    AsInFile,
    /// If its servers are suitable.
    Proposed,
    Fast,
    Default,
}

/// One machine. Where a choice is `None`, Muster proposes a value.
#[derive(Debug, Clone)]
pub struct Row {
    pub hardware: Hardware,
    pub ports: NetworkPorts,
    pub name: NodeName,
    pub purpose: Option<Purpose>,
    pub address: Option<Cidr>,
    /// Such as `nvme0n1`.
    pub disk: Option<String>,
    pub kata: Option<bool>,
}

impl Row {
    pub fn update(&mut self, found: &DiscoveredMachine) {
        self.update_hardware(found.into());
        self.ports = found.ports.clone();
    }

    /// Keeps the choices for a machine that has restarted. The chosen disk may have another name now.
    pub fn update_hardware(&mut self, hardware: Hardware) {
        let chosen = self.hardware.disks.iter().find(|disk| Some(&disk.name) == self.disk.as_ref());
        let same = chosen.and_then(|chosen| {
            hardware.disks.iter().find(|disk| {
                disk.id == chosen.id
                    || disk.id.has_number()
                        && disk.id.has_numbers_of(&chosen.id)
                        && disk.id.size_bytes == chosen.id.size_bytes
            })
        });
        self.disk = same.map(|disk| disk.name.clone());
        self.hardware = hardware;
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Worker,
    /// A worker that keeps its OS.
    Adopt,
    /// It takes the name, role and address of this node.
    Replace(NodeName),
    Skip,
}

/// What a machine says about itself.
#[derive(Debug, Clone)]
pub struct Hardware {
    pub source: Source,
    pub class: Class,
    pub model: String,
    pub macs: Vec<Mac>,
    pub disks: Vec<Disk>,
    pub supports_kvm: Option<bool>,
}

impl Hardware {
    /// Whether a disk may hold an OS. One that was not inspected counts, but a USB stick does not.
    pub fn may_have_os(&self) -> bool {
        matches!(self.source, Source::Ssh(_))
            || self.disks.iter().any(|disk| disk.is_fixed() && !disk.is_empty())
    }
}

/// How a machine was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    Netboot(Fingerprint),
    /// At this `USER@HOST`.
    Ssh(String),
}

impl From<&DiscoveredMachine> for Hardware {
    fn from(found: &DiscoveredMachine) -> Self {
        Self {
            source: Source::Netboot(found.key),
            class: propose_class(found.class, &found.model),
            model: found.model.clone(),
            macs: found.macs.clone(),
            disks: found.disks.clone(),
            supports_kvm: found.supports_kvm,
        }
    }
}

/// The disk that a machine is installed on.
#[derive(Debug, Clone)]
pub struct SystemDisk {
    pub disk: Disk,
    /// `disk` in the machine's entry. `None` for its only disk, and for one without a WWN or serial number.
    pub rule: Option<String>,
}

impl SystemDisk {
    pub fn is_empty(&self) -> bool {
        self.disk.is_empty()
    }
}

impl MachineTable {
    pub fn new(config: Config, own_addresses: Vec<Cidr>) -> Self {
        let is_new = config.servers().next().is_none();
        let may_choose_timers = is_new && are_timers_undecided(&config);
        Self {
            failover: if may_choose_timers { Failover::Proposed } else { Failover::AsInFile },
            virtual_ip: if is_new && !has_key(&config.text, "k3s", "registration") {
                VirtualIp::Proposed
            } else {
                VirtualIp::AsInFile
            },
            drivers: BTreeMap::new(),
            config,
            own_addresses,
            free_addresses: Vec::new(),
            dead_nodes: Vec::new(),
            rows: Vec::new(),
        }
    }

    /// Adds a row with a name such as `mini-pc-2`.
    pub fn add_row(&mut self, hardware: Hardware) {
        let stem = if hardware.class == Class::Generic { "node" } else { hardware.class.word() };
        let name = (1..u32::MAX)
            .filter_map(|number| format!("{stem}-{number}").parse().ok())
            .find(|name| !self.has_name(name))
            .expect("there are more numbers than machines");
        self.rows.push(Row {
            hardware,
            ports: NetworkPorts::default(),
            name,
            purpose: None,
            address: None,
            disk: None,
            kata: None,
        });
    }

    pub fn add_discovered(&mut self, found: &DiscoveredMachine) {
        self.add_row(found.into());
        self.rows.last_mut().into_iter().for_each(|row| row.ports = found.ports.clone());
    }

    pub fn has_name(&self, name: &NodeName) -> bool {
        self.config.machine(name).is_some() || self.rows.iter().any(|row| row.name == *name)
    }

    /// Whether the operator has chosen this address for a row or as the virtual IP.
    pub fn has_address(&self, address: Ipv4Addr) -> bool {
        matches!(self.virtual_ip, VirtualIp::Chosen(chosen) if chosen.address == address)
            || self.rows.iter().filter_map(|row| row.address).any(|chosen| chosen.address == address)
    }

    /// The chosen disk. Without a choice, an empty one goes first, then a former system disk, then NVMe or another SSD, then the smallest.
    pub fn system_disk(&self, row: &Row) -> Result<SystemDisk, NoDisk> {
        let all = &row.hardware.disks;
        if let Some(chosen) = all.iter().find(|disk| Some(&disk.name) == row.disk.as_ref()) {
            return self.select_disk(chosen, all);
        }
        let why = match disks::choose(&DiskRule::Only, &self.config.data_disks(), all) {
            Ok(only) => return Ok(SystemDisk { disk: only.clone(), rule: None }),
            Err(why) => why,
        };
        let usable = all.iter().filter_map(|disk| self.select_disk(disk, all).ok());
        usable
            .min_by_key(|it| {
                (
                    !it.is_empty(),
                    it.disk.marker_order.is_none(),
                    it.disk.bus != Bus::Nvme,
                    // Without an empty disk, the choice decides what is erased.
                    it.is_empty() && describe_slow_disk(&it.disk).is_some(),
                    it.disk.id.size_bytes,
                )
            })
            .ok_or(why)
    }

    /// Finds the rule that selects `disk`, if it may be installed on.
    fn select_disk(&self, disk: &Disk, all: &[Disk]) -> Result<SystemDisk, NoDisk> {
        let data = self.config.data_disks();
        let plan = disks::plan_of(disk).ok_or_else(|| NoDisk::NotLookedAt { disk: disk.to_string() })?;
        disks::by_plan(plan, &data, all)?;
        let needs_rule = disks::choose(&DiskRule::Only, &data, all).is_err();
        let rule = disks::name_by_number(disk, &data, all).filter(|_| needs_rule).transpose()?;
        Ok(SystemDisk { disk: disk.clone(), rule })
    }
}

/// What kind of disk this is, if its writes may be too slow for etcd. Virtio disks all claim to rotate.
pub fn describe_slow_disk(disk: &Disk) -> Option<&'static str> {
    match disk.bus {
        Bus::Mmc => Some("eMMC"),
        Bus::Sata | Bus::Usb | Bus::Other => disk.rotational.then_some("a hard disk"),
        Bus::Nvme | Bus::Virtio => None,
    }
}

/// Whether the cluster could have `fast_failover`, and its file says nothing about it.
pub fn are_timers_undecided(config: &Config) -> bool {
    !has_key(&config.text, "k3s", "fast_failover") && config.k3s.supports_fast_failover()
}

pub(super) fn has_key(text: &str, table: &str, key: &str) -> bool {
    toml_edit::Document::parse(text)
        .is_ok_and(|file| file.get(table).is_some_and(|table| table.get(key).is_some()))
}
