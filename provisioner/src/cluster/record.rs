//! What is saved about the cluster and its changes. It is saved before any grant or command is given.

use super::evidence::LastReport;
use super::permit::{Disruption, OrderedStop, Pauses};
use super::phases::{NewSystem, UpgradePhase, Work};
use crate::api::recovery::RestoreOrder;
use muster_protocol::agent_error::AgentError;
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::ids::{Digest, NodeName, Number, Word};
use muster_protocol::manifest::Versions;
use muster_protocol::order::PlanId;
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub cluster: Cluster,
    /// The one change of a server that is under way. It is the lock, and never expires: evidence or an operator ends it.
    pub change: Option<Change>,
    /// Declared servers that an operator said need not answer before init.
    pub without: Vec<NodeName>,
    /// Unix seconds of the last change of the member list: a snapshot must be younger.
    pub changed_at: u64,
    /// Add-ons by name, with the digest of what was applied last.
    pub applied: BTreeMap<String, Digest>,
    /// Workers that are being replaced, removed or upgraded. They never hold up a server, nor each other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<Change>,
    /// Labels and taints that `cluster.toml` no longer has, until they are removed from their Nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<LabelsAndTaints>,
    /// Servers that were lost when the cluster was recovered without them. They must not run with their old data: together
    /// they could have a quorum of their own (split brain). Each stays here until it joins again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<NodeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// etcd's IDs of the clusters that restores and recoveries have replaced. `None` after a restore: an older release
    /// wrote this record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_etcd_ids: Option<BTreeSet<u64>>,
    #[serde(default, skip_serializing_if = "Rollout::is_empty")]
    pub rollout: Rollout,
    /// The Nodes that Muster has cordoned. `None` during a change: an older release wrote this record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cordons: Option<BTreeMap<NodeName, Cordon>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stops: BTreeMap<NodeName, OrderedStop>,
    #[serde(default, skip_serializing_if = "Pauses::is_empty")]
    pub pauses: Pauses,
    /// The servers may have made a cluster that this record lacks. It ends once the cluster is up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
}

/// Why Muster has cordoned a Node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cordon {
    /// The first drain of a change. Its result may still show that the operator had cordoned the Node.
    FirstDrain,
    /// The Node is uncordoned when its change is over.
    Change,
    /// `muster node drain` is running. Unless it is cancelled, the cordon then belongs to the operator.
    ByHand,
}

/// Nodes get another system, one after the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    /// A node stays here until it has decided to keep the system.
    pub queue: Vec<Queued>,
    /// Why the last rollout has stopped.
    pub stopped: Option<FellBack>,
}

impl Rollout {
    /// No further node gets the update, and this one gets nothing. The rollbacks of other nodes stay.
    pub fn stop_at(&mut self, node: &NodeName) {
        self.queue.retain(|next| next.to.is_rollback() && next.node != *node);
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queued {
    pub node: NodeName,
    pub to: NewSystem,
    /// Evict also pods that no controller starts again.
    pub force: bool,
}

/// This node did not become ready with the system of this version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FellBack {
    pub node: NodeName,
    pub version: String,
}

/// The last restore. It stays in the record, because an old server may come back at any time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Data from a grant with a lower fence is old.
    pub fence: Number,
    /// Until the cluster is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<RestoreOrder>,
    /// Servers that are not back yet. An empty disk of theirs is installed without another command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<NodeName>,
}

/// Labels and taints of one Node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelsAndTaints {
    pub node: NodeName,
    pub labels: Vec<(String, String)>,
    /// As `key=value:Effect`.
    pub taints: Vec<String>,
}

