//! What is known about this boot. Only the address and the lease change.

use crate::state::{BootRecord, Root, StateError};
use muster_protocol::beacon::DEFAULT_HTTP_PORT;
use muster_protocol::class::classify;
use muster_protocol::ids::{Arch, InstanceId};
use muster_protocol::inventory::Inventory;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

#[derive(Debug, Clone)]
pub struct MachineInfo {
    pub boot: BootRecord,
    pub arch: Arch,
}

impl MachineInfo {
    pub(crate) fn read(root: &Root, path: &Path, inventory: &Inventory) -> Result<Self, StateError> {
        let boot = root.boot(path)?.unwrap_or_else(|| unknown_boot(inventory));
        Ok(Self { boot, arch: inventory.arch })
    }
}

impl BootRecord {
    pub(crate) fn provisioner_ipv4(&self) -> Option<Ipv4Addr> {
        let SocketAddr::V4(at) = self.provisioner? else { return None };
        Some(*at.ip())
    }
}

/// The boot record of a machine that our PID 1 did not boot: one with a system of its own, or in tests.
pub fn unknown_boot(inventory: &Inventory) -> BootRecord {
    let mut boot = [0; 8];
    // If this fails, two boots have the same ID. That does little harm.
    let _random = getrandom::fill(&mut boot);
    BootRecord {
        boot: InstanceId(boot),
        stages: Vec::new(),
        interface: None,
        mac: None,
        address: None,
        gateway: None,
        address_ports: Vec::new(),
        dns: Vec::new(),
        provisioner: None,
        http_port: DEFAULT_HTTP_PORT,
        detected: classify(inventory, &[]),
        order: None,
        slot: None,
        kernel_release: crate::detect::kernel_release(),
        firmware_key: None,
        clash: None,
        has_left_address: false,
        adopted: false,
    }
}
