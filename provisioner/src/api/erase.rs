//! The removal of a node together with the erase of its system disk.

use super::node::NodePlan;
use muster_protocol::ids::{InstanceId, NodeName, Number};
use muster_protocol::inventory::Disk;
use muster_protocol::keys::Fingerprint;
use muster_protocol::removal::EraseProgress;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EraseNode {
    /// What the operator has confirmed. Without it, the reply only says what would happen.
    pub confirmed: Option<EraseTarget>,
    /// Evict also pods that no controller starts again.
    pub force: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ErasePlan {
    pub target: EraseTarget,
    /// `None` if the node has left the cluster, or is leaving it already.
    pub removal: Option<NodePlan>,
    /// The state of an earlier order for the same install.
    pub state: Option<EraseState>,
}

/// One install on one disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseTarget {
    pub node: NodeName,
    pub key: Fingerprint,
    /// The number of the order that installed it.
    pub install: Number,
    pub disk: Disk,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value", rename_all = "kebab-case")]
pub enum EraseState {
    /// It begins when the node has left the cluster and runs its boot image.
    Ordered,
    /// The machine's agent turned out to be unable to erase.
    AgentTooOld,
    Reported(EraseProgress),
}

impl EraseState {
    /// Whether the machine is still to carry out the order.
    pub fn is_open(&self) -> bool {
        match self {
            Self::Ordered | Self::Reported(EraseProgress::Erasing { .. } | EraseProgress::DiskErased) => true,
            Self::AgentTooOld | Self::Reported(EraseProgress::Done | EraseProgress::Failed { .. }) => false,
        }
    }

    pub fn is_done(&self) -> bool {
        *self == Self::Reported(EraseProgress::Done)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureRow {
    pub target: EraseTarget,
    pub state: EraseState,
    /// The number of the command that restarts the machine into its boot image, once that was sent.
    pub reboot_fence: Option<Number>,
    /// The boot in which that command is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_from: Option<InstanceId>,
}
