//! `muster cluster destroy`: what happens to each machine, and how far it has come.

use super::erase::EraseTarget;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use serde::{Deserialize, Serialize};

/// The refusal of every other change, and the cluster's condition.
pub const IN_TEARDOWN: &str = "the cluster is being destroyed";
pub const TEARDOWN_HINT: &str = "muster cluster destroy continues that; its option --cancel stops it";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum TeardownRequest {
    /// Begins the teardown, or repeats the steps that have failed. `targets` are those of the plan.
    Confirm { cluster: String, targets: Vec<TeardownTarget> },
    /// Ends the cluster for good. `abandoned` must name every machine that is not done.
    Finish { abandoned: Vec<Fingerprint> },
    /// The machines that have not begun keep their systems, and the cluster is managed again.
    Cancel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TeardownPhase {
    Running,
    /// After a restore or a key rotation, no machine gets an order until the operator confirms again.
    Suspended,
    /// The service ends, and deletes the cluster's state.
    Finished,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TeardownPlan {
    /// `None` before the first confirmation.
    pub phase: Option<TeardownPhase>,
    pub machines: Vec<TeardownMachine>,
    /// The disks of nodes that were removed or replaced without an erase. They stay as they are.
    pub former_disks: Vec<String>,
    pub data_disks: Vec<String>,
}

impl TeardownPlan {
    pub fn list_targets(&self) -> Vec<TeardownTarget> {
        self.machines.iter().map(|machine| machine.target.clone()).collect()
    }

    pub fn list_unfinished(&self) -> impl Iterator<Item = &TeardownMachine> {
        self.machines.iter().filter(|machine| machine.state != TeardownState::Done)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TeardownMachine {
    pub target: TeardownTarget,
    pub state: TeardownState,
    /// The step that it is at, or why it has failed.
    pub detail: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TeardownTarget {
    pub node: NodeName,
    pub key: Fingerprint,
    pub work: TeardownWork,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value", rename_all = "kebab-case")]
pub enum TeardownWork {
    Erase(Box<EraseTarget>),
    /// An adopted machine deletes what Muster and k3s have put on it.
    Restore,
    /// It has secrets on this disk, but no order can be given.
    Impossible {
        disk: String,
        reason: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TeardownState {
    Unconfirmed,
    Working,
    Unreachable,
    Failed,
    Done,
}
