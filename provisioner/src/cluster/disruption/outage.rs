//! Whether the absence of servers explains why a node does not work. New settings could neither repair nor be judged on it.

use super::health::is_broken;
use crate::cluster::evidence::{ClusterView, SILENT_MS};
use crate::cluster::permit::PermitTimers;
use crate::cluster::reachable::helper;
use crate::cluster::record::{Cluster, Record};
use muster_protocol::ids::NodeName;

/// How long a node may take to work again after the servers are back.
const RECOVERY_MS: u64 = 120_000;

/// What the nodes lack at one moment.
pub struct Outage {
    lacks_api: bool,
    /// The servers whose etcd runs without a leader, while too few servers report to elect one.
    lack_peers: Vec<NodeName>,
}

impl Outage {
    pub fn observe(record: &Record, view: &ClusterView<'_>) -> Self {
        let reporting =
            || view.reports.iter().filter(|(_, it)| view.now_ms.saturating_sub(it.at_ms) <= SILENT_MS);
        let is_minority = 2 * reporting().count() <= view.declared.len();
        let waiting = reporting()
            .filter(|(_, it)| is_minority && it.report.own.as_ref().is_some_and(|own| own.leader.is_none()));
        Self {
            lacks_api: lacks_api(record, view),
            lack_peers: waiting.map(|(name, _)| name.clone()).collect(),
        }
    }

    pub fn remember(self, timers: &mut PermitTimers, now_ms: u64) {
        timers.lacked_api_at = self.lacks_api.then_some(now_ms).or(timers.lacked_api_at);
        timers.lacked_peers_at.extend(self.lack_peers.into_iter().map(|server| (server, now_ms)));
    }
}

fn lacks_api(record: &Record, view: &ClusterView<'_>) -> bool {
    matches!(record.cluster, Cluster::Up { .. }) && helper(view, None).is_none()
}

pub(super) fn is_in_outage(record: &Record, view: &ClusterView<'_>, node: &NodeName) -> bool {
    let last_ms = match view.server(node.as_str()) {
        Some(_) => view.timers.lacked_peers_at.get(node).copied(),
        None if lacks_api(record, view) => return true,
        None => view.timers.lacked_api_at,
    };
    last_ms.is_some_and(|at_ms| view.now_ms < at_ms + RECOVERY_MS) && is_broken(record, view, node)
}
