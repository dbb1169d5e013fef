//! Permission for one key to install one disk, once.

use crate::class::Class;
use crate::ids::hex_id;
use crate::ids::{Digest, NodeName, Number};
use crate::inventory::DiskId;
use crate::keys::Fingerprint;
use crate::signed::{Kind, Statement};
use crate::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub number: Number,
    pub node: NodeName,
    pub key: Fingerprint,
    pub class: Class,
    /// The class by a rule in `cluster.toml`, if the machine itself, which has no rules, finds another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detected: Option<Class>,
    /// Identity and size of the disk; kernel names change from boot to boot.
    pub disk: DiskId,
    /// What may be erased.
    pub wipe: Wipe,
    /// The install that this one replaces: a disk with this machine's marker of that order may be erased, too.
    /// If its partitions have changed since, `wipe` must have [`PlanId::of_partitions`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Number>,
    /// The node's name in that marker, if this install renames it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_name: Option<NodeName>,
    /// Digest of the node image's `ImageIndex`.
    pub image: Digest,
    /// Digest and size of the UKI for the ESP.
    pub uki: Digest,
    pub uki_bytes: u64,
    /// Digest and size of the boot loader for the ESP.
    pub loader: Digest,
    pub loader_bytes: u64,
    /// Unix seconds until which it may be accepted.
    pub expires_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value", rename_all = "kebab-case")]
pub enum Wipe {
    /// Nothing: the disk must be empty, as defined in docs/disk.md.
    OnlyEmpty,
    /// What an operator saw and confirmed. The disk must still have the same content.
    Plan(PlanId),
}

hex_id!(
    /// A hash of the disk's identity and content. Any change on the disk makes it invalid.
    PlanId,
    8
);

impl PlanId {
    pub fn of(disk: &DiskId, evidence: &Digest) -> Self {
        let mut bytes = alloc::vec::Vec::new();
        for part in [disk.wwn.as_deref().unwrap_or(""), disk.serial.as_deref().unwrap_or("")] {
            bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
            bytes.extend_from_slice(part.as_bytes());
        }
        bytes.extend_from_slice(&disk.size_bytes.to_le_bytes());
        bytes.extend_from_slice(&evidence.0);
        bytes.extend_from_slice(disk.path.as_deref().unwrap_or("").as_bytes());
        let mut short = [0; 8];
        short.copy_from_slice(&Digest::of(&bytes).0[..8]);
        Self(short)
    }

    /// Names an install together with the disk's `changed_partitions`. It stays valid while the node writes to its disk.
    pub fn of_partitions(disk: &DiskId, install: Number, changed: &[alloc::string::String]) -> Self {
        let evidence = alloc::format!("muster partitions 1\0{install}\0{}", changed.join("\0"));
        Self::of(disk, &Digest::of(evidence.as_bytes()))
    }
}

impl Wire for Order {
    type Form = Growing;
    const LEVEL: u8 = 2;
    /// An older agent would not check the bus path.
    fn level(&self) -> u8 {
        if self.disk.path.is_some() { 2 } else { 1 }
    }
}

impl Statement for Order {
    const KIND: Kind = Kind::Order;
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
