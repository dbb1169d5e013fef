//! The checks that upgrades and OS updates share: whether a server may restart, and whether a node is ready again.

use super::Next;
use super::reachable::Helper;
use crate::cluster::evidence::{ClusterView, DeclaredServer, LastReport, agreed, others};
use crate::cluster::reasons::{NotBack, Wait};
use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::ids::NodeName;

/// Every member is well, and nobody waits to join.
pub(super) fn may_begin(
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    node: &NodeName,
) -> Result<(), Wait> {
    let joins =
        view.declared.iter().find(|other| view.fresh(&other.name).is_some_and(|latest| latest.wants_grant));
    if let Some(other) = joins {
        return Err(Wait::JoinsFirst(other.name.clone()));
    }
    let server = view.server(node.as_str()).ok_or_else(|| Wait::NotAServer(node.clone()))?;
    if agreed(view, identity, None)?.lists(server).is_none() {
        return Err(Wait::NotJoined);
    }
    check(identity, view, server)
}

pub(super) fn check(
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    server: &DeclaredServer,
) -> Result<(), Wait> {
    agreed(view, identity, None)?;
    may_stop(identity, view, server)
}

/// The others have a quorum without it. It may itself be broken, and wait for a better version.
pub(super) fn may_stop(
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    server: &DeclaredServer,
) -> Result<(), Wait> {
    // The operator was asked whether a single server may be down for a while.
    if is_only(view) { Ok(()) } else { others(view, identity, server)?.are_enough() }
}

pub(super) fn is_only(view: &ClusterView<'_>) -> bool {
    view.declared.len() == 1
}

/// Its Node stays Ready for a while after k3s has stopped. The `version` on it is that of the kubelet that runs now.
pub(super) fn is_back(
    node: &NodeName,
    version: Option<&String>,
    latest: &LastReport,
    helper: Helper<'_>,
    reason: impl Fn(NotBack) -> Wait,
) -> Result<(), Next> {
    let wait = |why| Err(Next::Wait(reason(why)));
    if latest.report.unit != "active" {
        return wait(NotBack::Unit(latest.report.unit.clone()));
    }
    if latest.report.own.as_ref().is_some_and(|own| own.learner || !own.healthy || !own.ready) {
        return wait(NotBack::ApiNotReady);
    }
    let (_, nodes) = helper.ok_or(Next::Wait(Wait::NoApi))?;
    match nodes.iter().find(|seen| seen.name == *node) {
        Some(seen) if version.is_some_and(|version| seen.kubelet_version != *version) => {
            wait(NotBack::OldKubelet(seen.kubelet_version.clone()))
        }
        Some(seen) if seen.ready => Ok(()),
        Some(_) => wait(NotBack::NodeNotReady),
        None => wait(NotBack::NoNode),
    }
}
