//! Keeps the permits up to date, and passes the questions of other parts on to `disruption`.

use super::{Controller, Moment};
use crate::cluster::disruption::holders::{self, Permit};
use crate::cluster::disruption::outage::Outage;
use crate::cluster::disruption::{is_broken, is_stuck, may_begin, may_stop};
use crate::cluster::permit::{Disruption, TrialTimer};
use crate::cluster::phases::LeavePhase;
use crate::cluster::reasons::{Obstacle, Wait};
use crate::store::resync::Standing;
use crate::store::rows::SettingsTrialRow;
use muster_protocol::etcd::GateRecord;
use muster_protocol::ids::NodeName;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Controller {
    pub fn may_begin(&self, moment: &Moment<'_>, node: &NodeName, kind: Disruption) -> Result<(), Obstacle> {
        self.with_view(moment, |view| may_begin(&self.record, view, node, kind))
    }

    pub fn may_stop(&self, moment: &Moment<'_>, node: &NodeName, kind: Disruption) -> Result<(), Wait> {
        self.with_view(moment, |view| may_stop(&self.record, view, node, kind))
    }

    pub fn is_broken(&self, moment: &Moment<'_>, node: &NodeName) -> bool {
        self.with_view(moment, |view| is_broken(&self.record, view, node))
    }

    /// As [`Self::is_broken`], but not for a server that waits for its join, or makes progress in it.
    pub fn has_failed(&self, moment: &Moment<'_>, node: &NodeName) -> bool {
        let is_new = self.servers.get(node).is_some_and(|it| it.report.record == GateRecord::Fresh)
            || self.record.change_of(node).is_some_and(|it| Disruption::of(&it.work) == Disruption::Join);
        self.with_view(moment, |view| {
            is_broken(&self.record, view, node)
                && (!is_new || is_stuck(view, node) && !self.waits_for_install(node))
        })
    }

    /// Whether a broken server is stuck before the removal of its member. The quorum for that may need its own vote.
    pub fn needs_repair_to_leave(&self, moment: &Moment<'_>, node: &NodeName) -> bool {
        let phase = self.record.change_of(node).and_then(|change| change.work.leaves());
        phase.is_some_and(|phase| phase <= LeavePhase::Member)
            && self.servers.get(node).is_some_and(|latest| !latest.held)
            && self.with_view(moment, |view| is_stuck(view, node) && is_broken(&self.record, view, node))
    }

    /// Whether the node reports from an install that its current change has made.
    pub fn is_reinstalled(&self, node: &NodeName) -> bool {
        let latest = self.servers.get(node).or_else(|| self.workers.get(node));
        latest
            .zip(self.record.change_of(node))
            .is_some_and(|(latest, change)| latest.installation > change.fence)
    }

    pub fn permits(&self, moment: &Moment<'_>) -> Vec<Permit> {
        self.with_view(moment, |view| holders::permits(&self.record, view))
    }

    /// Trials of settings have their own rows. Call this whenever those may have changed.
    pub fn set_trials(&mut self, rows: &[SettingsTrialRow]) {
        let timer = |row: &SettingsTrialRow| {
            let kept = self.timers.trials.get(&row.node).filter(|timer| timer.has_failed == row.has_failed);
            (
                row.node.clone(),
                kept.copied().unwrap_or(TrialTimer { has_failed: row.has_failed, idle_since: None }),
            )
        };
        self.timers.trials = rows.iter().map(timer).collect();
    }

    pub fn set_standings(&mut self, standings: BTreeMap<NodeName, Standing>) {
        self.timers.standings = standings;
    }

    /// Why this node gets no manifest, if it gets none.
    pub fn standing(&self, node: &NodeName) -> Option<Standing> {
        self.timers.standings.get(node).copied()
    }

    /// Whether this node may restart k3s for its trial. Another server may have failed since that began.
    pub fn may_restart_k3s(&self, moment: &Moment<'_>, node: &NodeName) -> bool {
        self.timers.trials.get(node).is_some_and(|trial| !trial.has_failed && trial.idle_since.is_none())
            && self.may_stop(moment, node, Disruption::Settings).is_ok()
    }

    /// Call this after every event and request.
    pub(super) fn follow_permits(&mut self, moment: &Moment<'_>) {
        let outage = self.with_view(moment, |view| Outage::observe(&self.record, view));
        outage.remember(&mut self.timers, moment.now_ms);
        let Self { record, timers, commands, servers, workers, .. } = self;
        let last_report = |node: &NodeName| servers.get(node).or_else(|| workers.get(node)).map(Arc::as_ref);
        holders::follow_stops(record, timers, commands, moment.now_ms, last_report);
        record.stops.retain(|node, _| moment.config.machine(node).is_some());
        let phases = record.changes().map(|change| {
            let phase = change.work.phase();
            let kept = timers.phases.get(&change.node).filter(|(last, _)| *last == phase);
            (change.node.clone(), kept.copied().unwrap_or((phase, moment.now_ms)))
        });
        timers.phases = phases.collect();
        // One after the other, so that two waiting trials do not both count on the other's server.
        for (node, mut trial) in self.timers.trials.clone() {
            let is_idle = trial.has_failed || self.may_stop(moment, &node, Disruption::Settings).is_err();
            trial.idle_since = is_idle.then(|| trial.idle_since.unwrap_or(moment.now_ms));
            self.timers.trials.insert(node, trial);
        }
    }
}
