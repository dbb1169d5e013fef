//! The kinds of disruptions, and what is remembered about those that were permitted. `disruption` decides about them.

use super::phases::Work;
use crate::api::change::Phase;
use crate::store::resync::Standing;
use muster_protocol::grant::Action;
use muster_protocol::ids::{InstanceId, NodeName, Number};
use muster_protocol::words;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

words!(
    /// Everything that stops a node or changes etcd's members.
    Disruption {
        Join = "join",
        Reinstall = "reinstall",
        Removal = "removal",
        Upgrade = "upgrade",
        OsUpdate = "os-update",
        OsRollback = "os-rollback",
        Reboot = "reboot",
        PowerCut = "power-cut",
        Settings = "settings",
        Shutdown = "shutdown",
        Teardown = "teardown",
        Defragmentation = "defragmentation",
    }
);

/// What a disruption does to etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Joins,
    Leaves,
    Restarts,
    StopsCluster,
}

/// Why a disruption is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It concerns this one node, and may be its repair.
    OneNode,
    /// It goes to all nodes in turn, so it can wait for a healthy cluster.
    Rollout,
    /// The same, but it may repair a broken node.
    RolloutOrRepair,
}

/// All that the rule knows about a kind of disruption.
pub(super) struct Traits {
    pub(super) effect: Effect,
    pub(super) purpose: Purpose,
    /// It has phases, and is saved as a `Change`.
    pub(super) takes_lock: bool,
    /// Completes "the node is".
    pub(super) activity: &'static str,
}

impl Disruption {
    pub(super) fn traits(self) -> Traits {
        use Effect::{Joins, Leaves, Restarts, StopsCluster};
        use Purpose::{OneNode, Rollout, RolloutOrRepair};
        let (effect, purpose, takes_lock, activity) = match self {
            Self::Join => (Joins, OneNode, true, "joining"),
            Self::Reinstall => (Leaves, OneNode, true, "being replaced"),
            Self::Removal => (Leaves, OneNode, true, "being removed"),
            Self::Upgrade => (Restarts, Rollout, true, "being upgraded"),
            Self::OsUpdate => (Restarts, Rollout, true, "updating its OS"),
            Self::OsRollback => (Restarts, OneNode, true, "rolling back its OS"),
            Self::Reboot => (Restarts, OneNode, false, "restarting"),
            Self::Defragmentation => (Restarts, OneNode, false, "defragmenting etcd"),
            Self::PowerCut => (Restarts, OneNode, false, "being switched off"),
            Self::Settings => (Restarts, RolloutOrRepair, false, "trying new settings"),
            Self::Shutdown => (StopsCluster, OneNode, false, "shutting down"),
            Self::Teardown => (StopsCluster, OneNode, false, "being destroyed"),
        };
        Traits { effect, purpose, takes_lock, activity }
    }

    pub fn activity(self) -> &'static str {
        self.traits().activity
    }

    pub fn of(work: &Work) -> Self {
        match work {
            Work::Init { .. } | Work::Join { .. } => Self::Join,
            Work::Replace { .. } => Self::Reinstall,
            Work::Remove { .. } => Self::Removal,
            Work::Upgrade { .. } => Self::Upgrade,
            Work::System { to, .. } if to.is_rollback() => Self::OsRollback,
            Work::System { .. } => Self::OsUpdate,
        }
    }

    /// Why this command stops the node that runs it, if it does. `work` is that node's change.
    pub fn of_command(action: &Action, work: Option<&Work>) -> Option<Self> {
        match action {
            Action::Reboot { reinstall: false } => Some(Self::Reboot),
            Action::ShutDown | Action::EndVolumeUsers { .. } => Some(Self::Shutdown),
            Action::Defragment => Some(Self::Defragmentation),
            Action::SwitchVersions { .. } => Some(Self::Upgrade),
            Action::SwitchSystem { .. } => Some(work.map_or(Self::OsUpdate, Self::of)),
            Action::StopK3s | Action::Reboot { reinstall: true } => {
                Some(work.map_or(Self::Reinstall, Self::of))
            }
            // The node has left the cluster before.
            Action::Leave => None,
            Action::Snapshot { .. }
            | Action::Apply { .. }
            | Action::Label { .. }
            | Action::Drain { .. }
            | Action::Uncordon { .. }
            | Action::DeleteNode { .. }
            | Action::MoveLeader { .. }
            | Action::RemoveMember { .. }
            | Action::StartK3s
            | Action::WriteSystem { .. }
            | Action::Unknown => None,
        }
    }
}

/// A node was told to stop, and its reports may not show that yet. This outlasts a cancel, which cannot recall a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedStop {
    pub reason: Disruption,
    /// The node's boot at that time. `None` until it has reported.
    pub boot: Option<InstanceId>,
    /// The command, until the node has answered it.
    pub command: Option<(Number, Action)>,
    /// A node that still reports from the same boot after this time is not going to stop.
    pub within_s: u64,
}

/// What the operator has stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pauses {
    /// These reach no further node.
    pub rollouts: BTreeSet<Disruption>,
    /// Workers that the upgrade leaves out.
    pub skipped: BTreeSet<NodeName>,
    /// A server whose upgrade was cancelled before it worked with the new version. A newer one may repair it.
    pub unproven: Option<NodeName>,
}

impl Pauses {
    /// An upgrade brings the declared k3s options, so paused settings hold it, too.
    pub fn hold(&self, kind: Disruption) -> bool {
        self.rollouts.contains(&kind)
            || kind == Disruption::Upgrade && self.rollouts.contains(&Disruption::Settings)
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Times on the monotonic clock. They are not saved, so each wait starts over with the provisioner.
#[derive(Debug, Clone, Default)]
pub struct PermitTimers {
    /// The last report in which each server worked.
    pub(super) worked_at: BTreeMap<NodeName, u64>,
    /// The same for its etcd and API server, whatever its kubelet did.
    pub(super) served_at: BTreeMap<NodeName, u64>,
    /// When no server's API was last known to work.
    pub(super) lacked_api_at: Option<u64>,
    /// When each server's etcd last waited for servers that were silent.
    pub(super) lacked_peers_at: BTreeMap<NodeName, u64>,
    /// When each [`OrderedStop`] could last be sent.
    pub(super) ordered_at: BTreeMap<NodeName, u64>,
    /// The phase of each node's change, and when it began.
    pub(super) phases: BTreeMap<NodeName, (Phase, u64)>,
    /// The nodes that have a trial of settings in the store.
    pub(super) trials: BTreeMap<NodeName, TrialTimer>,
    /// The nodes that have such a row in the store.
    pub(super) standings: BTreeMap<NodeName, Standing>,
    /// The fence of the restore that the store had when this process started.
    pub(super) restore_at_start: Option<Number>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TrialTimer {
    pub(super) has_failed: bool,
    /// Since when the node may not restart k3s.
    pub(super) idle_since: Option<u64>,
}
