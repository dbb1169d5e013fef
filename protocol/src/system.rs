//! The system of a node that Muster has installed: its node image together with its boot image.
//!
//! A disk has room for two. A new one is written beside the one that runs, and gets one boot to become ready. If it does
//! not, the node goes back by itself (`docs/upgrade.md`).

use crate::ids::Digest;
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// Names a system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemId {
    /// Digest of the node image's `ImageIndex`.
    pub image: Digest,
    /// Digest of the boot image, which has the kernel and the agent.
    pub uki: Digest,
}

/// The systems on a node's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemsSeen {
    pub running: SystemSeen,
    /// The running system is new and was not ready yet. After a restart, the node runs the other one.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub on_trial: bool,
    /// `None`: the other root partition is empty, or is being written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other: Option<OtherSystem>,
    /// Why this node cannot try another boot image, for operators. It can still take a node image for its kernel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeps_boot_image: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemSeen {
    pub id: SystemId,
    /// For operators. `None` on disks that the first release has installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Unix seconds at which the node image was built. `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_at: Option<u64>,
}

/// The system that does not run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherSystem {
    pub system: SystemSeen,
    pub state: OtherState,
    /// Why its trial has failed. `None` in other states, and from an agent that does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<TrialFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialFailure {
    /// For operators.
    pub why: String,
    /// The trial ended before it had a result, as after a power cut. That says nothing about the system.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub interrupted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OtherState {
    /// It is written and verified, and was not tried yet.
    Written,
    /// It was ready on this node before.
    Previous,
    /// It was tried, and the node has gone back. Also any word that this program does not know.
    #[serde(other)]
    Failed,
}

impl SystemsSeen {
    /// The state of this system, if it is the one that does not run.
    pub fn state_of_other(&self, id: SystemId) -> Option<OtherState> {
        self.other.as_ref().filter(|other| other.system.id == id).map(|other| other.state)
    }
}
