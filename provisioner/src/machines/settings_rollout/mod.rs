//! Gives settings that can stop a node to one node at a time.
//!
//! `muster apply` makes each node hold its current settings. When it is a node's turn, and the controller permits it, the
//! node holds the new ones instead, and has a trial. Only a broken server gets a trial beside another one.

/// What `muster status` says about the rollout.
mod describe;
/// Retries failed settings.
mod retry;
/// Decides which node is next, and when its trial is over.
mod turn;

pub use describe::FAILURE_HINT;

use super::held_settings::{current_settings, forget_withdrawn_failures, hold};
use super::known::machine_row;
use super::manifest::manifest;
use super::settings::{declared_settings, held_key, kept_settings};
use super::settings_trials::{
    delete_trial, edit_failures, forget_disproved_failures, list_failures, list_trials, pass_on_retry,
    save_trial, tried_in,
};
use crate::cluster::controller::Controller;
use crate::cluster::permit::Disruption;
use crate::cluster::versions::may_follow;
use crate::config::checked::MachineConfig;
use crate::context::{Context, Now};
use crate::store::resync::{Standing, set_standing};
use crate::store::rows::{HELD_SETTINGS, SettingsTrialRow};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::staged::{SettingsGroup, StagedSettings, is_working};
use muster_protocol::status::Status;
use turn::{RolloutNode, check_turn, follow_trial, list_faults};

/// How long a report counts. Workers report every five seconds.
pub const REPORT_LIFETIME_MS: u64 = 8_000;

pub struct SettingsRollout<'a> {
    pub cx: &'a Context,
    pub cluster: &'a Controller,
    pub now: Now,
    /// A node's report, if it is younger than [`REPORT_LIFETIME_MS`].
    pub recent_status: &'a dyn Fn(&NodeName) -> Option<&'a Status>,
}

/// The settings that a node has, and those that it can get next.
struct SettingsStep {
    current: StagedSettings,
    next: StagedSettings,
}

impl<'a> SettingsRollout<'a> {
    /// Call this with each report. A trial begins only here, so that the reply brings the settings while it is safe.
    pub fn advance(&self, tx: &mut Tx, name: &NodeName) -> Result<(), StoreError> {
        let config = &self.cx.config;
        let Some((machine, status)) = config.machine(name).zip((self.recent_status)(name)) else {
            return Ok(());
        };

        for trial in list_trials(tx)? {
            let report = (trial.node == *name).then_some(status);
            self.update_trial(tx, &trial, report)?;
        }

        self.note_reverted(tx, machine, status)?;
        let trial = list_trials(tx)?.into_iter().find(|trial| trial.node == *name);
        // The reply with these settings was lost. Some act as soon as they arrive, and some may have failed since.
        if let Some(trial) = trial.as_ref().filter(|trial| status.manifest < Some(trial.manifest)) {
            let sent = kept_settings(tx, config, machine, &machine_row(tx, name)?)?;
            let mut harmless = sent.clone();
            for failure in list_failures(tx)?.iter().filter(|it| it.node != *name) {
                failure.change().withhold(&mut harmless, Some(&trial.previous));
            }
            let is_needed =
                self.cluster.may_stop(&self.cx.moment(tx, self.now)?, name, Disruption::Settings).is_err();
            if is_needed {
                harmless.copy_group(SettingsGroup::Host, &trial.previous);
            }
            if is_needed || harmless != sent {
                hold(tx, config, machine, harmless)?;
                return self.await_new_verdict(tx, trial.clone());
            }
        }
        if trial.is_none() {
            self.drop_reverted_for_upgrade(tx, machine, status)?;
        }
        let needs_trial = self.needs_trial(tx, name)?;
        if tx.get(HELD_SETTINGS, &held_key(name))?.is_none() && !needs_trial && trial.is_none() {
            return Ok(());
        }

        let SettingsStep { current, next } = self.next_step(tx, machine)?;
        let kept = kept_settings(tx, config, machine, &machine_row(tx, name)?)?;
        if let Some(trial) = &trial {
            // An upgrade brings options that may correct those that have failed.
            if trial.has_failed && current != kept {
                // If it ends before its switch, the node must not get the failed ones again.
                let mut running = kept.clone();
                if kept
                    .changes(&trial.previous, SettingsGroup::K3s, machine.role)
                    .iter()
                    .any(|it| retry::list_reverted(status).contains(it))
                {
                    running.copy_group(SettingsGroup::K3s, &trial.previous);
                }
                hold(tx, config, machine, StagedSettings { image_pulls: current.image_pulls, ..running })?;
                return self.await_new_verdict(tx, trial.clone());
            }
            // An agent tries failed values again only if it has seen the earlier ones in between.
            if status.manifest < Some(trial.manifest) && current == trial.previous {
                return Ok(());
            }
        }
        if current == next && !needs_trial || self.is_starting() {
            // An edit before there was a cluster may have made its row needless.
            return hold(tx, config, machine, kept);
        }
        let nodes = self.installed_nodes(tx)?;
        let Some(node) = nodes.iter().find(|node| node.name == name && check_turn(node, &nodes).is_ok())
        else {
            return Ok(());
        };
        hold(tx, config, machine, next)?;
        pass_on_retry(tx, name)?;
        let Some(manifest) = self.make_manifest(tx, name)? else { return hold(tx, config, machine, kept) };
        machine_row(tx, name)?.key().map_or(Ok(()), |key| set_standing(tx, key, None))?;
        // One failed probe does not excuse a node from working afterwards.
        let works = is_working(&status.evidence) || !node.is_broken;
        let was_working = works || trial.as_ref().is_some_and(|trial| trial.was_working);
        let earlier_faults = match &trial {
            Some(open) if !open.has_failed => open.earlier_faults.clone(),
            Some(_) | None => works.then(|| list_faults(status)),
        };
        let previous = trial.map_or(current, |trial| trial.previous);
        let node = name.clone();
        save_trial(
            tx,
            &SettingsTrialRow {
                node,
                manifest,
                previous,
                was_working,
                steady_since: None,
                has_failed: false,
                earlier_faults,
            },
        )?;
        events::note(tx, self.now.unix_ms, name.as_str(), "trying new settings", None)
    }

