//! `muster rollout`, and who may stop or waits for that.

use muster_protocol::ids::{NodeName, Word};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum RolloutAction {
    Pause,
    Resume,
    /// Try the settings again that have failed.
    Retry,
}

/// Only servers are listed, because workers do not wait for each other's permits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PermitsPart {
    pub holders: Vec<DisruptionPart>,
    pub waiting: Vec<DisruptionPart>,
    /// The rollouts that the operator has paused.
    pub paused: Vec<Word>,
    /// The workers that the upgrade leaves out.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub skipped: Vec<NodeName>,
}

impl PermitsPart {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisruptionPart {
    pub node: NodeName,
    pub reason: Word,
}
