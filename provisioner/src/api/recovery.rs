//! Repairs of the cluster, its restore from a snapshot, and the provisioner's backups.

use muster_protocol::ids::{NodeName, Number};
use muster_protocol::snapshot::FromSnapshot;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeRequest {
    pub name: NodeName,
}

/// An operator's order to restore the cluster from a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOrder {
    /// The server that starts from the snapshot.
    pub first: NodeName,
    /// The version of k3s that took it.
    pub k3s: String,
    pub from: FromSnapshot,
}

/// What the provisioner knows about etcd's cluster IDs, so that a restore can avoid those that old servers may have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdIds {
    /// For each declared server, the ID that a restore on it gives the cluster.
    pub after_restore: BTreeMap<NodeName, u64>,
    /// The IDs that the cluster has had, or may have had.
    pub used: BTreeSet<u64>,
    /// The fence of the last restore. Zero if there was none.
    pub last_restore: Number,
}

/// The provisioner's backups, for `muster status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupPart {
    /// When the last good one was made.
    pub made_unix_ms: Option<u64>,
    /// How many nodes have it. `None` if no node has said which one it has.
    pub copies: Option<usize>,
    /// What is wrong, with a hint.
    pub warning: Option<String>,
}

impl BackupPart {
    /// Such as `5 h old, on 3 nodes`. It changes once an hour at most, because `muster status --watch` prints each
    /// change.
    pub fn describe(&self, now_unix_ms: u64) -> String {
        let Some(made) = self.made_unix_ms else { return "none yet".into() };
        let age = match now_unix_ms.saturating_sub(made) / 3_600_000 {
            0 => "less than an hour old".into(),
            hours @ 1..48 => format!("{hours} h old"),
            hours => format!("{} days old", hours / 24),
        };
        match self.copies {
            None => age,
            Some(0) => format!("{age}, on no node yet"),
            Some(1) => format!("{age}, on 1 node"),
            Some(copies) => format!("{age}, on {copies} nodes"),
        }
    }
}

/// The newest snapshot of etcd that a node reports, for `muster status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotPart {
    pub taken_unix_ms: Option<u64>,
    /// How many nodes have it.
    pub copies: usize,
    /// What is wrong, with a hint.
    pub warning: Option<String>,
}

impl SnapshotPart {
    /// In the words of [`BackupPart::describe`].
    pub fn describe(&self, now_unix_ms: u64) -> String {
        let part = BackupPart { made_unix_ms: self.taken_unix_ms, copies: Some(self.copies), warning: None };
        part.describe(now_unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const NOW: u64 = 100 * HOUR_MS;

    #[test]
    fn the_age_is_short() {
        let part = |made, copies| BackupPart { made_unix_ms: made, copies, warning: None };
        assert_eq!(part(None, None).describe(NOW), "none yet");
        assert_eq!(part(Some(NOW), None).describe(NOW), "less than an hour old");
        assert_eq!(part(Some(NOW - 5 * HOUR_MS), Some(1)).describe(NOW), "5 h old, on 1 node");
        assert_eq!(part(Some(0), Some(3)).describe(NOW), "4 days old, on 3 nodes");
    }
}
