//! The status of a machine without a manifest. It is the same `Status` that an installed node sends.

use super::cpu::memory_bytes;
use crate::clock::uptime_ms;
use muster_protocol::capability::Capabilities;
use muster_protocol::class::classify;
use muster_protocol::ids::InstanceId;
use muster_protocol::inventory::Inventory;
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::{Evidence, State, Status};
use std::path::Path;

/// A machine that waits, and knows only its key and its hardware.
pub(crate) fn blank_status(
    root: &Path,
    key: Fingerprint,
    boot: InstanceId,
    inventory: &Inventory,
    kernel: &str,
) -> Status {
    Status {
        node: None,
        key,
        boot,
        sequence: 0,
        uptime_ms: uptime_ms(),
        state: State::Waiting.into(),
        step: None,
        conditions: None,
        reasons: Vec::new(),
        arch: inventory.arch,
        // Only the provisioner knows the declared class: the boot image has no manifest.
        declared: None,
        detected: classify(inventory, &[]),
        fit: None,
        role: None,
        address: None,
        agent_version: env!("CARGO_PKG_VERSION").into(),
        capabilities: Some(Capabilities::current()),
        kernel: kernel.into(),
        image: None,
        systems: None,
        needs_restart: false,
        adopted: false,
        manifest: None,
        evidence: Evidence::default(),
        stand_ins: Vec::new(),
        memory_total: inventory.memory_bytes,
        memory_available: memory_bytes(root, "MemAvailable"),
        data_free: None,
        data_total: None,
        cpu_load: None,
        volumes: Vec::new(),
        empty_dirs: Vec::new(),
        stages: Vec::new(),
        volumes_age_ms: None,
    }
}
