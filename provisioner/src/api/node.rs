//! Actions on a running node, such as reinstall or drain, and the results of the commands that they cause.

use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::LocalVolume;
use serde::{Deserialize, Serialize};

/// What an operator wants to happen to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeAction {
    Reinstall,
    Remove,
    Drain,
    Uncordon,
    Reboot,
    /// Roll back to the previous OS version.
    Rollback,
    /// Only asks: the operator's own command does it.
    CutPower,
    /// For `muster cluster stop`.
    ShutDown,
    /// For `muster cluster stop`, before any node shuts down. With `local`, also the pods that have only local volumes.
    EndVolumeUsers {
        local: bool,
    },
    /// For `muster cluster defrag`.
    Defragment,
    /// End a drain, replacement, removal or upgrade.
    Cancel,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ActOnNode {
    pub action: NodeAction,
    /// The key of the machine that takes over this name, as its console shows it.
    #[serde(default)]
    pub key: Option<Fingerprint>,
    /// Evict also pods that no controller starts again. Shut down also during a change, or while frozen.
    #[serde(default)]
    pub force: bool,
    /// Only report what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// The nodes whose unclean restarts are to be dismissed, or were. A request without any means all.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DismissRestarts {
    pub nodes: Vec<NodeName>,
}

/// What happens to a node, or would.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodePlan {
    pub role: String,
    /// After a cancel: what it could not undo, and what becomes of the rollout.
    pub steps: Vec<String>,
    /// The machine keeps its own system: only what Muster and k3s have put on it is lost.
    pub keeps_system: bool,
    /// Name, model, serial number and size of the disk whose data is lost, as the machine reported them last.
    /// `None`: unknown, or no disk is lost.
    pub disk: Option<String>,
    /// Its data disks, which keep their data.
    pub data_disks: Vec<String>,
    /// Local volumes that are lost. `None`: the node is silent, so nobody knows.
    pub volumes: Option<Vec<LocalVolume>>,
    /// Pods that lose what they keep in `emptyDir` volumes, because they are moved away.
    pub empty_dirs: Vec<LocalVolume>,
    /// The command that was given to a node, where that is all.
    pub command: Option<String>,
    /// The command of the drain that is cancelled. It is pending until the evictions have stopped.
    pub cancelled_drain: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CommandState {
    Pending,
    Done,
    Failed,
    /// It was dropped because nobody answered, or this provisioner restarted since.
    Unanswered,
}

/// What became of a command.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CommandPart {
    pub state: CommandState,
    /// Its output, why it failed, or what a pending drain waits for.
    pub text: String,
}
