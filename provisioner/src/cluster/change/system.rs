//! New system: a node writes it beside the one that runs, and restarts into it. The phases are those of an upgrade.
//!
//! The node itself decides whether it keeps the new system or goes back. So its reports end the phases, not the results of
//! commands, which a restart may lose. One node after the other changes, servers first. One that goes back stops the rollout.

use super::readiness::is_back;
use super::{Next, Step};
use crate::cluster::decision::{Decision, Numbers};
use crate::cluster::disruption::{is_repair, may_begin};
use crate::cluster::evidence::{ClusterView, LastReport, Reports, old_store};
use crate::cluster::permit::Disruption;
use crate::cluster::phases::{NewSystem, UpgradePhase, Work};
use crate::cluster::reachable::{Helper, Life, worker_life};
use crate::cluster::reasons::{NotBack, Wait};
use crate::cluster::record::{Change, Cluster, FellBack, Queued, Record};
use muster_protocol::grant::Action;
use muster_protocol::ids::NodeName;
use muster_protocol::system::{OtherState, SystemId, SystemsSeen};

/// Takes the nodes out of the rollout that are done or have gone back. `is_declared` tells which ones `cluster.toml` has.
pub fn tidy(
    record: &mut Record,
    view: &ClusterView<'_>,
    workers: &Reports,
    is_declared: impl Fn(&NodeName) -> bool,
) {
    let mut rollout = std::mem::take(&mut record.rollout);
    for change in record.changes() {
        match &change.work {
            Work::System { to, fell_back: true, .. } => {
                rollout.stop_at(&change.node);
                rollout.stopped = Some(FellBack { node: change.node.clone(), version: to.version.clone() });
            }
            Work::System { to, phase, .. } if to.is_rollback() && *phase >= UpgradePhase::Ready => {
                rollout.queue.retain(|next| next.node != change.node);
            }
            // An install brings the newest system by itself.
            Work::Replace { .. } | Work::Remove { .. } => {
                rollout.queue.retain(|next| next.node != change.node)
            }
            Work::Init { .. } | Work::Join { .. } | Work::Upgrade { .. } | Work::System { .. } => {}
        }
    }
    rollout.queue.retain(|next| {
        let systems = systems_of(view, workers, &next.node);
        is_declared(&next.node) && !systems.is_some_and(|has| has.running.id == next.to.id && !has.on_trial)
    });
    record.rollout = rollout;
}

/// Stops the rollout of a system that has failed on this node.
pub fn note_failure(record: &mut Record, node: &NodeName, system: SystemId) {
    let rollout = &mut record.rollout;
    if let Some(next) = rollout.queue.iter().find(|next| next.to.id == system && !next.to.is_rollback()) {
        rollout.stopped = Some(FellBack { node: node.clone(), version: next.to.version.clone() });
        rollout.queue.retain(|next| next.to.is_rollback());
    }
}

fn systems_of<'a>(view: &ClusterView<'a>, workers: &'a Reports, node: &NodeName) -> Option<&'a SystemsSeen> {
    view.reports.get(node).or_else(|| workers.get(node))?.systems.as_ref()
}

/// Begins the change of the next node, if it may begin now.
pub fn begin(
    record: &mut Record,
    view: &ClusterView<'_>,
    workers: &Reports,
    numbers: &mut Numbers,
    decision: &mut Decision,
) {
    if !matches!(record.cluster, Cluster::Up { .. }) || old_store(view).is_some() {
        return;
    }
    // A new system goes to one node at a time. A rollback may be what another node's update waits for.
    let works = || record.changes().map(|change| &change.work);
    let is_updating = works().any(|work| work.upgrade_phase().is_some());
    let is_rolling_back = works().any(|work| Disruption::of(work) == Disruption::OsRollback);
    let runs = |next: &Queued| {
        matches!(worker_life(view, &next.node, workers.get(&next.node).map(AsRef::as_ref)), Life::Runs { .. })
    };
    let mut queue = record.rollout.queue.clone();
    queue.retain(|next| {
        !is_updating || next.to.is_rollback() && !is_rolling_back || repairs_server(record, view, next)
    });
    // Rollbacks go first, and those of broken servers first of all.
    queue.sort_by_key(|next| (!repairs_server(record, view, next), !next.to.is_rollback()));
    if queue.iter().any(|next| next.to.is_rollback() && runs(next)) {
        queue.retain(|next| next.to.is_rollback());
    }
    // The servers wait for this worker's promotion, which may need a newer agent: one with the lock, or both of two.
    if let Some(worker) = view.promoted.filter(|worker| {
        record.change.as_ref().is_some_and(Change::waits_for_install)
            || view.declared.len() == 2 && queue.iter().any(|next| next.node == **worker)
    }) {
        queue.retain(|next| next.node == *worker || next.to.is_rollback());
    }
    let is_server = |next: &&Queued| view.server(next.node.as_str()).is_some();
    if let Some(next) = queue.iter().find(is_server) {
        if record.change.is_none() {
            match may_node_begin(record, view, next, view.fresh(&next.node)) {
                Ok(()) => record.change = Some(start(next, numbers, decision)),
                Err(why) => waits(next, why, decision),
            }
        }
        return;
    }
    for next in queue.iter().filter(|next| record.change_of(&next.node).is_none()) {
        let latest = workers.get(&next.node).map(AsRef::as_ref);
        // One that is off follows when it is back.
        if !runs(next) {
            continue;
        }
        if let Err(why) = may_node_begin(record, view, next, latest) {
            waits(next, why, decision);
            continue;
        }
        let change = start(next, numbers, decision);
        record.workers.push(change);
        return;
    }
}

