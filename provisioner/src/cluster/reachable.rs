//! Finds out from the reports whether a node can be reached, and which server's Kubernetes API works.

use super::evidence::{ClusterView, DeclaredServer, LastReport, Others, SILENT_MS};
use muster_protocol::etcd::NodeSeen;
use muster_protocol::ids::{NodeName, Number};

/// A worker reports every five seconds, or less often when the provisioner is busy.
pub const WORKER_FRESH_MS: u64 = 15_000;

/// Whether the node's own agent can be asked to do something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Life {
    Runs {
        held: bool,
        /// The order under which its disk was installed.
        installation: Number,
    },
    /// It stopped answering a moment ago, or k3s still answers there.
    Unclear,
    Off,
}

impl Life {
    pub(super) fn of(latest: &LastReport) -> Self {
        Self::Runs { held: latest.held, installation: latest.installation }
    }

    /// Orders and fences come from the same counter: an install that was ordered during this change has a higher one.
    pub(super) fn is_new(self, fence: Number) -> bool {
        matches!(self, Self::Runs { installation, .. } if installation > fence)
    }
}

/// A server counts as off when neither its agent nor its k3s answers anybody.
pub(super) fn life(view: &ClusterView<'_>, server: &DeclaredServer, others: &Others) -> Life {
    if let Some(latest) = view.fresh(&server.name) {
        return Life::of(latest);
    }
    let last = view.reports.get(&server.name).map_or(0, |latest| latest.at_ms);
    let is_closed = |other: &DeclaredServer| {
        view.fresh(&other.name).is_some_and(|latest| {
            let mut seen =
                latest.report.outside.iter().filter(|seen| seen.address == server.address).peekable();
            seen.peek().is_some() && seen.all(|seen| !seen.peer_port && seen.ca.is_none())
        })
    };
    let is_silent = view.now_ms.saturating_sub(last) > SILENT_MS;
    if is_silent && others.well.iter().all(is_closed) { Life::Off } else { Life::Unclear }
}

/// A worker counts as off when its agent is silent and Kubernetes, too, has lost it. Otherwise only the provisioner may have
/// lost it, and its pods run.
pub(super) fn worker_life(view: &ClusterView<'_>, node: &NodeName, latest: Option<&LastReport>) -> Life {
    let silent_ms = view.now_ms.saturating_sub(latest.map_or(0, |latest| latest.at_ms));
    let may_run = || helper(view, None).is_none_or(|(_, nodes)| is_ready(nodes, node));
    match latest {
        Some(latest) if silent_ms <= WORKER_FRESH_MS => Life::of(latest),
        Some(_) | None if silent_ms <= 2 * SILENT_MS || may_run() => Life::Unclear,
        Some(_) | None => Life::Off,
    }
}

/// A server whose Kubernetes API works, and the Nodes that it shows.
pub type Helper<'a> = Option<(&'a NodeName, &'a [NodeSeen])>;

pub fn helper<'a>(view: &ClusterView<'a>, except: Option<&NodeName>) -> Helper<'a> {
    let others = view.declared.iter().filter(|server| Some(&server.name) != except);
    let working = others.filter_map(|server| {
        let report = &view.fresh(&server.name).filter(|latest| !latest.held)?.report;
        let ready = report.own.as_ref().is_some_and(|own| own.ready && !own.learner);
        (ready && !report.nodes.is_empty()).then_some((&server.name, report))
    });
    // An older agent cannot stop a drain.
    let (name, report) = working.min_by_key(|(_, report)| report.drains.is_none())?;
    Some((name, &report.nodes))
}

pub(super) fn is_ready(nodes: &[NodeSeen], node: &NodeName) -> bool {
    nodes.iter().any(|seen| seen.name == *node && seen.ready)
}
