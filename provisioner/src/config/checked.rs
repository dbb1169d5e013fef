//! Defines the configuration after every check. No value in it is invalid, except those in `unusable`.

use super::faults::{Fault, Faults};
use super::identity::IdentityChange;
use crate::api::recipe::Recipe;
use muster_protocol::class::{Class, DmiRule};
use muster_protocol::data_disk::DataDisk;
use muster_protocol::ids::{Arch, Cidr, Digest, Mac, NodeName, Role};
use muster_protocol::image_pulls::ImagePulls;
use muster_protocol::k3s::plain;
use muster_protocol::manifest::{KataRequire, Registration};
use muster_protocol::networkd::NetworkFiles;
use muster_protocol::words;
use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

/// The smallest disk that is chosen automatically.
pub const MIN_DISK_BYTES: u64 = 24 << 30;
/// The taint of an `rtx-host` without `taints` in its entry.
pub const GPU_TAINT: &str = "nvidia.com/gpu=present:NoSchedule";

#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The file itself, for the backup.
    pub text: String,
    pub name: NodeName,
    pub topology: Topology,
    pub provisioner: ProvisionerConfig,
    pub network: NetworkConfig,
    pub node: NodeConfig,
    pub k3s: K3sConfig,
    pub kata: Option<KataConfig>,
    pub authorized_keys: Vec<String>,
    pub registries: Vec<RegistryConfig>,
    pub image_pulls: ImagePulls,
    pub hardware: Vec<DmiRule>,
    pub image: Recipe,
    pub workloads: Vec<WorkloadSource>,
    pub machines: Vec<MachineConfig>,
    /// The nodes for which `machines` differs from `text`. Only the configuration in force has any.
    pub held_identities: Vec<IdentityChange>,
    pub unusable: Vec<Unusable>,
    /// About values that are accepted. Each is one line with a hint.
    pub warnings: Vec<String>,
}

/// A value that the nodes cannot use, but that earlier releases accepted. Where it was applied, it is only a warning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unusable {
    /// The key of `cluster.toml`, such as `k3s.extra`.
    pub key: String,
    pub value: String,
    /// No node gets it.
    pub is_left_out: bool,
    pub fault: Fault,
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = if self.is_left_out { "it is not applied to any node" } else { "it may not work" };
        let Self { key, value, fault: Fault { what, hint, .. }, .. } = self;
        write!(
            f,
            "`{value}` in {key}: {what}; {effect} (hint: correct it in cluster.toml, then muster apply; {hint})"
        )
    }
}

impl Unusable {
    /// The same setting can stand at another place of another file.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.key, &self.value) == (&other.key, &other.value)
    }
}

impl Config {
    /// The addresses that are known to be in the machines' network.
    pub fn lan_addresses(&self) -> Vec<Ipv4Addr> {
        let fixed = self.machines.iter().filter_map(|machine| Some(machine.address?.address));
        fixed.chain(self.network.gateway).collect()
    }

    /// Refuses unusable values, except those that are `accepted` already. `file` is its name in messages.
    pub fn usable(self, file: &str, accepted: &[Unusable]) -> Result<Self, Faults> {
        let new = self.unusable.iter().filter(|one| !accepted.iter().any(|known| known.is_same(one)));
        let mut faults: Vec<Fault> = new.map(|one| one.fault.clone()).collect();
        faults.sort_by_key(|fault| fault.span.start);
        if faults.is_empty() { Ok(self) } else { Err(Faults { file: file.into(), text: self.text, faults }) }
    }

    /// Declared servers, in the order of the file. The first one creates the cluster.
    pub fn servers(&self) -> impl Iterator<Item = &MachineConfig> {
        self.machines.iter().filter(|machine| machine.role == Role::Server)
    }

    /// Whether a machine is declared with this MAC address.
    pub fn declares(&self, mac: &Mac) -> bool {
        self.machines.iter().any(|machine| machine.macs.contains(mac))
    }

