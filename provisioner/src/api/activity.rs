//! What operators see in place of a machine's state while it goes through a planned change, or after its removal.

use super::change::{ChangeKind, Phase};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// `reinstalling`, `upgrading`, `updating`, `rolling back`, `removing` or `removed`.
    pub name: String,
    /// Counted from 1. It and `steps` are 0 for a removed machine.
    pub step: usize,
    pub steps: usize,
    /// What is happening now, such as "evicting pods".
    pub doing: String,
    /// What holds it up, or needs the operator. Symptoms of the change itself, such as a stopped k3s, are left out.
    pub reasons: Vec<String>,
}

impl Activity {
    pub const REMOVED: &str = "removed";

    pub fn is_removed(&self) -> bool {
        self.name == Self::REMOVED
    }

    /// "step 3 of 9: evicting pods". `None` for a removed machine.
    pub fn progress(&self) -> Option<String> {
        (self.steps > 0).then(|| format!("step {} of {}: {}", self.step, self.steps, self.doing))
    }

    /// "reinstalling, step 3 of 9: evicting pods", or "removed".
    pub fn summary(&self) -> String {
        self.progress().map_or_else(|| self.name.clone(), |progress| format!("{}, {progress}", self.name))
    }
}

/// What is happening in this phase.
pub fn doing(kind: ChangeKind, phase: Phase) -> &'static str {
    match phase {
        Phase::Begun | Phase::Listed | Phase::Started => "joining etcd",
        Phase::Check => "checking etcd's quorum",
        Phase::Snapshot => "taking a snapshot of etcd",
        Phase::Fetch if kind == ChangeKind::System => "writing the OS image",
        Phase::Fetch => "downloading the new versions",
        Phase::Drain => "evicting pods",
        Phase::Leader => "moving etcd's leadership",
        Phase::Stop => "stopping k3s",
        Phase::Member => "removing its etcd member",
        Phase::Node => "deleting its Node",
        Phase::Restart => "restarting into the installer",
        Phase::Install => "installing",
        Phase::Leave => "uninstalling k3s and the agent",
        Phase::Switch if kind == ChangeKind::System => "restarting into the other slot",
        Phase::Switch => "restarting k3s",
        Phase::Ready => "waiting for the node to become ready",
        Phase::Uncordon => "uncordoning",
        Phase::Settle => "waiting for etcd to settle",
    }
}
