//! `muster node reinstall`: a node returns on the same disk, on another disk or machine, or with another identity.

use super::apply::ApplyPlan;
use super::node::NodePlan;
use muster_protocol::ids::{Digest, Mac, NodeName};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::PlanId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reinstall {
    /// The machine that takes over the name. It is discovered, or has asked for that name.
    pub key: Option<Fingerprint>,
    /// The kernel name, serial number or WWN of the disk to install on. It permits no erasing.
    pub disk: Option<String>,
    /// The disk and content that the operator has confirmed.
    pub wipe: Option<PlanId>,
    /// The operator's `cluster.toml`. It is applied only if it changes this node's name, role or address.
    pub text: Option<String>,
    /// The configuration that was in force for the dry run.
    pub base: Option<Digest>,
    /// Evict also pods that no controller starts again.
    pub force: bool,
    pub dry_run: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReinstallPlan {
    /// The node's names before and after the reinstall.
    pub name: NodeName,
    pub new_name: NodeName,
    /// Its new name, role or address, in words.
    pub new_identity: Option<String>,
    /// The key and model of the machine that takes over, in words.
    pub new_machine: Option<String>,
    pub node: NodePlan,
    pub disk: TargetDisk,
    /// The provisioner makes these edits in the applied configuration, and the caller in its file.
    pub hardware: HardwareEdits,
    /// What changes in the configuration besides the identity.
    pub config: Option<ApplyPlan>,
    /// This very reinstall is already installing, so the request changes nothing.
    pub is_repeated: bool,
}

/// The disk that a reinstall writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum TargetDisk {
    /// The machine has not reported its disks. Only an empty disk or the node's own install is written.
    Unknown,
    /// The disk with the node's present install.
    Installed { description: String },
    /// Another disk. If it has data, it is written only once that `is_confirmed`.
    Chosen { disk: InspectedDisk, is_confirmed: bool },
    /// The operator has to choose, or to connect a disk.
    Undecided { why: String, candidates: Vec<InspectedDisk> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InspectedDisk {
    /// The kernel name.
    pub name: String,
    /// With model, serial number and size.
    pub description: String,
    /// What is on it. `None` if it is empty.
    pub data: Option<Vec<String>>,
    pub plan: PlanId,
}

/// New values for a machine's entry. `None` leaves a key as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HardwareEdits {
    pub macs: Option<Vec<Mac>>,
    pub serial: Option<String>,
    pub disk: Option<String>,
}

impl HardwareEdits {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A node that waits for `muster node reinstall`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueReinstall {
    pub name: NodeName,
    /// The key that claims the name, if it is not the admitted one.
    pub key: Option<Fingerprint>,
    pub why: String,
}
