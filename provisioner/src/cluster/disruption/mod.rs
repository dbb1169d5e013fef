//! Decides whether a node may stop now. Every disruption asks here, and none checks for another. Pure.
//!
//! [`may_begin`] gives a permit. Its holder asks [`may_stop`] again whenever it is about to stop the node. Both know a
//! disruption only by its [`Traits`]. ARCHITECTURE.md states the rule.

/// Whether a node is broken, or lost.
mod health;
/// Who holds a permit, and what ends it.
pub mod holders;
/// Whether missing servers explain a failure.
pub mod outage;

pub use health::{is_broken, is_stuck, measure_phase_ms, stays_down};

use super::evidence::{ClusterView, DeclaredServer, Others, agreed, needs_join, others};
use super::permit::{Disruption, Effect, Purpose, Traits};
use super::phases::UpgradePhase;
use super::reasons::{Obstacle, Wait};
use super::record::{Change, Cluster, Record};
use crate::store::resync::Standing;
use health::{has_no_vote, is_off, is_overdue};
use holders::{Permit, permits};
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::ids::NodeName;
use muster_protocol::quorum::stop::Clearance;

/// Whether this disruption of this node may begin.
pub fn may_begin(
    record: &Record,
    view: &ClusterView<'_>,
    node: &NodeName,
    kind: Disruption,
) -> Result<(), Obstacle> {
    let Traits { effect, purpose, takes_lock, .. } = kind.traits();
    if effect == Effect::StopsCluster {
        // A machine that is to be installed may be away for days.
        return record.changes().find(|it| !it.waits_for_install()).map_or(Ok(()), |it| Err(own_change(it)));
    }
    let is_repair = is_repair(record, view, node, kind);
    let is_rollout = purpose != Purpose::OneNode && !is_repair;
    if record.pauses.hold(kind) && (is_rollout || purpose == Purpose::Rollout) {
        return Err(Obstacle::Paused);
    }
    check_own(record, view, node, kind)?;
    check_standing(view, node, kind)?;
    if purpose == Purpose::RolloutOrRepair && outage::is_in_outage(record, view, node) {
        return Err(Wait::Outage.into());
    }
    let Some(server) = view.server(node.as_str()) else { return Ok(()) };
    let Cluster::Up { identity } = record.cluster else {
        // A command for a machine that is not installed yet would block the joins later.
        let would_wait = kind == Disruption::Reboot && !view.reports.contains_key(node);
        let is_harmless = !takes_lock
            && (record.cluster == Cluster::None && !would_wait
                || has_no_vote(view, server)
                || is_stuck(view, node));
        return if is_harmless {
            Ok(may_stop(record, view, node, kind)?)
        } else {
            Err(Obstacle::NoCluster(node.clone()))
        };
    };
    let holders = other_holders(record, view, node);
    if let Some(lock) = record.change.as_ref().filter(|lock| lock.node != *node) {
        // The holder may be waiting for this repair. One that only restarts its server can start over afterwards.
        // One that is reinstalled already joins afterwards.
        let yields = !takes_lock
            || Disruption::of(&lock.work).traits().effect == Effect::Restarts
            || lock.waits_for_install()
                && view.fresh(&lock.node).is_some_and(|it| it.installation > lock.fence);
        if !(is_repair && yields) {
            return Err(Obstacle::Lock(lock.node.clone(), lock.work.clone()));
        }
    }
    let is_in_the_way =
        |holder: &&Permit| !is_repair && holder.is_stopping && !is_overdue(view, &holder.node);
    if let Some(holder) = holders.iter().find(is_in_the_way) {
        return Err(Obstacle::Permit(holder.node.clone(), holder.reason));
    }
    if is_rollout {
        check_all_healthy(identity, view, server)?;
    }
    let quorum = match effect {
        Effect::Joins => agreed(view, identity, None).map(drop),
        Effect::Leaves if view.declared.len() < 2 => return Err(Obstacle::OnlyServer(node.clone())),
        // Its member can only be removed by a quorum, so there is no exception.
        Effect::Leaves => {
            others(view, identity, server).and_then(|it| check_quorum(record, view, server, kind, it))
        }
        // With the lock, it would keep itself from joining.
        Effect::Restarts if takes_lock && needs_join(view, identity, server) => Err(Wait::NotJoined),
        Effect::Restarts | Effect::StopsCluster => may_stop(record, view, node, kind),
    };
    quorum.map_err(|why| match (why, holders.iter().find(|holder| holder.is_stopping)) {
        (Wait::TooFewVoters(..), Some(holder)) if !is_broken(record, view, &holder.node) => {
            Obstacle::Permit(holder.node.clone(), holder.reason)
        }
        (why, _) => Obstacle::Cluster(why),
    })
}

