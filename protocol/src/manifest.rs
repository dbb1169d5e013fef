//! The signed description of what one node should be. It holds no secrets: anyone on the LAN may read it.

use crate::class::Class;
use crate::data_disk::DataDisk;
use crate::ids::{Cidr, Digest, Mac, NodeName, Number, Role};
use crate::keys::Fingerprint;
use crate::registry::Registry;
use crate::settings::Settings;
use crate::signed::{Kind, Statement};
use crate::wire::{Growing, Wire};
use alloc::{string::String, vec::Vec};
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub number: Number,
    pub node: NodeName,
    pub key: Fingerprint,
    pub class: Class,
    pub role: Role,
    pub cluster_name: String,
    pub network: Network,
    pub k3s: K3s,
    /// `None`: this node gets no Kata.
    pub kata: Option<Kata>,
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
    pub labels: Vec<(String, String)>,
    pub taints: Vec<String>,
    pub authorized_keys: Vec<String>,
    /// The machine's class, if a rule in `cluster.toml` says another one than the machine finds itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detected: Option<Class>,
    /// Without their passwords, which travel encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub registries: Vec<Registry>,
    /// An operator has moved this node's disk into the machine that has this key in its firmware.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<Fingerprint>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_disks: Vec<DataDisk>,
    /// Unix seconds until which it may be accepted. Once accepted, it stays valid.
    pub expires_at: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub macs: Vec<Mac>,
    /// `None`: DHCP.
    pub address: Option<Cidr>,
    pub gateway: Option<Ipv4Addr>,
    pub dns: Vec<Ipv4Addr>,
    pub ntp: Vec<Ipv4Addr>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct K3s {
    pub version: String,
    pub files: Vec<PlacedFile>,
    /// All declared servers, in their order in `cluster.toml`.
    pub servers: Vec<(NodeName, Ipv4Addr)>,
    pub registration: Registration,
    /// The servers move the address of [`Registration::Vip`] between them.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub move_vip: bool,
    /// etcd, keepalived and Kubernetes get shorter timers than k3s's.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub fast_failover: bool,
    /// Settings that must be equal on all servers (k3s's CriticalControlArgs and `[k3s.extra]`), with their values.
    pub shared: Vec<(String, Vec<String>)>,
    /// Describes the stand-in that runs instead of k3s. Shown wherever the version is shown.
    pub stand_in: Option<String>,
    /// The program may report another version than `version`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub any_version: bool,
}

impl K3s {
    /// The virtual address, if the servers move it themselves.
    pub fn moved_vip(&self) -> Option<Ipv4Addr> {
        self.registration.vip().filter(|_| self.move_vip)
    }
}

/// A file of k3s, placed below `/var/lib/muster/k3s/<version>/`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedFile {
    /// Relative, without `..`; the agent checks it again.
    pub path: String,
    pub mode: u32,
    pub digest: Digest,
    pub bytes: u64,
}

/// How workers find the servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value", rename_all = "kebab-case")]
pub enum Registration {
    /// `/etc/hosts` with one name for all servers.
    Hosts,
    Dns(String),
    Vip(Ipv4Addr),
}

impl Registration {
    pub fn vip(&self) -> Option<Ipv4Addr> {
        match self {
            Self::Vip(address) => Some(*address),
            Self::Hosts | Self::Dns(_) => None,
        }
    }
}

/// The label of nodes with Kata. Kata's RuntimeClass selects nodes by it.
pub const SANDBOX_LABEL: (&str, &str) = ("katacontainers.io/kata-runtime", "true");

/// The label of nodes whose GPU pods can use. NVIDIA's device plugin runs there.
pub const GPU_LABEL: (&str, &str) = ("nvidia.com/gpu.present", "true");

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kata {
    pub version: String,
    /// A tar.zst whose root holds `opt/kata`.
    pub archive: Digest,
    pub archive_bytes: u64,
    pub require: KataRequire,
    pub stand_in: Option<String>,
    /// Settings for Kata's configuration: a key with its table, such as `runtime.enable_debug`, and a TOML value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<(String, String)>,
}

impl Kata {
    /// The minor versions whose archives are known to have the files that the agent looks for.
    pub const KNOWN_LAYOUTS: [[u32; 2]; 2] = [[4, 0], [4, 1]];

    /// Whether this is 4.0.0 or later, where the Rust shim with QEMU became the default on both architectures.
    pub fn is_supported(version: &str) -> bool {
        version.split_once('.').is_some_and(|(major, _)| major.parse::<u32>().is_ok_and(|major| major >= 4))
    }
}

crate::ids::words!(
    /// What a node with Kata needs in order to be ready.
    KataRequire { Kvm = "kvm", Files = "files" }
);

/// The devices without which Kata starts no guest.
pub const KVM: &str = "/dev/kvm";
pub const VSOCK: &str = "/dev/vhost-vsock";

/// The versions that a node runs, or is to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub k3s: String,
    /// `None`: no Kata.
    pub kata: Option<String>,
}

impl Manifest {
    pub fn versions(&self) -> Versions {
        Versions { k3s: self.k3s.version.clone(), kata: self.kata.as_ref().map(|kata| kata.version.clone()) }
    }

    /// The text of sshd's `authorized_keys`. Keys with control characters are skipped, because a line break would add a
    /// second key.
    pub fn authorized_keys_file(&self) -> String {
        let one_line = |key: &&String| !key.chars().any(char::is_control);
        self.authorized_keys.iter().filter(one_line).flat_map(|key| [key.as_str(), "\n"]).collect()
    }
}

impl Wire for Manifest {
    type Form = Growing;
    const LEVEL: u8 = 2;
    /// Under an agent that ignores data disks, pods would write to the system disk, and an install could erase them.
    fn level(&self) -> u8 {
        if self.data_disks.is_empty() { 1 } else { 2 }
    }
}

impl Statement for Manifest {
    const KIND: Kind = Kind::Manifest;
    fn audience(&self) -> Option<(&NodeName, Fingerprint)> {
        Some((&self.node, self.key))
    }
    fn class(&self) -> Option<Class> {
        Some(self.class)
    }
    fn number(&self) -> Option<Number> {
        Some(self.number)
    }
    fn expires_at(&self) -> Option<u64> {
        Some(self.expires_at)
    }
}
