//! Decides whether a running cluster may grow from one server to three or five.
//!
//! A single server runs etcd, too, so nothing is migrated: the new servers join like any other.

use super::reasons::Refusal;
use super::record::{Cluster, Record};
use crate::config::checked::{Config, Topology};

/// What the operator must know before a cluster grows.
pub const GROWTH_WARNING: &str = "the new servers join one at a time, each after an etcd snapshot. \
    While etcd has two members, the Kubernetes API stops if either fails";

/// Whether `new` turns a running cluster with one server into a highly available one.
pub fn is_growth(old: &Config, new: &Config, record: &Record) -> bool {
    matches!(record.cluster, Cluster::Up { .. })
        && old.topology == Topology::Single
        && new.topology == Topology::Ha
}

/// Refuses a growth that could not be completed. Any other edit passes.
pub fn check_growth(old: &Config, new: &Config, record: &Record) -> Result<(), Refusal> {
    if !is_growth(old, new, record) {
        return Ok(());
    }
    match (new.missing_servers(), &record.change) {
        (0, None) => Ok(()),
        // The server's upgrade would from now on wait for the other servers, and their joins for its lock.
        (0, Some(change)) => Err(Refusal::Locked(change.node.clone(), change.work.clone())),
        (1, _) => Err(Refusal::GrowthLacksThirdServer),
        (_, _) => Err(Refusal::GrowthLacksServers),
    }
}
