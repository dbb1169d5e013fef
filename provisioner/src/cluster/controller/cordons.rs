//! Remembers which Nodes Muster has cordoned, so that it uncordons all of these and no others.

use super::{Controller, Moment};
use crate::cluster::change::answers;
use crate::cluster::evidence::{ClusterView, FRESH_MS};
use crate::cluster::maintenance::subject;
use crate::cluster::phases::{LeavePhase, UpgradePhase};
use crate::cluster::reachable;
use crate::cluster::record::{Change, Cordon, Record};
use muster_protocol::grant::Action;
use muster_protocol::ids::NodeName;
use std::collections::BTreeMap;

/// A first drain waits for a report that is this new, because the operator may have cordoned the Node a moment ago.
const JUST_NOW_MS: u64 = 500;
/// Older reports say nothing about a cordon.
const KNOWN_MS: u64 = 15_000;

impl Controller {
    /// `None` if no server says it.
    pub fn is_cordoned(&self, now_ms: u64, node: &NodeName) -> Option<bool> {
        let seen = self.recent_reports(now_ms, KNOWN_MS).filter_map(|latest| {
            Some((latest.at_ms, latest.report.nodes.iter().find(|seen| seen.name == *node)?.cordoned?))
        });
        seen.max().map(|(_, cordoned)| cordoned)
    }
}

/// Call this before the record changes. An older release has cordoned every Node whose change came as far as the drain.
pub(super) fn open(record: &mut Record, moment: &Moment<'_>) {
    let is_only_server = |node: &NodeName| moment.config.servers().map(|server| &server.name).eq([node]);
    let is_drained = |change: &&Change| match change.work.upgrade_phase() {
        Some(phase) => {
            (UpgradePhase::Drain..=UpgradePhase::Uncordon).contains(&phase) && !is_only_server(&change.node)
        }
        None => change.work.leaves() >= Some(LeavePhase::Drain),
    };
    if record.cordons.is_none() {
        let drained = record.changes().filter(is_drained).map(|change| (change.node.clone(), Cordon::Change));
        record.cordons = Some(drained.collect());
    }
}

/// Call this before the record is saved. An empty list is only needed during a change that drains.
pub(super) fn close(record: &mut Record) {
    let drains = |change: &Change| change.work.upgrade_phase().is_some() || change.work.leaves().is_some();
    if !record.changes().any(drains) {
        record.cordons.take_if(|cordons| cordons.is_empty());
    }
}

fn cordons(record: &mut Record) -> &mut BTreeMap<NodeName, Cordon> {
    record.cordons.get_or_insert_default()
}

/// Notes the cordons of the drains among `commands`, drops the uncordons of cordons that others set, and adds those that
/// are left to do after a change.
pub(super) fn follow(
    record: &mut Record,
    view: &ClusterView<'_>,
    commands: &mut Vec<(NodeName, Action)>,
    recently: &dyn Fn(&str) -> bool,
) {
    let Some((helper, nodes)) = reachable::helper(view, None) else { return };
    let is_pending = |action: &Action| {
        view.pending.values().any(|row| subject(&row.node, &row.action) == subject(helper, action))
    };
    let is_uncordoning = |node: &NodeName| {
        let uncordon = Action::Uncordon { node: node.clone() };
        is_pending(&uncordon) || recently(&subject(helper, &uncordon))
    };
    cordons(record).retain(|node, cordon| {
        let drain = Action::Drain { node: node.clone(), force: false, skips_stuck_pods: false };
        nodes.iter().any(|seen| seen.name == *node) && (*cordon != Cordon::ByHand || is_pending(&drain))
    });
    commands.retain(|(to, action)| match action {
        Action::Drain { node, .. } if is_uncordoning(node) => false,
        Action::Drain { node, .. } => {
            let Some(latest) = view.reports.get(to) else { return false };
            let is_cordoned =
                latest.report.nodes.iter().any(|it| it.name == *node && it.cordoned == Some(true));
            match cordons(record).get_mut(node) {
                Some(cordon) => *cordon = Cordon::Change,
                None if view.now_ms.saturating_sub(latest.at_ms) > JUST_NOW_MS => return false,
                None if is_cordoned => {}
                None => drop(cordons(record).insert(node.clone(), Cordon::FirstDrain)),
            }
            true
        }
        Action::Uncordon { node } if !cordons(record).contains_key(node) => {
            answers::answered(record, to, action, &Ok(String::new()));
            false
        }
        _ => true,
    });
    for (node, cordon) in record.cordons.iter().flatten() {
        if *cordon != Cordon::ByHand && record.change_of(node).is_none() && !is_uncordoning(node) {
            commands.push((helper.clone(), Action::Uncordon { node: node.clone() }));
        }
    }
}

/// Notes a command that has succeeded. `said` is kubectl's output, which older agents send, too.
pub(super) fn note_done(state: &mut Controller, moment: &Moment<'_>, action: &Action, said: &str) {
    let cordons = cordons(&mut state.record);
    match action {
        Action::Drain { node, .. } if said.starts_with(&format!("node/{node} already cordoned")) => {
            cordons.retain(|of, cordon| of != node || *cordon != Cordon::FirstDrain);
        }
        Action::Uncordon { node } => {
            cordons.remove(node);
            // Reports may show the cordon for a moment longer. The next drain must not take it for the operator's.
            state.tried.insert(subject(node, action), moment.now_ms + FRESH_MS);
        }
        _ => {}
    }
}

pub(super) fn drain_by_hand(state: &mut Controller, moment: &Moment<'_>, node: &NodeName) {
    let is_cordoned = state.is_cordoned(moment.now_ms, node) == Some(true);
    let cordons = cordons(&mut state.record);
    if !is_cordoned || cordons.contains_key(node) {
        cordons.insert(node.clone(), Cordon::ByHand);
    }
}

/// The node's drain or change is cancelled. Returns whether Muster has to uncordon it.
pub(super) fn give_back(record: &mut Record, node: &NodeName) -> bool {
    cordons(record).get_mut(node).map(|cordon| *cordon = Cordon::Change).is_some()
}
