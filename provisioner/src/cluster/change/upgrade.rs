//! Upgrade: a node gets other versions of k3s and Kata, and comes back with them. A new system goes through the same phases;
//! [`system`] has what differs.
//!
//! One server at a time goes through all of [`UpgradePhase`]. Workers follow when all servers are done, and skip the phases about
//! etcd. A node that does not come back stops everything after it, until it is ready.

use super::readiness::{find_new_fault, is_back};
use super::replace::{drain, leader};
use super::{Next, Step, advance, join, system};
use crate::cluster::decision::{Decision, Numbers};
use crate::cluster::disruption::{is_only_member, is_repair, may_begin, may_stop, stays_down};
use crate::cluster::evidence::{
    ClusterView, DeclaredServer, LastReport, Reports, agreed, needs_join, old_store, others,
};
use crate::cluster::permit::Disruption;
use crate::cluster::phases::{UpgradePhase, Work};
use crate::cluster::reachable::{Helper, Life, helper, worker_life};
use crate::cluster::reasons::{Wait, releases};
use crate::cluster::record::{Change, Cluster, Record};
use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::manifest::Versions;
use std::sync::Arc;

/// A node that runs other versions than it should.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outdated {
    pub node: NodeName,
    pub role: Role,
    pub to: Versions,
    /// Evict also pods that no controller starts again.
    pub force: bool,
}

/// Begins what may begin now. `workers` has their last reports, and `outdated` the nodes that go through no change, as
/// `cluster.toml` orders them.
pub fn begin(
    record: &mut Record,
    view: &ClusterView<'_>,
    workers: &Reports,
    outdated: &[Outdated],
    workers_at_once: usize,
    numbers: &mut Numbers,
    decision: &mut Decision,
) {
    if !matches!(record.cluster, Cluster::Up { .. }) || old_store(view).is_some() {
        return;
    }
    let is_upgrade = |change: &Change| change.work.upgrade_phase().is_some();
    let needs_repair = |next: &Outdated| is_repair(record, view, &next.node, Disruption::Upgrade);
    let servers = outdated.iter().filter(|node| node.role == Role::Server);
    if let Some(next) = servers.min_by_key(|next| !needs_repair(next)) {
        if record.change.is_none() && is_permitted(record, view, next, decision) {
            // The first phases need every server to be healthy.
            let phase = if needs_repair(next) { UpgradePhase::Fetch } else { UpgradePhase::Check };
            record.change = Some(start(next, phase, view.reports, numbers, decision));
        }
        return;
    }
    // The next ones begin when all of these are ready: so a bad version reaches no more than these.
    if record.change.as_ref().is_some_and(is_upgrade) || record.workers.iter().any(is_upgrade) {
        return;
    }
    // One that is off follows when it is back.
    let runs = |next: &&Outdated| {
        matches!(worker_life(view, &next.node, workers.get(&next.node).map(Arc::as_ref)), Life::Runs { .. })
    };
    let permitted = outdated.iter().filter(runs).filter(|next| is_permitted(record, view, next, decision));
    for next in permitted.take(workers_at_once.max(1)).collect::<Vec<_>>() {
        record.workers.push(start(next, UpgradePhase::Check, workers, numbers, decision));
    }
}

/// Notes why the node waits, if it does.
fn is_permitted(record: &Record, view: &ClusterView<'_>, next: &Outdated, decision: &mut Decision) -> bool {
    let why = match may_begin(record, view, &next.node, Disruption::Upgrade) {
        _ if record.pauses.skipped.contains(&next.node) => Wait::Skipped,
        Ok(()) => return true,
        Err(obstacle) => obstacle.into(),
    };
    decision.waiting.entry(next.node.clone()).or_insert(Wait::Upgrade(next.to.k3s.clone(), Box::new(why)));
    false
}

fn start(
    next: &Outdated,
    phase: UpgradePhase,
    reports: &Reports,
    numbers: &mut Numbers,
    decision: &mut Decision,
) -> Change {
    decision.events.push(format!("{} is being upgraded to {}", next.node, releases(&next.to)));
    let change =
        Change::new(next.node.clone(), numbers.number(), Work::Upgrade { phase, to: next.to.clone() });
    let faults = reports.get(&next.node).into_iter().flat_map(|latest| &latest.faults);
    Change { force: next.force, earlier_faults: faults.map(|it| it.code.clone()).collect(), ..change }
}