    /// After a restart of the provisioner, a node may only seem to be silent.
    fn is_starting(&self) -> bool {
        self.now.mono_ms < 2 * REPORT_LIFETIME_MS
    }

    /// Whether it needs one even if its settings seem to stay the same.
    fn needs_trial(&self, view: &impl Read, name: &NodeName) -> Result<bool, StoreError> {
        Ok(self.cluster.standing(name) == Some(Standing::AwaitsTrial) || self.is_retry_due(view, name)?)
    }

    /// `None` if this node gets no manifest now. None is made then, because the last one counts as what the node runs.
    fn number_manifest(&self, tx: &mut Tx, name: &NodeName) -> Result<Option<Number>, StoreError> {
        if self.cluster.standing(name).is_some() { Ok(None) } else { self.make_manifest(tx, name) }
    }

    /// `None` if no manifest can be made for this node.
    fn make_manifest(&self, tx: &mut Tx, name: &NodeName) -> Result<Option<Number>, StoreError> {
        let made = manifest(self.cx, tx, self.now, self.cluster.record(), name, Number::default())?;
        Ok(made.ok().map(|manifest| manifest.number))
    }

    fn await_new_verdict(&self, tx: &mut Tx, trial: SettingsTrialRow) -> Result<(), StoreError> {
        match self.number_manifest(tx, &trial.node)?.filter(|manifest| *manifest != trial.manifest) {
            Some(manifest) => save_trial(tx, &SettingsTrialRow { manifest, has_failed: false, ..trial }),
            None => Ok(()),
        }
    }