    /// How many servers the topology still lacks. No cluster is created before they are declared.
    pub fn missing_servers(&self) -> usize {
        self.topology.fewest_servers().saturating_sub(self.future_servers().count())
    }

    /// The architecture that is assumed for the machines that are not declared yet.
    pub fn awaited_arch(&self) -> Option<Arch> {
        (self.missing_servers() > 0).then_some(Arch::X86_64)
    }

    pub fn machine(&self, name: &NodeName) -> Option<&MachineConfig> {
        self.machines.iter().find(|machine| machine.name == *name)
    }

    /// The data disks of all machines. None of them is installed on, whichever machine it is in.
    pub fn data_disks(&self) -> Vec<DataDisk> {
        self.machines.iter().flat_map(|machine| machine.data_disks.clone()).collect()
    }

    /// `None` if the file leaves it to k3s.
    pub fn flannel_backend(&self) -> Option<&str> {
        let (_, values) = self.k3s.extra.iter().find(|(key, _)| plain(key) == "flannel-backend")?;
        values.last().map(String::as_str)
    }

    /// Whether `disable` in `[k3s] extra` names this component. k3s also splits each value at commas.
    pub fn disables(&self, component: &str) -> bool {
        let values = self.k3s.extra.iter().filter(|(key, _)| plain(key) == "disable");
        values
            .flat_map(|(_, values)| values)
            .flat_map(|value| value.split(','))
            .any(|name| name.trim() == component)
    }

    /// `None` if this machine runs no sandboxes.
    pub fn kata_of(&self, machine: &MachineConfig) -> Option<&KataConfig> {
        self.kata.as_ref().filter(|_| machine.sandbox)
    }

    /// The architectures of the machines that `which` chooses, and [`Self::awaited_arch`].
    pub fn archs(&self, which: impl Fn(&MachineConfig) -> bool) -> Vec<Arch> {
        let machines = || self.machines.iter().filter(|machine| which(machine));
        let can_have = |arch: &Arch| machines().any(|machine| archs_of(machine.class).contains(arch));
        Arch::ALL
            .iter()
            .copied()
            .filter(|arch| can_have(arch) || self.awaited_arch() == Some(*arch))
            .collect()
    }
}

impl MachineConfig {
    /// Its fixed address without the prefix length, which is all that etcd knows.
    pub fn ip(&self) -> Option<Ipv4Addr> {
        self.address.map(|cidr| cidr.address)
    }
}

/// A generic machine can have any architecture.
pub fn archs_of(class: Class) -> &'static [Arch] {
    match class {
        Class::MiniPc | Class::RtxHost => &[Arch::X86_64],
        Class::DgxSpark => &[Arch::Aarch64],
        Class::Generic => Arch::ALL,
    }
}

words!(
    /// One server, or 3 or 5 of them.
    Topology { Ha = "ha", Single = "single" }
);

impl Topology {
    pub fn fewest_servers(self) -> usize {
        match self {
            Self::Ha => 3,
            Self::Single => 1,
        }
    }
}

words!(
    /// Whether the provisioner answers on the DHCP ports.
    Dhcp { Proxy = "proxy", Off = "off" }
);
words!(
    /// When this host's clock is trusted: once the kernel says that it is synchronised, or always.
    Clock { Ntp = "ntp", Local = "local" }
);
words!(
    /// Whether a new machine with an empty disk is installed without a command.
    Install { Auto = "auto", Manual = "manual" }
);
words!(
    /// Whether a worker that comes back with an empty disk is installed without a command.
    Replace { Auto = "auto", Manual = "manual" }
);
words!(
    /// Whether the machine runs Muster's system or keeps its own.
    Os { Muster = "muster", Keep = "keep" }
);
words!(
    /// Special answers for firmware that needs them (docs/boot.md).
    Quirk { PxeBypass = "pxe-bypass", NoHttp = "no-http" }
);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvisionerConfig {
    pub interface: String,
    pub dhcp: Dhcp,
    /// The user that the process becomes after the ports are open. `None`: `muster`, if this user exists.
    pub user: Option<String>,
    pub api_port: u16,
    /// `None`: the port of the last run, at first 80, or a spare one if that is taken.
    pub http_port: Option<u16>,
    pub clock: Clock,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkConfig {
    pub gateway: Option<Ipv4Addr>,
    pub dns: Vec<Ipv4Addr>,
    pub ntp: Vec<Ipv4Addr>,
    /// The time servers that are written as names.
    pub ntp_names: Vec<String>,
    /// The addresses that the site's DHCP server gives to others: the first and the last one.
    pub dhcp_pool: Option<(Ipv4Addr, Ipv4Addr)>,
}

/// Settings of the kernel and the network, for all nodes or for one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeConfig {
    pub sysctls: BTreeMap<String, String>,
    pub modules: Vec<String>,
    pub network_files: NetworkFiles,
}

