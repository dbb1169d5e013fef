//! Allows one change of etcd's members at a time. The cluster is made only once.
//!
//! `decide` is a pure function of the record and the servers' reports. Its caller saves `Decision::record`
//! first and acts afterwards. A grant is given again as long as the record says so; the gate on the node
//! refuses old ones. docs/cluster.md explains the procedure.

use super::change::{Next, Step, init, join, replace, upgrade};
use super::decision::{Decision, Numbers};
use super::evidence::{ClusterView, LastReport, Reports, is_same, old_store};
use super::maintenance::subject;
use super::permit::Disruption;
use super::phases::{JoinPhase, LeavePhase, Work};
use super::reachable::WORKER_FRESH_MS;
use super::reasons::Wait;
use super::record::{Change, Cluster, Record};
use super::repair::recovered;
use super::restore;
use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::grant::Action;
use muster_protocol::ids::NodeName;
use std::sync::Arc;

pub fn decide(record: &Record, view: &ClusterView<'_>, numbers: &mut Numbers) -> Decision {
    let mut next = record.clone();
    // If the clock was ahead at the last change, no snapshot would count as newer until that time has come.
    next.changed_at = next.changed_at.min(view.now_unix);
    let mut decision = Decision::default();
    if let Some(why) = old_store(view) {
        view.declared.iter().for_each(|server| decision.wait(&server.name, why.clone()));
        return decision;
    }
    match &record.cluster {
        Cluster::None | Cluster::Initialising { .. } if restore::catch_up(&mut next, view, &mut decision) => {
        }
        Cluster::None => match record.restore_order() {
            Some(order) => restore::begin(&mut next, order, view, numbers, &mut decision),
            None => init::begin(&mut next, view, numbers, &mut decision),
        },
        Cluster::Initialising { .. } => initialise(&mut next, view, &mut decision),
        Cluster::Up { identity } => match &record.change {
            None if restore::delete_old_nodes(&mut next, *identity, view, &mut decision) => {}
            None => join::begin(&mut next, *identity, view, numbers, &mut decision),
            Some(_) => follow(&mut next, *identity, view, numbers, &mut decision),
        },
    }
    if let Some(joins) = next.change.as_ref().filter(|change| matches!(change.work, Work::Join { .. })) {
        next.is_back(&joins.node.clone());
    }
    for name in record.lost.iter().filter(|name| has_joined_again(record, view, name)) {
        next.is_back(name);
    }
    if let (Cluster::Up { .. }, Some(restore)) = (&next.cluster, &mut next.restore) {
        restore.order = None;
    }
    for server in view.declared {
        if let Some(why) = join::find_old_member(&next, view, server) {
            decision.wait(&server.name, why);
        }
    }
    ask_to_confirm_recovery(record, view, &mut decision);
    keep_stopped(&next, view, &mut decision);
    let stopped = view.declared.iter().filter_map(|server| Some((&server.name, view.fresh(&server.name)?)));
    release(record, stopped, &mut decision);
    decision.commands.retain(|(to, action)| !is_pending(view, to, action));
    if next != *record {
        decision.record = Some(next);
    }
    decision
}