/// Whether a node that holds a permit may stop at this moment, or lose its etcd member.
pub fn may_stop(
    record: &Record,
    view: &ClusterView<'_>,
    node: &NodeName,
    kind: Disruption,
) -> Result<(), Wait> {
    let Some(server) = view.server(node.as_str()) else { return Ok(()) };
    let Some(identity) = find_cluster(record, view, server) else {
        // If the store lacks its install, its reports about etcd count only once it is approved.
        let is_unknown = record.is_unconfirmed && !view.reports.contains_key(node);
        let is_rollout = kind.traits().purpose != Purpose::OneNode;
        return if is_unknown && is_rollout { Err(Wait::KnowsNoCluster(node.clone())) } else { Ok(()) };
    };
    if find_exception(record, view, server, kind).is_some() {
        return Ok(());
    }
    let others = others(view, identity, server)?;
    // One that is joining may be listed at any moment.
    match others.lists(server) {
        None if !is_joining(record, view, node) => Ok(()),
        None | Some(_) => check_quorum(record, view, server, kind, others),
    }
}

/// The cluster that may need this server's vote.
fn find_cluster(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> Option<ClusterIdentity> {
    if let Cluster::Up { identity } = record.cluster {
        return Some(identity);
    }
    let GateRecord::Member { identity, .. } = view.reports.get(&server.name)?.report.record else {
        return None;
    };
    (record.is_unconfirmed && !is_only_member(view, server)).then_some(identity)
}

/// Whether a worker that is reinstalled as a server could then join.
pub fn may_promote(record: &Record, view: &ClusterView<'_>, worker: &NodeName) -> Result<(), Obstacle> {
    let Cluster::Up { identity } = record.cluster else { return Err(Obstacle::NoCluster(worker.clone())) };
    let voters = agreed(view, identity, None).map(|agreed| agreed.voters.len());
    // A second server waits for the third.
    match record.change.as_ref().filter(|lock| !(lock.waits_for_install() && voters == Ok(1))) {
        Some(lock) => Err(Obstacle::Lock(lock.node.clone(), lock.work.clone())),
        None => Ok(voters.map(drop)?),
    }
}

/// Whether this disruption may be what brings a broken node back.
pub fn is_repair(record: &Record, view: &ClusterView<'_>, node: &NodeName, kind: Disruption) -> bool {
    let Traits { effect, purpose, .. } = kind.traits();
    let can_repair = match purpose {
        Purpose::OneNode => effect != Effect::Joins,
        Purpose::RolloutOrRepair => !health::has_just_failed(view, node),
        Purpose::Rollout => kind == Disruption::Upgrade && record.pauses.unproven.as_ref() == Some(node),
    };
    can_repair && is_broken(record, view, node)
}

/// Upgrades and settings arrive in a manifest, which a node with a standing does not get.
fn check_standing(view: &ClusterView<'_>, node: &NodeName, kind: Disruption) -> Result<(), Wait> {
    match view
        .timers
        .standings
        .get(node)
        .filter(|_| matches!(kind, Disruption::Upgrade | Disruption::Settings))
    {
        Some(Standing::Unheard(_)) => Err(Wait::Unheard(node.clone())),
        Some(Standing::KeepsManifest { .. }) => Err(Wait::KeepsManifest),
        Some(Standing::AwaitsTrial) if kind == Disruption::Upgrade => {
            Err(Wait::Busy(node.clone(), Disruption::Settings))
        }
        Some(Standing::AwaitsTrial) | None => Ok(()),
    }
}

/// Checks what the node itself is going through.
fn check_own(
    record: &Record,
    view: &ClusterView<'_>,
    node: &NodeName,
    kind: Disruption,
) -> Result<(), Obstacle> {
    let Traits { effect, purpose, takes_lock, .. } = kind.traits();
    let is_repair = is_repair(record, view, node, kind);
    if let Some(change) = record.change_of(node) {
        let is_off = view.server(node.as_str()).is_some_and(|server| is_off(record, view, server));
        let may_interrupt = match (effect, Disruption::of(&change.work).traits().effect) {
            // A join is the last step of a reinstall.
            (Effect::Joins, _) => change.waits_for_install(),
            // These take the place of the change.
            (Effect::Leaves, Effect::Restarts) => true,
            (Effect::Leaves, Effect::Joins) => is_off || is_stuck(view, node),
            (_, _) if takes_lock => false,
            (_, _) if purpose != Purpose::OneNode => is_repair,
            // A restart is how an operator ends the trial of an OS update, or a download that hangs.
            (_, Effect::Restarts) => {
                is_repair
                    || change.is_trial()
                    || change.work.upgrade_phase() == Some(UpgradePhase::Fetch) && is_stuck(view, node)
            }
            (_, _) => is_off || is_repair && is_stuck(view, node),
        };
        if !may_interrupt {
            return Err(own_change(change));
        }
    }
    // Its permit ends with its result, so it must not take the place of a stop that is still to come.
    let ends_early = kind == Disruption::Defragmentation && record.stops.contains_key(node);
    if (purpose == Purpose::OneNode || is_repair) && !ends_early {
        return Ok(());
    }
    // A rollout could not tell its own faults from those of the other disruption. It may amend its own trial.
    let is_other = |it: &Permit| it.node == *node && (it.reason != kind || takes_lock);
    permits(record, view)
        .into_iter()
        .find(is_other)
        .map_or(Ok(()), |it| Err(Obstacle::Permit(it.node, it.reason)))
}

/// A join continues after an unlock, and after a reinstall or removal has taken its place.
fn is_joining(record: &Record, view: &ClusterView<'_>, node: &NodeName) -> bool {
    let change = record.change_of(node);
    change.is_some_and(|it| Disruption::of(&it.work) == Disruption::Join)
        || view.reports.get(node).is_some_and(|latest| {
            latest.is_joining()
                && !latest.held
                && !latest.wants_grant
                && (change.is_some() || latest.report.own.is_some())
        })
}

fn own_change(change: &Change) -> Obstacle {
    Obstacle::OwnChange(change.node.clone(), change.work.clone())
}

fn other_holders(record: &Record, view: &ClusterView<'_>, node: &NodeName) -> Vec<Permit> {
    let mut holders = permits(record, view);
    holders.retain(|it| {
        it.node != *node && view.server(it.node.as_str()).is_some() && !record.lost.contains(&it.node)
    });
    holders
}

/// Every member is healthy, and no server waits to join.
fn check_all_healthy(
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    server: &DeclaredServer,
) -> Result<(), Wait> {
    let wants_to_join = |other: &&DeclaredServer| view.fresh(&other.name).is_some_and(|it| it.wants_grant);
    if let Some(other) = view.declared.iter().find(wants_to_join) {
        return Err(Wait::JoinsFirst(other.name.clone()));
    }
    agreed(view, identity, None)?.lists(server).map(drop).ok_or(Wait::NotJoined)
}

pub fn is_only_member(view: &ClusterView<'_>, server: &DeclaredServer) -> bool {
    let own = view.fresh(&server.name).and_then(|latest| latest.report.own.as_ref());
    own.is_some_and(|own| own.members.as_ref().is_ok_and(|members| members.len() == 1))
}

/// Why this server may stop whether or not the others have a quorum.
fn find_exception(
    record: &Record,
    view: &ClusterView<'_>,
    server: &DeclaredServer,
    kind: Disruption,
) -> Option<Clearance> {
    let Traits { effect, purpose, takes_lock, .. } = kind.traits();
    let own = view.fresh(&server.name).and_then(|latest| latest.report.own.as_ref());
    let members = own.and_then(|own| own.members.as_ref().ok()).map(Vec::len);
    let is_single = match view.declared.len() {
        // The operator was told that the API is unavailable meanwhile.
        1 => members.is_none_or(|count| count == 1),
        // A second server was declared during its change, and cannot join before that ends.
        _ if is_only_member(view, server)
            && record.change_of(&server.name).is_some_and(|it| it.work.upgrade_phase().is_some()) =>
        {
            effect == Effect::Restarts
        }
        // The other servers may be unable to join until this one has the right settings.
        _ => members == Some(1) && purpose == Purpose::RolloutOrRepair && record.change.is_none(),
    };
    if kind == Disruption::Teardown {
        Some(Clearance::Teardown)
    } else if effect == Effect::StopsCluster {
        Some(Clearance::ClusterStop)
    } else if is_single {
        Some(Clearance::SingleServer)
    } else {
        // The phases of a change need the other servers, except those of an upgrade or rollback that repairs this one.
        let is_lost = record.lost.contains(&server.name) && !view.is_unheard(&server.name)
            || matches!(kind, Disruption::Upgrade | Disruption::OsRollback) && stays_down(view, server)
            || !takes_lock
                && has_no_vote(view, server)
                && (health::keeps_failing(view, &server.name)
                    && !health::has_just_served(view, &server.name)
                    || record.change_of(&server.name).is_some_and(Change::is_trial))
                && (!is_joining(record, view, &server.name) || is_stuck(view, &server.name));
        is_lost.then_some(Clearance::LostAnyway)
    }
}

/// More than half of etcd's voters must be healthy, and stay so, without this server.
fn check_quorum(
    record: &Record,
    view: &ClusterView<'_>,
    server: &DeclaredServer,
    kind: Disruption,
    others: Others,
) -> Result<(), Wait> {
    let voters = others.members.iter().filter(|member| !member.learner).count();
    let has_vote = others.lists(server).is_some_and(|member| !member.learner);
    // A server that is joining may get its vote before it restarts.
    let gets_vote = !has_vote
        && is_joining(record, view, &server.name)
        && !is_stuck(view, &server.name)
        && !is_off(record, view, server);
    let voters = voters + usize::from(gets_vote);
    // Where no API server works, only etcd is left to protect.
    let counts_etcd =
        !kind.traits().takes_lock && is_broken(record, view, &server.name) && !health::serves(view, server);
    let mut staying = if counts_etcd { others.voting } else { others.well };
    // A server that is gone already takes nothing from those that are about to stop.
    if !is_off(record, view, server) && !has_no_vote(view, server) {
        let holders = other_holders(record, view, &server.name);
        staying.retain(|other| !holders.iter().any(|holder| holder.is_stopping && holder.node == other.name));
    }
    match (staying.len(), voters / 2 + 1) {
        (healthy, needed) if healthy >= needed => Ok(()),
        (1, _) if voters == 2 && has_vote => Err(Wait::LastTwoVoters(server.name.clone())),
        (_, needed) => {
            Err(Wait::TooFewVoters(staying.into_iter().map(|it| it.name).collect(), voters, needed))
        }
    }
}
