//! The kinds of changes, the phases of each, and which phase follows. A phase of one kind cannot be written down for another.

use crate::api::activity::doing;
use crate::api::change::{ChangeKind, Phase};
use muster_protocol::manifest::Versions;
use muster_protocol::system::SystemId;
use serde::{Deserialize, Serialize};

/// What a change does, and how far it has come. It is saved as the fields `kind` and `phase`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Work {
    /// The first server makes the cluster.
    Init { phase: InitPhase },
    /// A further server joins.
    Join { phase: JoinPhase },
    /// The node leaves the cluster, is reinstalled, and joins.
    Replace {
        phase: ReplacePhase,
        /// Nobody asked for it: the node came back with an empty disk.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        by_itself: bool,
    },
    /// The node leaves the cluster for good.
    Remove {
        phase: RemovePhase,
        /// The machine keeps its own system, and its agent removes what Muster has added there.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        adopted: bool,
    },
    /// The node gets other versions of k3s and Kata.
    Upgrade { phase: UpgradePhase, to: Versions },
    /// The node restarts into another system.
    System {
        phase: UpgradePhase,
        to: NewSystem,
        /// It did not become ready with it, and runs its old system again.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        fell_back: bool,
    },
}

/// The system that a node gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSystem {
    pub id: SystemId,
    /// For display.
    pub version: String,
    /// `None`: nothing is downloaded, because the node goes back to its previous system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uki_bytes: Option<u64>,
    pub ready_within_s: u32,
}

impl NewSystem {
    pub fn is_rollback(&self) -> bool {
        self.uki_bytes.is_none()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InitPhase {
    Begun,
}

/// The member lists show how far a join has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinPhase {
    /// In no member list yet.
    Begun,
    /// Listed, etcd not started: its k3s may still be in its join loop.
    Listed,
    /// Started: there is a WAL on its disk, so it cannot join again without the gate.
    Started,
}

/// The node leaves the cluster, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeavePhase {
    /// Is there a quorum without it?
    Check,
    Snapshot,
    Drain,
    /// Move etcd's leadership to another server.
    Leader,
    /// Stop k3s on it.
    Stop,
    /// Remove it from etcd's members.
    Member,
    /// Delete its Node.
    Node,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplacePhase {
    /// After it has left: restart the machine, so that it asks for an install order.
    Restart,
    /// It installs, and then asks to join.
    Install,
    #[serde(untagged)]
    Leave(LeavePhase),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemovePhase {
    /// After an adopted machine has left: its agent removes k3s and itself.
    #[serde(rename = "leave")]
    Uninstall,
    /// The last command has succeeded. The API reports this as the phase before.
    #[serde(rename = "restart")]
    Finish,
    #[serde(untagged)]
    Leave(LeavePhase),
}

/// In this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradePhase {
    /// Is there a quorum without it?
    Check,
    Snapshot,
    /// Download the new versions or the new system beside the old ones.
    Fetch,
    Drain,
    /// Move etcd's leadership to another server.
    Leader,
    /// Restart k3s with the new versions, or the machine with the new system.
    Switch,
    Ready,
    Uncordon,
    /// Wait until all servers agree again.
    Settle,
}

impl LeavePhase {
    /// Workers have no part in etcd.
    fn next(self, is_worker: bool) -> Option<Self> {
        match self {
            Self::Check if !is_worker => Some(Self::Snapshot),
            Self::Check | Self::Snapshot => Some(Self::Drain),
            Self::Drain if !is_worker => Some(Self::Leader),
            Self::Drain | Self::Leader => Some(Self::Stop),
            Self::Stop if !is_worker => Some(Self::Member),
            Self::Stop | Self::Member => Some(Self::Node),
            Self::Node => None,
        }
    }

    fn phase(self) -> Phase {
        match self {
            Self::Check => Phase::Check,
            Self::Snapshot => Phase::Snapshot,
            Self::Drain => Phase::Drain,
            Self::Leader => Phase::Leader,
            Self::Stop => Phase::Stop,
            Self::Member => Phase::Member,
            Self::Node => Phase::Node,
        }
    }
}

impl UpgradePhase {
    fn next(self, is_worker: bool) -> Option<Self> {
        match self {
            Self::Check if !is_worker => Some(Self::Snapshot),
            Self::Check | Self::Snapshot => Some(Self::Fetch),
            Self::Fetch => Some(Self::Drain),
            Self::Drain if !is_worker => Some(Self::Leader),
            Self::Drain | Self::Leader => Some(Self::Switch),
            Self::Switch => Some(Self::Ready),
            Self::Ready => Some(Self::Uncordon),
            Self::Uncordon => Some(Self::Settle),
            Self::Settle => None,
        }
    }

    fn phase(self) -> Phase {
        match self {
            Self::Check => Phase::Check,
            Self::Snapshot => Phase::Snapshot,
            Self::Fetch => Phase::Fetch,
            Self::Drain => Phase::Drain,
            Self::Leader => Phase::Leader,
            Self::Switch => Phase::Switch,
            Self::Ready => Phase::Ready,
            Self::Uncordon => Phase::Uncordon,
            Self::Settle => Phase::Settle,
        }
    }
}

impl Work {
    pub const INIT: Self = Self::Init { phase: InitPhase::Begun };
    pub const JOIN: Self = Self::Join { phase: JoinPhase::Begun };

