//! Whether a node is broken, or lost. One failed probe or late report proves neither.

use crate::cluster::evidence::{ClusterView, DeclaredServer, LastReport, others};
use crate::cluster::reachable::{Life, helper, is_ready, life};
use crate::cluster::record::{Cluster, Record};
use muster_protocol::ids::NodeName;
use muster_protocol::quorum::stop::BROKEN_AFTER_MS;

/// A holder that has not worked for this long is treated like any other failed server.
const OVERDUE_MS: u64 = 60_000;
/// No phase of a join takes this long, unless something is wrong.
const STUCK_MS: u64 = 180_000;

/// Whether this server's report shows a healthy voter with its API server, and no fault of its Node.
pub(super) fn works(name: &NodeName, latest: &LastReport) -> bool {
    latest.is_serving_voter() && !latest.report.nodes.iter().any(|node| node.name == *name && !node.ready)
}

pub fn is_broken(record: &Record, view: &ClusterView<'_>, node: &NodeName) -> bool {
    match view.server(node.as_str()) {
        Some(server) if view.is_unheard(node) && view.fresh(node).is_none() => is_off(record, view, server),
        Some(server) => {
            keeps_failing(view, node) || has_no_vote(view, server) || is_off(record, view, server)
        }
        None => match helper(view, None) {
            Some((_, nodes)) => !is_ready(nodes, node),
            None => view.declared.iter().all(|server| is_broken(record, view, &server.name)),
        },
    }
}

/// Whether this server has failed only a moment ago. systemd may be restarting its k3s.
pub(super) fn has_just_failed(view: &ClusterView<'_>, node: &NodeName) -> bool {
    view.timers.worked_at.contains_key(node) && failing_ms(view, node) <= BROKEN_AFTER_MS
}

/// Whether its etcd and API server worked a moment ago. A kubelet that has failed for longer says nothing about its vote.
pub(super) fn has_just_served(view: &ClusterView<'_>, server: &NodeName) -> bool {
    view.timers
        .served_at
        .get(server)
        .is_some_and(|at_ms| view.now_ms.saturating_sub(*at_ms) <= BROKEN_AFTER_MS)
}

pub(super) fn keeps_failing(view: &ClusterView<'_>, server: &NodeName) -> bool {
    failing_ms(view, server) > BROKEN_AFTER_MS
}

pub(super) fn is_overdue(view: &ClusterView<'_>, server: &NodeName) -> bool {
    failing_ms(view, server) > OVERDUE_MS
}

/// Whether this node's change makes no progress.
pub fn is_stuck(view: &ClusterView<'_>, node: &NodeName) -> bool {
    measure_phase_ms(view, node) > STUCK_MS
}

/// How long this node's change has been in its phase.
pub fn measure_phase_ms(view: &ClusterView<'_>, node: &NodeName) -> u64 {
    view.timers.phases.get(node).map_or(0, |(_, since_ms)| view.now_ms.saturating_sub(*since_ms))
}

fn failing_ms(view: &ClusterView<'_>, server: &NodeName) -> u64 {
    let latest = view.reports.get(server).filter(|latest| works(server, latest)).map(|latest| latest.at_ms);
    view.now_ms.saturating_sub(latest.or(view.timers.worked_at.get(server).copied()).unwrap_or(0))
}

/// Whether its API server works.
pub(super) fn serves(view: &ClusterView<'_>, server: &DeclaredServer) -> bool {
    view.fresh(&server.name).and_then(|latest| latest.report.own.as_ref()).is_some_and(|own| own.serves())
}

/// The server reports that its etcd does not answer, no other server reaches that etcd, and a second source agrees.
pub(super) fn has_no_vote(view: &ClusterView<'_>, server: &DeclaredServer) -> bool {
    let Some(latest) = view.fresh(&server.name).filter(|latest| latest.report.own.is_none()) else {
        return false;
    };
    let reports = view.declared.iter().filter_map(|other| view.fresh(&other.name));
    let mut probes =
        reports.flat_map(|it| &it.report.outside).filter(|it| it.address == server.address).peekable();
    let hangs = probes.peek().is_some() && keeps_failing(view, &server.name);
    (latest.is_etcd_down() || hangs) && !probes.any(|probe| probe.peer_port)
}

/// Its agent runs, but its etcd has not for a minute.
pub fn stays_down(view: &ClusterView<'_>, server: &DeclaredServer) -> bool {
    has_no_vote(view, server) && is_overdue(view, &server.name) && !has_just_served(view, &server.name)
}

/// The server is silent, and healthy servers find its ports closed. Without such witnesses, it may only be cut off.
pub(super) fn is_off(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> bool {
    let Cluster::Up { identity } = record.cluster else { return false };
    view.fresh(&server.name).is_none()
        && others(view, identity, server)
            .is_ok_and(|it| !it.well.is_empty() && life(view, server, &it) == Life::Off)
}