/// Whether this is the rollback of a broken server that reports.
pub fn repairs_server(record: &Record, view: &ClusterView<'_>, next: &Queued) -> bool {
    next.to.is_rollback()
        && view.fresh(&next.node).is_some()
        && is_repair(record, view, &next.node, Disruption::OsRollback)
}

fn waits(next: &Queued, why: Wait, decision: &mut Decision) {
    decision.waiting.entry(next.node.clone()).or_insert(Wait::System(next.to.version.clone(), Box::new(why)));
}

fn may_node_begin(
    record: &Record,
    view: &ClusterView<'_>,
    next: &Queued,
    latest: Option<&LastReport>,
) -> Result<(), Wait> {
    let latest = latest.ok_or_else(|| Wait::StaleReport(next.node.clone()))?;
    latest.systems.as_ref().ok_or(Wait::OldAgent)?;
    Ok(may_begin(record, view, &next.node, Disruption::of(&Work::system(next.to.clone())))?)
}

fn start(next: &Queued, numbers: &mut Numbers, decision: &mut Decision) -> Change {
    decision.events.push(format!("{} is being updated to the OS image {}", next.node, next.to.version));
    let change = Change::new(next.node.clone(), numbers.number(), Work::system(next.to.clone()));
    Change { force: next.force, ..change }
}

/// The step that the node's report forces, whatever the other servers say: it has restarted, or it has gone back.
pub(super) fn has_restarted(work: &Work, latest: Option<&LastReport>) -> Option<Step> {
    let Work::System {
        phase: phase @ (UpgradePhase::Fetch | UpgradePhase::Switch | UpgradePhase::Ready),
        to,
        fell_back: false,
    } = work
    else {
        return None;
    };
    let systems = latest?.systems.as_ref();
    // The agent of the first release does not say what it runs. Only a rollback leads to it on purpose.
    let runs = systems.map_or(to.is_rollback(), |has| has.running.id == to.id);
    let fell_back = match phase {
        UpgradePhase::Switch if runs => false,
        UpgradePhase::Switch if !systems.is_some_and(|has| can_try(has, to)) => true,
        UpgradePhase::Ready if !runs => true,
        // A restart has brought back the agent of an old boot image.
        UpgradePhase::Fetch if systems.is_none() => true,
        _ => return None,
    };
    Some(Step {
        work: Work::System { phase: UpgradePhase::Ready, to: to.clone(), fell_back },
        next: Next::Continue,
    })
}

fn can_try(systems: &SystemsSeen, to: &NewSystem) -> bool {
    matches!(systems.state_of_other(to.id), Some(OtherState::Written | OtherState::Previous))
}

pub(super) fn fetch(node: &NodeName, to: &NewSystem, latest: &LastReport) -> Result<(), Next> {
    let is_there = latest.systems.as_ref().is_some_and(|has| has.running.id == to.id || can_try(has, to));
    match to.uki_bytes.filter(|_| !is_there) {
        Some(uki_bytes) => Err(Next::Command(node.clone(), Action::WriteSystem { to: to.id, uki_bytes })),
        None => Ok(()),
    }
}

pub(super) fn switch(to: &NewSystem) -> Action {
    Action::SwitchSystem { to: to.id, ready_within_s: to.ready_within_s }
}

/// The node has decided to keep the system that it runs, and is back in the cluster.
pub(super) fn is_ready(node: &NodeName, latest: &LastReport, helper: Helper<'_>) -> Result<(), Next> {
    if latest.systems.as_ref().is_some_and(|has| has.on_trial) {
        return Err(Next::Wait(Wait::OnTrial));
    }
    is_back(node, None, latest, helper, |why: NotBack| Wait::Restarted(node.clone(), why))
}