    pub fn replace(by_itself: bool) -> Self {
        Self::Replace { phase: ReplacePhase::Leave(LeavePhase::Check), by_itself }
    }

    pub fn remove(adopted: bool) -> Self {
        Self::Remove { phase: RemovePhase::Leave(LeavePhase::Check), adopted }
    }

    pub fn upgrade(to: Versions) -> Self {
        Self::Upgrade { phase: UpgradePhase::Check, to }
    }

    /// A rollback waits for no snapshot, which needs all servers to be healthy.
    pub fn system(to: NewSystem) -> Self {
        let phase = if to.is_rollback() { UpgradePhase::Drain } else { UpgradePhase::Check };
        Self::System { phase, to, fell_back: false }
    }

    /// How far it has come, if the node gets other versions or another system.
    pub fn upgrade_phase(&self) -> Option<UpgradePhase> {
        match self {
            Self::Upgrade { phase, .. } | Self::System { phase, .. } => Some(*phase),
            Self::Init { .. } | Self::Join { .. } | Self::Replace { .. } | Self::Remove { .. } => None,
        }
    }

    /// What follows when this phase is over. `None` if the change is over then.
    pub fn next(&self, is_worker: bool) -> Option<Self> {
        let mut next = self.clone();
        match &mut next {
            Self::Init { .. } | Self::Join { .. } => return None,
            Self::Replace { phase, .. } => {
                *phase = match phase {
                    ReplacePhase::Leave(leave) => {
                        leave.next(is_worker).map_or(ReplacePhase::Restart, ReplacePhase::Leave)
                    }
                    ReplacePhase::Restart => ReplacePhase::Install,
                    ReplacePhase::Install => return None,
                }
            }
            Self::Remove { phase, adopted } => {
                *phase = match phase {
                    RemovePhase::Leave(leave) => match leave.next(is_worker) {
                        Some(leave) => RemovePhase::Leave(leave),
                        None if *adopted => RemovePhase::Uninstall,
                        None if is_worker => RemovePhase::Finish,
                        None => return None,
                    },
                    RemovePhase::Uninstall => RemovePhase::Finish,
                    RemovePhase::Finish => return None,
                }
            }
            Self::Upgrade { phase, .. } | Self::System { phase, .. } => *phase = phase.next(is_worker)?,
        }
        Some(next)
    }

    /// The node leaves once more, beginning with this phase.
    #[must_use]
    pub fn back_to(mut self, leave: LeavePhase) -> Self {
        match &mut self {
            Self::Replace { phase, .. } => *phase = ReplacePhase::Leave(leave),
            Self::Remove { phase, .. } => *phase = RemovePhase::Leave(leave),
            Self::Init { .. } | Self::Join { .. } | Self::Upgrade { .. } | Self::System { .. } => {}
        }
        self
    }

    /// How far the node has come in leaving the cluster, as long as it does.
    pub fn leaves(&self) -> Option<LeavePhase> {
        match self {
            Self::Replace { phase: ReplacePhase::Leave(leave), .. }
            | Self::Remove { phase: RemovePhase::Leave(leave), .. } => Some(*leave),
            Self::Replace { .. } | Self::Remove { .. } => None,
            Self::Init { .. } | Self::Join { .. } | Self::Upgrade { .. } | Self::System { .. } => None,
        }
    }

    pub fn kind(&self) -> ChangeKind {
        match self {
            Self::Init { .. } => ChangeKind::Init,
            Self::Join { .. } => ChangeKind::Join,
            Self::Replace { .. } => ChangeKind::Replace,
            Self::Remove { .. } => ChangeKind::Remove,
            Self::Upgrade { .. } => ChangeKind::Upgrade,
            Self::System { .. } => ChangeKind::System,
        }
    }

    /// The phase as the API reports it.
    pub fn phase(&self) -> Phase {
        match self {
            Self::Init { phase: InitPhase::Begun } | Self::Join { phase: JoinPhase::Begun } => Phase::Begun,
            Self::Join { phase: JoinPhase::Listed } => Phase::Listed,
            Self::Join { phase: JoinPhase::Started } => Phase::Started,
            Self::Replace { phase: ReplacePhase::Leave(leave), .. }
            | Self::Remove { phase: RemovePhase::Leave(leave), .. } => leave.phase(),
            Self::Replace { phase: ReplacePhase::Restart, .. } => Phase::Restart,
            Self::Replace { phase: ReplacePhase::Install, .. } => Phase::Install,
            Self::Remove { phase: RemovePhase::Finish, adopted: false } => Phase::Node,
            Self::Remove { phase: RemovePhase::Uninstall | RemovePhase::Finish, .. } => Phase::Leave,
            Self::Upgrade { phase, .. } | Self::System { phase, .. } => phase.phase(),
        }
    }

    /// What is happening in this phase.
    pub fn doing(&self) -> &'static str {
        doing(self.kind(), self.phase())
    }
}