#[derive(Debug, Clone, PartialEq)]
pub struct K3sConfig {
    pub version: String,
    pub registration: Registration,
    /// The servers move the address of `registration` between them.
    pub move_vip: bool,
    pub fast_failover: bool,
    pub workers_at_once: usize,
    /// Other settings of k3s, each with its values, sorted by key.
    pub extra: Vec<(String, Vec<String>)>,
    /// The text of the files that `extra` can name, by their names.
    pub files: BTreeMap<String, String>,
}

impl K3sConfig {
    /// Whether the version is this one, such as `[1, 32]`, or a later one.
    pub fn is_at_least(&self, oldest: &[u32]) -> bool {
        let core = self.version.trim_start_matches('v').split(['-', '+']).next().unwrap_or_default();
        core.split('.').filter_map(|part| part.parse::<u32>().ok()).ge(oldest.iter().copied())
    }

    /// Older versions ignore the file that makes a kubelet report more often, so healthy nodes would count as dead.
    pub fn supports_fast_failover(&self) -> bool {
        self.is_at_least(&[1, 32])
    }

    /// The virtual address, if the servers move it themselves.
    pub fn moved_vip(&self) -> Option<Ipv4Addr> {
        self.registration.vip().filter(|_| self.move_vip)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KataConfig {
    pub version: String,
    pub require: KataRequire,
    /// The archives' digests, if the operator has given them.
    pub sha256: Vec<(Arch, Digest)>,
    /// Keys of Kata's configuration with their table, and their values as TOML.
    pub settings: Vec<(String, String)>,
}

/// An entry of `[[manifests]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadSource {
    /// A file or directory, as seen from `cluster.toml`.
    pub path: String,
    pub mode: ApplyMode,
    pub namespace: Option<String>,
}

words!(
    /// Whether a file is applied again when it changes.
    ApplyMode { OnChange = "on-change", Once = "once" }
);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryConfig {
    /// As it is written in the names of its images.
    pub host: String,
    pub mirrors: Vec<String>,
    /// It wants a login. `muster registry login` asks for the password.
    pub username: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineConfig {
    pub name: NodeName,
    pub class: Class,
    pub role: Role,
    pub macs: Vec<Mac>,
    pub serial: Option<String>,
    /// Servers always have a fixed address.
    pub address: Option<Cidr>,
    pub disk: DiskRule,
    pub data_disks: Vec<DataDisk>,
    pub install: Install,
    pub replace: Replace,
    pub os: Os,
    pub sandbox: bool,
    pub labels: Vec<(String, String)>,
    pub taints: Vec<String>,
    /// Adds to [`Config::node`], and overrides its sysctls and network files.
    pub node: NodeConfig,
    /// How much memory the kubelet keeps free, in MiB. 0: as k3s does it.
    pub free_memory_mib: u64,
    pub quirks: Vec<Quirk>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskRule {
    /// The only fixed disk of at least 24 GiB. With several, none is chosen.
    Only,
    Smallest,
    Largest,
    Serial(String),
    Wwn(String),
    /// The only one on this bus.
    Bus(DiskBus),
}

words!(
    /// How a fixed disk is connected.
    DiskBus { Nvme = "nvme", Sata = "sata", Virtio = "virtio", Mmc = "mmc" }
);