/// Replaces, removes and upgrades workers. `reports` has their last reports. Their commands are added to the decision about servers.
pub fn decide_workers(
    record: &mut Record,
    view: &ClusterView<'_>,
    reports: &Reports,
    decision: &mut Decision,
) {
    let mut left = Vec::new();
    for mut change in std::mem::take(&mut record.workers) {
        // A promoted worker reports as a server while it waits for the lock.
        let last = reports.get(&change.node).or_else(|| view.reports.get(&change.node)).map(Arc::as_ref);
        let Step { work, next } = match &change.work {
            Work::Upgrade { phase, .. } | Work::System { phase, .. } => {
                upgrade::next_worker(&change, *phase, view, last)
            }
            Work::Init { .. } | Work::Join { .. } | Work::Replace { .. } | Work::Remove { .. } => {
                replace::next_worker(&change, view, last)
            }
        };
        change.goes_on(work);
        match next {
            Next::Wait(why) => decision.wait(&change.node, why),
            Next::Command(to, action) => command(&change, to, action, decision),
            Next::Done(event) => {
                decision.events.push(event);
                continue;
            }
            // Nobody grants a worker anything.
            Next::Continue | Next::Join | Next::Grant(_) | Next::Made(_) => {}
        }
        left.push(change);
    }
    record.workers = left;
    let fresh = reports.iter().map(|(name, latest)| (name, latest.as_ref()));
    let fresh = fresh.filter(|(_, latest)| view.now_ms.saturating_sub(latest.at_ms) <= WORKER_FRESH_MS);
    release(record, fresh, decision);
    decision.commands.retain(|(to, action)| !is_pending(view, to, action));
}

/// Whether the recovered cluster lists a server that counts as lost. That one had its grant before `muster cluster recovered`.
fn has_joined_again(record: &Record, view: &ClusterView<'_>, name: &NodeName) -> bool {
    let Some(lost) = view.server(name.as_str()).filter(|_| record.change_of(name).is_none()) else {
        return false;
    };
    view.declared.iter().filter(|it| !record.lost.contains(&it.name)).any(|server| {
        let own = view.fresh(&server.name).and_then(|it| it.report.own.as_ref()).map(|own| &own.members);
        // The joiner may see its new member before that server has reported it.
        let probes =
            view.fresh(name).into_iter().filter(|it| it.is_joining()).flat_map(|it| &it.report.outside);
        let seen = probes.filter(|it| it.address == server.address).map(|it| &it.members);
        own.into_iter().flatten().chain(seen.flatten()).flatten().any(|member| is_same(member, lost))
    })
}

/// After a recovery from a lost quorum, servers with the old data could form the old cluster again. Their k3s stays stopped
/// until they are reinstalled.
fn keep_stopped(record: &Record, view: &ClusterView<'_>, decision: &mut Decision) {
    for server in view.declared.iter().filter(|server| record.change_of(&server.name).is_none()) {
        let Some(latest) =
            view.fresh(&server.name).filter(|latest| record.has_old_data(&server.name, latest))
        else {
            continue;
        };
        // The recovered server was lost as well, and then this one was recovered.
        if recovered(record, view, &server.name).is_ok() {
            decision.wait(&server.name, Wait::RecoveryUnconfirmed(server.name.clone()));
            continue;
        }
        decision.wait(&server.name, Wait::HasOldData(server.name.clone()));
        if !latest.held {
            decision.commands.push((server.name.clone(), Action::StopK3s));
        }
    }
}

/// `muster-agent recover` names the next command only once, and nothing can be repaired without it.
fn ask_to_confirm_recovery(record: &Record, view: &ClusterView<'_>, decision: &mut Decision) {
    let Cluster::Up { identity: known } = record.cluster else { return };
    for name in view.declared.iter().map(|server| &server.name) {
        let identity = view.fresh(name).and_then(|latest| latest.report.own.as_ref()?.identity);
        let is_new = identity.is_some_and(|it| {
            it != known && it.ca == known.ca && !restore::etcd_ids(record, view).used.contains(&it.cluster_id)
        });
        if is_new && recovered(record, view, name).is_ok() {
            decision.wait(name, Wait::RecoveryUnconfirmed(name.clone()));
        }
    }
}

/// k3s that was stopped for a change that is over, or was ended by an operator, starts again.
fn release<'a>(
    record: &Record,
    reports: impl Iterator<Item = (&'a NodeName, &'a LastReport)>,
    decision: &mut Decision,
) {
    let may_start = |name: &NodeName, latest: &LastReport| latest.held && !record.has_old_data(name, latest);
    // The stop may have arrived only after the next change had begun.
    let is_leaving = |name| {
        record.change_of(name).is_some_and(|it| matches!(it.work, Work::Replace { .. } | Work::Remove { .. }))
    };
    for (name, _) in reports.filter(|(name, latest)| may_start(name, latest) && !is_leaving(*name)) {
        decision.commands.push((name.clone(), Action::StartK3s));
    }
}

