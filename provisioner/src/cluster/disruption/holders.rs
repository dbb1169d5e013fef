//! Who holds a permit, and what ends it. Only a node's reports end a stop that it was told to make.

use super::health::works;
use crate::cluster::evidence::FRESH_MS;
use crate::cluster::evidence::{ClusterView, LastReport};
use crate::cluster::permit::{Disruption, OrderedStop, PermitTimers};
use crate::cluster::record::Record;
use crate::store::rows::Commands;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::ids::NodeName;
use muster_protocol::manifest::Versions;
use muster_protocol::sync::RESTART_PERMIT_MS;

/// How long a node may keep reporting after it has accepted a command. Pods and systemd can take minutes to stop.
pub const SLOW_STOP_S: u64 = 300;
/// How long the operator's plug may take to switch.
const POWER_CUT_S: u64 = 60;
/// After this time, a node's reports show what it did with the last reply.
const REPORT_DELAY_S: u64 = 15;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit {
    pub node: NodeName,
    pub reason: Disruption,
    /// The node may go down at any moment. Otherwise, it asks first.
    pub is_stopping: bool,
}

/// The permits of all nodes. A node can have several.
pub fn permits(record: &Record, view: &ClusterView<'_>) -> Vec<Permit> {
    let mut all = Vec::new();
    let mut add =
        |node: &NodeName, reason, is_stopping| all.push(Permit { node: node.clone(), reason, is_stopping });
    for change in record.changes() {
        add(&change.node, Disruption::of(&change.work), false);
    }
    for (node, stop) in &record.stops {
        add(node, stop.reason, true);
    }
    for (node, trial) in &view.timers.trials {
        // The time of a worker's last report is not at hand, and no quorum depends on it.
        let is_server = view.server(node.as_str()).is_some();
        let heard_ms = if is_server { view.reports.get(node).map_or(0, |it| it.at_ms) } else { view.now_ms };
        let is_stopping =
            trial.idle_since.is_none_or(|since| heard_ms < since + RESTART_PERMIT_MS + REPORT_DELAY_S * 1000);
        if is_stopping || !trial.has_failed {
            add(node, Disruption::Settings, is_stopping);
        }
    }
    // It may roll back by itself, also after a cancel.
    for (node, _) in view.reports.iter().filter(|(_, it)| it.systems.as_ref().is_some_and(|has| has.on_trial))
    {
        add(node, Disruption::OsUpdate, true);
    }
    all
}

pub fn is_working(view: &ClusterView<'_>, server: &NodeName) -> bool {
    view.fresh(server).is_some_and(|latest| works(server, latest))
}

pub fn note_server_report(timers: &mut PermitTimers, server: &NodeName, latest: &LastReport) {
    if works(server, latest) {
        timers.worked_at.insert(server.clone(), latest.at_ms);
    }
    if latest.is_serving_voter() {
        timers.served_at.insert(server.clone(), latest.at_ms);
    }
}

/// The operator's own command cuts the power.
pub fn note_power_cut(record: &mut Record, timers: &mut PermitTimers, node: &NodeName) {
    let reason = Disruption::PowerCut;
    let stop = record.stops.entry(node.clone()).or_insert(OrderedStop {
        reason,
        boot: None,
        command: None,
        within_s: 0,
    });
    (stop.reason, stop.boot) = (reason, None);
    stop.within_s = stop.within_s.max(POWER_CUT_S);
    timers.ordered_at.remove(node);
}

/// A server restarts k3s by itself, in its next round.
pub fn note_own_restart(record: &mut Record, timers: &mut PermitTimers, node: &NodeName) {
    let stop =
        OrderedStop { reason: Disruption::Reboot, boot: None, command: None, within_s: REPORT_DELAY_S };
    record.stops.entry(node.clone()).or_insert(stop);
    timers.ordered_at.remove(node);
}

/// Notes a result, also of a command that was withdrawn. Returns the versions that the node has switched to.
pub fn note_result(
    record: &mut Record,
    timers: &mut PermitTimers,
    node: &NodeName,
    result: &CommandResult,
) -> Option<Versions> {
    let stop = record.stops.get_mut(node)?;
    let (_, action) = stop.command.take_if(|(fence, _)| *fence == result.fence)?;
    if !(stops_later(&action) && result.outcome.is_ok()) {
        stop.within_s = shortest_wait_s(stop);
    }
    timers.ordered_at.remove(node);
    match action {
        Action::SwitchVersions { to } if result.outcome.is_ok() => Some(to),
        _ => None,
    }
}

/// Whether the node answers this command before it stops.
fn stops_later(action: &Action) -> bool {
    matches!(action, Action::Reboot { .. } | Action::SwitchSystem { .. } | Action::ShutDown)
}

/// Saves a stop for each pending command that stops a node, and ends the stops that are over.
pub fn follow_stops<'a>(
    record: &mut Record,
    timers: &mut PermitTimers,
    pending: &Commands,
    now_ms: u64,
    last_report: impl Fn(&NodeName) -> Option<&'a LastReport>,
) {
    for (fence, row) in pending {
        let work = record.change_of(&row.node).map(|change| &change.work);
        let Some(reason) = Disruption::of_command(&row.action, work) else { continue };
        let before = record.stops.get(&row.node);
        // Until the node accepts the command, another boot is not that command's doing.
        let waiting = last_report(&row.node).filter(|latest| latest.seen_fence < *fence);
        let boot = waiting.map(|latest| latest.boot).or(before.and_then(|stop| stop.boot));
        let reason =
            before.map(|stop| stop.reason).filter(|it| *it == Disruption::PowerCut).unwrap_or(reason);
        // What becomes of a second command must not shorten a stop that the node has accepted.
        let seen_fence = last_report(&row.node).map(|latest| latest.seen_fence);
        let accepted = before.filter(|stop| {
            let is_accepted = stop.command.as_ref().is_none_or(|(first, _)| Some(*first) <= seen_fence);
            is_accepted && stop.boot == boot && stop.within_s == SLOW_STOP_S && stops_later(&row.action)
        });
        let command = accepted.map_or(Some((*fence, row.action.clone())), |stop| stop.command.clone());
        record.stops.insert(row.node.clone(), OrderedStop { reason, boot, command, within_s: SLOW_STOP_S });
        timers.ordered_at.insert(row.node.clone(), now_ms);
    }
    record.stops.retain(|node, stop| {
        let ordered_at = *timers.ordered_at.entry(node.clone()).or_insert(now_ms);
        let fence = stop.command.as_ref().map(|(fence, _)| *fence);
        let is_pending = fence.is_some_and(|fence| pending.contains_key(&fence));
        let Some(latest) = last_report(node).filter(|_| !is_pending) else { return true };
        // It may have booted since that report, and before the order.
        if stop.boot.is_none() && latest.at_ms + FRESH_MS < ordered_at {
            return true;
        }
        let was_not_accepted = fence.is_some_and(|fence| latest.seen_fence < fence);
        let within_s = if was_not_accepted { shortest_wait_s(stop) } else { stop.within_s };
        *stop.boot.get_or_insert(latest.boot) == latest.boot && latest.at_ms < ordered_at + within_s * 1000
    });
    timers.ordered_at.retain(|node, _| record.stops.contains_key(node));
}

/// What is left to wait for once no command can stop the node any more.
fn shortest_wait_s(stop: &OrderedStop) -> u64 {
    if stop.reason == Disruption::PowerCut { POWER_CUT_S } else { REPORT_DELAY_S }
}
