//! Makes the messages of a machine with one blank disk. Tests of several crates include this file.
#![allow(dead_code, reason = "each crate uses only a part")]

use muster_protocol::class::Class;
use muster_protocol::hello::{Hello, HighestSeen};
use muster_protocol::ids::{Arch, Digest, InstanceId, Mac};
use muster_protocol::inventory::{Bus, Contents, Cpu, Disk, DiskId, Dmi, Firmware, Inventory, Nic};
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::{Evidence, State, Status};

/// Each `seed` gives another disk.
pub(crate) fn blank_machine(seed: u8, mac: Mac) -> Hello {
    let disk = Disk {
        name: "nvme0n1".into(),
        id: DiskId { wwn: None, serial: Some(format!("DISK-{seed}")), path: None, size_bytes: 64 << 30 },
        model: Some("Fast".into()),
        bus: Bus::Nvme,
        removable: false,
        rotational: false,
        logical_block_bytes: 512,
        marker_order: None,
        changed_partitions: Vec::new(),
        contents: Some(Contents {
            empty: true,
            evidence: Digest([seed ^ 0x80; 32]),
            found: Vec::new(),
            busy: false,
        }),
    };
    let inventory = Inventory {
        arch: Arch::X86_64,
        dmi: Dmi::default(),
        cpu: Cpu::default(),
        memory_bytes: 1 << 30,
        disks: vec![disk],
        nics: vec![Nic { name: "eth0".into(), mac, driver: None, carrier: true, speed_mbps: None }],
        pci: Vec::new(),
        firmware: Firmware { uefi: true, secure_boot: None, variables: true },
        kvm: false,
    };
    Hello {
        inventory,
        marker: None,
        seen: HighestSeen::default(),
        uptime_ms: 5_000,
        mac,
        adopted: false,
        key_is_unsaved: false,
        nics_without_driver: None,
        capabilities: None,
    }
}

pub(crate) fn blank_status(key: Fingerprint, state: State) -> Status {
    Status {
        node: None,
        key,
        boot: InstanceId([3; 8]),
        sequence: 1,
        uptime_ms: 6_000,
        state: state.into(),
        step: None,
        conditions: None,
        reasons: Vec::new(),
        arch: Arch::X86_64,
        declared: None,
        detected: Class::Generic,
        fit: None,
        role: None,
        address: None,
        agent_version: "0.1.0".into(),
        capabilities: None,
        kernel: "6.12".into(),
        image: None,
        systems: None,
        needs_restart: false,
        adopted: false,
        manifest: None,
        evidence: Evidence::default(),
        stand_ins: Vec::new(),
        memory_total: 0,
        memory_available: 0,
        data_free: None,
        data_total: None,
        cpu_load: None,
        volumes: Vec::new(),
        empty_dirs: Vec::new(),
        stages: Vec::new(),
        volumes_age_ms: None,
    }
}
