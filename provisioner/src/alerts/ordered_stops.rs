//! Remembers the reboots and shutdowns that an operator has ordered, until the nodes are back. Pure.
//!
//! The cluster's controller forgets such a command as soon as the node has accepted it.

use muster_protocol::ids::InstanceId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long a planned change may keep a node down.
pub(super) const PLANNED_DOWNTIME_MS: u64 = 15 * 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StopKind {
    /// The node should be back soon.
    Restart,
    /// The node stays off until the cluster is started.
    Shutdown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OrderedStop {
    kind: StopKind,
    /// The boot that the order ends.
    boot: Option<InstanceId>,
    /// The monotonic time of the order. After a restart of the provisioner, it is that of the start.
    #[serde(skip)]
    since_ms: u64,
}

/// What a node that reports says of itself.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningBoot {
    pub(super) id: InstanceId,
    pub(super) is_ready: bool,
}

/// The orders, by the node's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OrderedStops(BTreeMap<String, OrderedStop>);

impl OrderedStops {
    pub(super) fn add(&mut self, now_ms: u64, node: &str, kind: StopKind, boot: Option<InstanceId>) {
        self.0.insert(node.into(), OrderedStop { kind, boot, since_ms: now_ms });
    }

    pub(super) fn kind_of(&self, node: &str) -> Option<StopKind> {
        self.0.get(node).map(|stop| stop.kind)
    }

    pub(super) fn list_shutdowns(&self) -> BTreeSet<&str> {
        self.0
            .iter()
            .filter(|(_, stop)| stop.kind == StopKind::Shutdown)
            .map(|(node, _)| node.as_str())
            .collect()
    }

    /// Forgets the orders of nodes that are back, are overdue, or have never gone down.
    pub(super) fn expire(&mut self, now_ms: u64, find_boot: impl Fn(&str) -> Option<RunningBoot>) {
        let find_new_boot = |node: &str, stop: &OrderedStop| {
            find_boot(node).filter(|boot| stop.boot.is_some_and(|old| old != boot.id))
        };
        // The first node that returns shows that the cluster is being started, so the others should follow.
        let mut shutdowns: Vec<_> =
            self.0.iter_mut().filter(|(_, stop)| stop.kind == StopKind::Shutdown).collect();
        if shutdowns.iter().any(|(node, stop)| find_new_boot(node, stop).is_some()) {
            for (_, stop) in &mut shutdowns {
                stop.kind = StopKind::Restart;
                stop.since_ms = now_ms;
            }
        }
        self.0.retain(|node, stop| {
            let is_back = find_new_boot(node, stop).is_some_and(|boot| boot.is_ready);
            let stays_off = stop.kind == StopKind::Shutdown && find_boot(node).is_none();
            stays_off || (!is_back && now_ms.saturating_sub(stop.since_ms) < PLANNED_DOWNTIME_MS)
        });
    }
}