impl Wire for Record {
    type Form = Growing;
    const LEVEL: u8 = 7;
    /// A muster that cannot replace or upgrade a node must not touch a cluster where that has begun. One that knows nothing of
    /// recoveries would start k3s with the old data, and one that knows nothing of restores would make an empty cluster.
    fn level(&self) -> u8 {
        let is_new = |change: &Change| !matches!(change.work, Work::Init { .. } | Work::Join { .. });
        // An older muster could not read the reason.
        if self.stops.values().any(|stop| stop.reason == Disruption::Defragmentation) {
            return 7;
        }
        // An older muster would resume the rollout.
        if !self.pauses.rollouts.is_empty() {
            return 6;
        }
        // An older muster could not read the change, and would drop the queue.
        if !self.rollout.queue.is_empty()
            || self.changes().any(|change| matches!(change.work, Work::System { .. }))
        {
            return 5;
        }
        if self.restore.is_some() {
            return 4;
        }
        if !self.lost.is_empty() {
            return 3;
        }
        if self.changes().any(is_new) { 2 } else { 1 }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Cluster {
    #[default]
    None,
    Initialising {
        node: NodeName,
        #[serde(with = "muster_protocol::text")]
        nonce: [u8; 16],
        /// The order under which its disk was installed: under another one it is another disk, and the cluster that
        /// may have begun on this one is lost.
        installation: Number,
    },
    Up {
        identity: ClusterIdentity,
    },
}

impl Record {
    /// Whether the cluster exists, is being restored, or a server may hold the grant to create it.
    pub fn has_begun(&self) -> bool {
        self.cluster != Cluster::None || self.restore.is_some()
    }

    /// Whether this server was lost, and runs or could start with the data from then. One that asks to join does neither.
    pub fn has_old_data(&self, name: &NodeName, latest: &LastReport) -> bool {
        let is_member =
            matches!(latest.report.record, GateRecord::Member { .. } | GateRecord::Joining { .. });
        self.lost.contains(name) && is_member && !latest.wants_grant
    }

    /// The versions that this node gets in its upgrade.
    pub fn upgrade_of(&self, node: &NodeName) -> Option<&Versions> {
        self.change_of(node)?.upgrade_from(UpgradePhase::Fetch)
    }

    /// Gives an init or a join a fence that its server accepts. A replacement keeps its own: only later orders belong to it.
    pub fn renumber_grants(&mut self, fence: Number) {
        if let Some(lock) = self.change.as_mut().filter(|lock| lock.has_grants()) {
            lock.fence = fence;
        }
    }

    /// The changes that are under way.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.change.iter().chain(&self.workers)
    }

    pub fn changes_mut(&mut self) -> impl Iterator<Item = &mut Change> {
        self.change.iter_mut().chain(&mut self.workers)
    }

    /// Whether this install has left the cluster, and waits to be overwritten.
    pub fn is_replacing(&self, node: &NodeName, install: Option<Number>) -> bool {
        self.change_of(node).is_some_and(|it| it.waits_for_install() && install < Some(it.fence))
    }

    /// The change that this node goes through.
    pub fn change_of(&self, node: &NodeName) -> Option<&Change> {
        self.changes().find(|change| change.node == *node)
    }
}

/// A change of the cluster that has begun. For a server, it is also the lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub node: NodeName,
    /// Every grant and command for this change carries it.
    pub fence: Number,
    #[serde(flatten)]
    pub work: Work,
    /// Why the last command of this phase failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<AgentError>,
    /// Evict also pods that no controller starts again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// The disk and content that the operator has confirmed for this reinstall.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_disk: Option<PlanId>,
    /// The codes of the node's blocking conditions when its upgrade began.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_faults: Vec<Word>,
}

impl Change {
    pub fn new(node: NodeName, fence: Number, work: Work) -> Self {
        Self {
            node,
            fence,
            work,
            failed: None,
            force: false,
            confirmed_disk: None,
            earlier_faults: Vec::new(),
        }
    }

    pub fn goes_on(&mut self, work: Work) {
        if work != self.work {
            (self.work, self.failed) = (work, None);
        }
    }

    pub fn has_grants(&self) -> bool {
        matches!(self.work, Work::Init { .. } | Work::Join { .. })
    }

    /// It has left the cluster, and is to be installed.
    pub fn waits_for_install(&self) -> bool {
        matches!(self.work, Work::Replace { .. }) && self.work.leaves().is_none()
    }

    /// Its node has booted an OS update, and is not ready yet.
    pub fn is_trial(&self) -> bool {
        matches!(self.work, Work::System { phase: UpgradePhase::Ready, fell_back: false, .. })
    }

    /// The new versions, if this is an upgrade that has come to `phase`.
    pub fn upgrade_from(&self, phase: UpgradePhase) -> Option<&Versions> {
        match &self.work {
            Work::Upgrade { phase: now, to } if *now >= phase => Some(to),
            Work::Upgrade { .. } | Work::System { .. } => None,
            Work::Init { .. } | Work::Join { .. } | Work::Replace { .. } | Work::Remove { .. } => None,
        }
    }
}
