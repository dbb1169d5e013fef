//! What the boot image of a removed node is told, and how it reports an erase.
//!
//! Both statements name one install by the number of its order, which is in the disk's marker. No later install has that
//! number, so neither can be replayed against one.

use crate::ids::Number;
use crate::inventory::DiskId;
use crate::keys::Fingerprint;
use crate::signed::{Kind, Statement};
use crate::wire::{Growing, Wire};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Says that an install is no longer a node. For one boot, the machine treats it as any other data. It permits no write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovalNotice {
    pub key: Fingerprint,
    pub install: Number,
    /// Unix seconds until which it may be accepted.
    pub expires_at: u64,
}

impl Wire for RemovalNotice {
    type Form = Growing;
}

impl Statement for RemovalNotice {
    const KIND: Kind = Kind::RemovalNotice;
    fn expires_at(&self) -> Option<u64> {
        Some(self.expires_at)
    }
}

/// Permission for one key to erase one install from one disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseOrder {
    pub key: Fingerprint,
    pub install: Number,
    pub disk: DiskId,
    /// Those of the disk's `changed_partitions` that the operator has agreed to lose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confirmed_partitions: Vec<String>,
    /// Unix seconds until which it may be accepted.
    pub expires_at: u64,
}

impl Wire for EraseOrder {
    type Form = Growing;
}

impl Statement for EraseOrder {
    const KIND: Kind = Kind::EraseOrder;
    fn expires_at(&self) -> Option<u64> {
        Some(self.expires_at)
    }
}

/// `POST /agent/v1/erase`. The agent writes nothing until its first report is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseReport {
    pub install: Number,
    pub progress: EraseProgress,
}

impl Wire for EraseReport {
    type Form = Growing;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum EraseProgress {
    Erasing {
        percent: u8,
    },
    /// The disk reads as empty, and the boot entries are gone. Only the node key is left in the firmware.
    DiskErased,
    Done,
    Failed {
        reason: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseReply {
    /// False if no such erase is ordered, for example after a cancel.
    pub is_accepted: bool,
}

impl Wire for EraseReply {
    type Form = Growing;
}
