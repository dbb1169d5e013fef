//! Whether a node is ready again after an upgrade or OS update.

use super::Next;
use crate::cluster::evidence::LastReport;
use crate::cluster::reachable::Helper;
use crate::cluster::reasons::{NotBack, Wait};
use muster_protocol::ids::NodeName;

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
