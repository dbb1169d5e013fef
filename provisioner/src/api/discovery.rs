//! Machines that run the boot image and are not in `cluster.toml`.

use muster_protocol::class::Class;
use muster_protocol::ids::{Arch, Mac};
use muster_protocol::inventory::{Disk, Nic};
use muster_protocol::keys::Fingerprint;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Only the key and the address are proven. All else is what the machine says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoveredMachine {
    /// Its screen shows this, too.
    pub key: Fingerprint,
    pub address: IpAddr,
    /// The first one is that of its fastest port on this LAN.
    pub macs: Vec<Mac>,
    pub arch: Arch,
    pub class: Class,
    /// Vendor and product.
    pub model: String,
    pub serial: Option<String>,
    pub memory_bytes: u64,
    /// Whether it can run virtual machines. `None` if its boot image or the provisioner is too old to tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub supports_kvm: Option<bool>,
    pub disks: Vec<Disk>,
    #[serde(default)]
    pub ports: NetworkPorts,
    pub first_unix_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkPorts {
    pub nics: Vec<Nic>,
    /// PCI IDs. With an older boot image, only some of them may lack a driver.
    pub without_driver: Vec<String>,
}

impl NetworkPorts {
    pub fn describe_missing_drivers(&self) -> Option<String> {
        let ids = self.without_driver.join(" or ");
        (!ids.is_empty()).then(|| {
            format!("a NIC without a driver ({ids}); kernel = \"backports\" in [image] may have one")
        })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiscoveryPart {
    /// When the discovery window closes. `None` if it is not open.
    pub until_unix_ms: Option<u64>,
    /// How many machines wait to be added.
    pub waiting: usize,
    /// The MAC addresses of the first machines that have downloaded the boot image, and whose agent is overdue.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_started: Vec<String>,
    /// The first MAC addresses that have had their boot, and ask for another one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub asking_again: Vec<String>,
}

impl DiscoveryPart {
    pub fn is_idle(&self) -> bool {
        *self == Self::default()
    }
}