/// Whether such a command was given and is not answered yet. One snapshot at a time is enough.
fn is_pending(view: &ClusterView<'_>, to: &NodeName, action: &Action) -> bool {
    view.pending.values().any(|pending| match (&pending.action, action) {
        (Action::Snapshot { .. }, Action::Snapshot { .. }) => true,
        (_, _) => subject(&pending.node, &pending.action) == subject(to, action),
    })
}

fn command(change: &Change, to: NodeName, action: Action, decision: &mut Decision) {
    let why = change.failed.clone().map_or_else(|| Wait::Command(change.work.clone()), Wait::CommandFailed);
    decision.wait(&change.node, why);
    decision.commands.push((to, action));
}

/// The first server is making the cluster; nobody else gets anything.
fn initialise(next: &mut Record, view: &ClusterView<'_>, decision: &mut Decision) {
    let (Cluster::Initialising { node, nonce, installation }, Some(change)) = (&next.cluster, &next.change)
    else {
        return;
    };
    let from = next.restore_order().map(|order| &order.from);
    for other in view.declared.iter().filter(|server| server.name != *node) {
        decision.wait(&other.name, Wait::Initialising(node.clone()));
    }
    match init::next(node, *nonce, *installation, from, view) {
        Next::Wait(why) => decision.wait(node, why),
        Next::Grant(start) => decision.grants.push((node.clone(), change.fence, start)),
        Next::Made(identity) => {
            decision.events.push(format!("{node} created the cluster {}", identity.cluster_id));
            next.is_back(&node.clone());
            next.cluster = Cluster::Up { identity };
            next.changed_at = view.now_unix;
            next.change = None;
        }
        Next::Continue | Next::Command(..) | Next::Join | Next::Done(_) => {}
    }
}

/// Continues the change that holds the lock.
fn follow(
    next: &mut Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    numbers: &mut Numbers,
    decision: &mut Decision,
) {
    let Some(mut change) = next.change.clone() else { return };
    for server in view.declared.iter().filter(|server| server.name != change.node) {
        if view.fresh(&server.name).is_some_and(|latest| latest.wants_grant) {
            decision.wait(&server.name, Wait::Busy(change.node.clone(), Disruption::of(&change.work)));
        }
    }
    let Some(server) = view.server(change.node.as_str()) else {
        decision.wait(&change.node, Wait::HolderNotDeclared);
        return;
    };
    let step = match &change.work {
        Work::Init { .. } => join::next(&change, JoinPhase::Begun, identity, view, server),
        Work::Join { phase } => join::next(&change, *phase, identity, view, server),
        Work::Replace { .. } | Work::Remove { .. } => replace::next(&change, next, identity, view, server),
        Work::Upgrade { phase, .. } | Work::System { phase, .. } => {
            upgrade::next(&change, *phase, next, identity, view, server)
        }
    };
    if change.work.leaves() == Some(LeavePhase::Member) && step.work.leaves() == Some(LeavePhase::Node) {
        next.changed_at = view.now_unix;
    }
    change.goes_on(step.work);
    next.change = Some(change.clone());
    match step.next {
        Next::Wait(why) => decision.wait(&change.node, why),
        Next::Command(to, action) => command(&change, to, action, decision),
        Next::Grant(start) => decision.grants.push((change.node, change.fence, start)),
        Next::Join => {
            let fence = numbers.number();
            decision.events.push(format!("{} may join (fence {fence})", change.node));
            next.change = Some(Change::new(change.node, fence, Work::JOIN));
        }
        Next::Done(event) => {
            decision.events.push(event);
            next.change = None;
            next.changed_at = view.now_unix;
        }
        Next::Continue | Next::Made(_) => {}
    }
}