/// What a server needs next.
pub fn next(
    change: &Change,
    phase: UpgradePhase,
    record: &Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    server: &DeclaredServer,
) -> Step {
    // The lock must be free for its join.
    if needs_join(view, identity, server) {
        let what = format!("{} is no longer an etcd member, so its upgrade has ended", change.node);
        return advance(change, Err(Next::Done(what)), false);
    }
    let (latest, helper) = (view.fresh(&server.name), helper(view, None));
    if let Some(step) = system::has_restarted(&change.work, latest) {
        return step;
    }
    let on_node = || on_node(change, phase, latest, helper);
    let may_stop = || may_stop(record, view, &server.name, Disruption::of(&change.work)).map_err(Next::Wait);
    let to_do = match (phase, view.declared.len() == 1 || is_only_member(view, server)) {
        (UpgradePhase::Check, _) => may_stop(),
        // A snapshot needs every server to be healthy.
        (UpgradePhase::Snapshot, _)
            if is_repair(record, view, &server.name, Disruption::of(&change.work)) =>
        {
            Ok(())
        }
        (UpgradePhase::Snapshot, _) => snapshot(record, identity, view),
        // Its pods have nowhere else to go, and nobody else can lead.
        (UpgradePhase::Drain | UpgradePhase::Leader | UpgradePhase::Uncordon, true) => Ok(()),
        // The others may have no quorum until it works again.
        (UpgradePhase::Drain | UpgradePhase::Leader, _) if helper.is_none() && stays_down(view, server) => {
            Ok(())
        }
        (UpgradePhase::Leader, false) => match others(view, identity, server) {
            Ok(others) => leader(view, server, &others),
            Err(why) => Err(Next::Wait(why)),
        },
        (UpgradePhase::Switch, _) => may_stop().and_then(|()| on_node()),
        (UpgradePhase::Settle, _) => agreed(view, identity, None).map(drop).map_err(Next::Wait),
        (_, _) => on_node(),
    };
    advance(change, to_do, false)
}

/// What a worker needs next. `latest` is its last report.
pub fn next_worker(
    change: &Change,
    phase: UpgradePhase,
    view: &ClusterView<'_>,
    latest: Option<&LastReport>,
) -> Step {
    let latest =
        latest.filter(|latest| matches!(worker_life(view, &change.node, Some(latest)), Life::Runs { .. }));
    system::has_restarted(&change.work, latest)
        .unwrap_or_else(|| advance(change, on_node(change, phase, latest, helper(view, None)), true))
}

fn snapshot(record: &Record, identity: ClusterIdentity, view: &ClusterView<'_>) -> Result<(), Next> {
    let agreed = agreed(view, identity, None).map_err(Next::Wait)?;
    match join::has_snapshot(record, view, &agreed.voters) {
        true => Ok(()),
        false => Err(Next::Command(agreed.leader, join::snapshot(record))),
    }
}

/// The phases that are the same for servers and workers. `latest` is a report of this moment.
fn on_node(
    change: &Change,
    phase: UpgradePhase,
    latest: Option<&LastReport>,
    helper: Helper<'_>,
) -> Result<(), Next> {
    let node = &change.node;
    let Some(latest) = latest else { return Err(Next::Wait(Wait::SilentInUpgrade(node.clone()))) };
    let command = |action| Err(Next::Command(node.clone(), action));
    match (phase, &change.work) {
        (UpgradePhase::Fetch, Work::Upgrade { to, .. }) if latest.prepared.as_ref() != Some(to) => {
            Err(Next::Wait(Wait::Downloads(to.clone())))
        }
        (UpgradePhase::Fetch, Work::System { to, .. }) => system::fetch(node, to, latest),
        (UpgradePhase::Drain, _) => drain(change, Life::of(latest), helper),
        (UpgradePhase::Switch, Work::Upgrade { to, .. }) => {
            command(Action::SwitchVersions { to: to.clone() })
        }
        (UpgradePhase::Switch, Work::System { to, .. }) => command(system::switch(to)),
        (UpgradePhase::Ready, Work::Upgrade { to, .. }) => {
            // A k3s that somebody built may report another version than the one under which it is registered.
            let version = latest.report.k3s_version.as_ref().unwrap_or(&to.k3s);
            let reason = |why| Wait::Upgraded(node.clone(), to.k3s.clone(), why);
            is_back(node, Some(version), latest, helper, reason)?;
            find_new_fault(change, latest).map_or(Ok(()), |why| Err(Next::Wait(reason(why))))
        }
        (UpgradePhase::Ready, Work::System { .. }) => system::is_ready(node, latest, helper),
        (UpgradePhase::Uncordon, _) => {
            let (by, _) = helper.ok_or(Next::Wait(Wait::NoApi))?;
            Err(Next::Command(by.clone(), Action::Uncordon { node: node.clone() }))
        }
        (_, _) => Ok(()),
    }
}