    /// Ends or fails a trial. `report` has just come from its node.
    fn update_trial(
        &self,
        tx: &mut Tx,
        saved: &SettingsTrialRow,
        report: Option<&Status>,
    ) -> Result<(), StoreError> {
        let (config, name) = (&self.cx.config, &saved.node);
        let is_admitted = machine_row(tx, name)?.admitted.is_some();
        let Some(machine) = config.machine(name).filter(|_| is_admitted) else {
            return delete_trial(tx, name);
        };
        let mut trial = saved.clone();
        let has_passed = report.is_some_and(|status| follow_trial(&mut trial, status));
        let is_silent = (self.recent_status)(name).is_none() && !self.is_starting();
        let change = self.cluster.record().change_of(name);
        // The operator has given up on a node that these settings may have stopped.
        trial.has_failed |= is_silent && change.is_some_and(|change| change.work.leaves().is_some());
        if has_passed || trial.has_failed != saved.has_failed {
            let what = match (has_passed, report.is_some_and(|it| is_working(&it.evidence))) {
                (true, true) => "its new settings work",
                (true, false) => "it keeps its new settings, which have not repaired it",
                (false, _) => "its new settings have failed",
            };
            events::note(tx, self.now.unix_ms, name.as_str(), what, None)?;
        }
        if has_passed || is_silent {
            let SettingsStep { current, next } = self.next_step(tx, machine)?;
            // A node that stays silent holds up nothing once the operator has undone the edit.
            let is_undone = [SettingsGroup::Host, SettingsGroup::K3s]
                .into_iter()
                .all(|group| next.changes(&trial.previous, group, machine.role).is_empty());
            // An agent that runs no trials may have ignored them.
            let has_verdict = report.is_some_and(|it| it.evidence.runs_trials());
            // A node that was broken before passes without working, which proves nothing.
            if has_passed && has_verdict && report.is_some_and(|it| is_working(&it.evidence)) {
                forget_disproved_failures(tx, &current, &trial.previous)?;
            } else if is_undone && !has_passed {
                hold(tx, config, machine, next)?;
            }
            if has_passed || is_undone {
                delete_trial(tx, name)?;
                return forget_withdrawn_failures(tx, config);
            }
        }
        if trial.has_failed
            && let Some(failure) = tried_in(tx, config, &trial)?
        {
            edit_failures(tx, |all| all.extend((!all.contains(&failure)).then_some(failure)))?;
        }
        if trial == *saved { Ok(()) } else { save_trial(tx, &trial) }
    }

    fn next_step(&self, view: &impl Read, machine: &MachineConfig) -> Result<SettingsStep, StoreError> {
        let (config, name) = (&self.cx.config, &machine.name);
        let row = machine_row(view, name)?;
        let current = current_settings(view, config, self.cluster.record(), machine, &row)?;
        let mut next = declared_settings(config, machine, &row);
        for failure in list_failures(view)? {
            failure.change().withhold(&mut next, Some(&current));
        }
        // New options may need the new version, so they arrive with the upgrade. Only a repair cannot wait for that.
        let version = &config.k3s.version;
        let awaits_upgrade =
            row.versions.is_some_and(|has| has.k3s != *version && may_follow(&has.k3s, version).is_ok());
        if awaits_upgrade
            && !self.cluster.has_failed(&self.cx.moment(view, self.now)?, name)
            && list_trials(view)?.iter().all(|trial| trial.node != *name || trial.has_failed)
        {
            next.copy_group(SettingsGroup::K3s, &current);
        }
        // Workers can use a new registration address only after the servers have it in their certificates.
        for server in config.servers().filter(|_| machine.role == Role::Worker) {
            let held = view.get(HELD_SETTINGS, &held_key(&server.name))?;
            if held.is_some_and(|held| held.registration != config.k3s.registration) {
                next.registration = current.registration.clone();
            }
        }
        Ok(SettingsStep { current, next })
    }

    fn installed_nodes(&self, view: &impl Read) -> Result<Vec<RolloutNode<'a>>, StoreError> {
        let (moment, trials) = (self.cx.moment(view, self.now)?, list_trials(view)?);
        let mut nodes = Vec::new();
        for machine in &self.cx.config.machines {
            let name = &machine.name;
            let trial = trials.iter().find(|trial| trial.node == *name).cloned();
            if !machine_row(view, name)?.installed && trial.is_none() {
                continue;
            }
            let SettingsStep { current, next } = self.next_step(view, machine)?;
            let change = self.cluster.record().change_of(name);
            let is_leaving = change.is_some_and(|it| it.work.leaves().is_some() || it.waits_for_install());
            let permit = match &trial {
                Some(trial) if !trial.has_failed && self.cluster.standing(name).is_none() => {
                    self.cluster.may_stop(&moment, name, Disruption::Settings)
                }
                Some(_) | None => {
                    self.cluster.may_begin(&moment, name, Disruption::Settings).map_err(Into::into)
                }
            };
            let status = (self.recent_status)(name);
            // A node whose k3s was stopped for good can try nothing.
            let is_stopped = is_leaving
                && !self.cluster.is_reinstalled(name)
                && !self.cluster.needs_repair_to_leave(&moment, name);
            nodes.push(RolloutNode {
                name,
                role: machine.role,
                status: status.filter(|_| !is_stopped),
                is_behind: current != next || self.needs_trial(view, name)?,
                is_broken: self.cluster.is_broken(&moment, name),
                permit,
                trial,
            });
        }
        Ok(nodes)
    }
}
