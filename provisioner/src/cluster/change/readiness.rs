//! Whether a node is ready again after an upgrade or OS update.

use super::Next;
use crate::cluster::evidence::LastReport;
use crate::cluster::reachable::Helper;
use crate::cluster::reasons::{NotBack, Wait};
use crate::cluster::record::Change;
use muster_protocol::condition::ConditionCode;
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

/// What worked before the upgrade and no longer does, such as Kata or a GPU. New taints wait until the upgrade is over.
pub(super) fn find_new_fault(change: &Change, latest: &LastReport) -> Option<NotBack> {
    let mut faults = latest.faults.iter().filter(|it| it.known_code() != ConditionCode::TaintMissing);
    faults
        .find(|it| !change.earlier_faults.contains(&it.code))
        .map(|it| NotBack::NewFault(it.message.clone()))
}
