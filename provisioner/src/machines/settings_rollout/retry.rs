//! Retries failed settings, and learns of those that have failed outside a rollout: on a new install, or before a restore.

use super::SettingsRollout;
use crate::cluster::reasons::Refusal;
use crate::cluster::record::Cluster;
use crate::config::checked::MachineConfig;
use crate::machines::held_settings::{current_settings, describe_failures, forget_withdrawn_failures, hold};
use crate::machines::known::machine_row;
use crate::machines::manifest::read_last_manifest;
use crate::machines::settings::kept_settings;
use crate::machines::settings_trials::{
    LAST_RETRY_KEY, edit_failures, list_failures, list_trials, retry_key, tried_in,
};
use crate::store::rows::{SETTINGS_RETRIES, SettingsTrialRow, TriedSettings};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::staged::{SettingsGroup, StagedSettings, TrialVerdict, is_working};
use muster_protocol::status::Status;

impl SettingsRollout<'_> {
    /// Forgets that values have failed. Their node returns to its earlier ones, and the rollout then starts over.
    pub fn retry<E: From<StoreError> + From<Refusal>>(&self, tx: &mut Tx) -> Result<(), E> {
        let config = &self.cx.config;
        let has_failed_node = config.machines.iter().any(|it| self.reports_failure(&it.name));
        let failed: Vec<_> = list_trials(tx)?.into_iter().filter(|trial| trial.has_failed).collect();
        if !has_failed_node && failed.is_empty() && list_failures(tx)?.is_empty() {
            return Err(Refusal::NothingToRetry.into());
        }
        // An agent sees the earlier options of its upgrade only with the switch.
        for failure in list_failures(tx)? {
            let record = self.cluster.record();
            if let Some(change) =
                record.change_of(&failure.node).filter(|it| record.upgrade_of(&it.node).is_some())
            {
                return Err(Refusal::Changing(failure.node, change.work.clone()).into());
            }
        }
        for mut trial in failed {
            let status = (self.recent_status)(&trial.node);
            let Some((machine, change)) = config.machine(&trial.node).zip(tried_in(tx, config, &trial)?)
            else {
                continue;
            };
            if machine.role == Role::Server && change.tried.changes_datastore(&trial.previous) {
                // It has recovered with that option, so something else was the cause.
                if status.is_some_and(|it| is_working(&it.evidence)) {
                    continue;
                }
                return Err(Refusal::KeepsDatastoreOption(trial.node).into());
            }
            // The earlier settings may have failed there too, and these would act at once.
            let edits = change.tried.changes(&trial.previous, SettingsGroup::Host, machine.role);
            let proven = trial.previous.without(|label| {
                !edits.contains(label) && status.is_some_and(|it| list_reverted(it).contains(label))
            });
            trial.previous.copy_group(SettingsGroup::Host, &proven);
            hold(tx, config, machine, trial.previous.clone())?;
            self.await_new_verdict(tx, SettingsTrialRow { earlier_faults: None, ..trial })?;
        }
        let number = tx.next_number(self.cx.online.number)?;
        tx.put(SETTINGS_RETRIES, LAST_RETRY_KEY, &number)?;
        // A machine that is off may still hold a value that has left `cluster.toml`.
        let mut lines = describe_failures(tx, config)?.into_iter();
        edit_failures(tx, |all| all.retain(|_| lines.next().flatten().is_none()))?;
        Ok(forget_withdrawn_failures(tx, config)?)
    }

    /// Whether this node still has a failure from before the operator's last retry.
    pub(super) fn is_retry_due(&self, view: &impl Read, name: &NodeName) -> Result<bool, StoreError> {
        Ok(self.reports_failure(name)
            && view.get(SETTINGS_RETRIES, &retry_key(name))? < view.get(SETTINGS_RETRIES, LAST_RETRY_KEY)?)
    }

    fn reports_failure(&self, name: &NodeName) -> bool {
        let seen = (self.recent_status)(name).and_then(|status| status.evidence.settings.as_ref());
        seen.is_some_and(|seen| {
            !seen.reverted.is_empty() || seen.trial.as_ref().is_some_and(|it| *it == TrialVerdict::Failed)
        })
    }

    /// Remembers the values that this node has reverted, unless a trial has already shown that.
    pub(super) fn note_reverted(
        &self,
        tx: &mut Tx,
        machine: &MachineConfig,
        status: &Status,
    ) -> Result<(), StoreError> {
        let (config, name, reverted) = (&self.cx.config, &machine.name, list_reverted(status));
        if reverted.is_empty()
            || self.is_retry_due(tx, name)?
            || status.manifest < self.number_manifest(tx, name)?
        {
            return Ok(());
        }
        let tried = current_settings(tx, config, self.cluster.record(), machine, &machine_row(tx, name)?)?;
        let known: Vec<_> =
            list_failures(tx)?.iter().flat_map(|it| it.change().find_in(&tried, None)).collect();
        let mut previous = tried.without(|label| reverted.contains(label) && !known.contains(label));
        // A kernel setting fails minutes before the trial of the options that came with it ends.
        if list_trials(tx)?.iter().any(|trial| trial.node == *name && !trial.has_failed) {
            previous.copy_group(SettingsGroup::K3s, &tried);
        }

        let failure = TriedSettings { node: name.clone(), role: machine.role, previous, tried };
        if failure.change().find_in(&failure.tried, None).is_empty() {
            return Ok(());
        }
        // Before there is a cluster, all nodes get an edit at once. One that was off has not got it yet.
        let is_up = matches!(self.cluster.record().cluster, Cluster::Up { .. });
        for other in config.machines.iter().filter(|it| it.name != *name) {
            let last = read_last_manifest(self.cx, tx, &other.name)?;
            if last.is_none() && self.cluster.standing(&other.name).is_none() {
                continue;
            }
            let mut kept = kept_settings(tx, config, other, &machine_row(tx, &other.name)?)?;
            let running = last.filter(|_| is_up).map(|it| StagedSettings::of(&it));
            failure.change().withhold(&mut kept, running.as_ref());
            hold(tx, config, other, kept)?;
        }
        edit_failures(tx, |all| all.push(failure))
    }

    /// An upgrade's manifest lacks the options that its node has reverted. They must not return if it ends before its switch.
    pub(super) fn drop_reverted_for_upgrade(
        &self,
        tx: &mut Tx,
        machine: &MachineConfig,
        status: &Status,
    ) -> Result<(), StoreError> {
        if list_reverted(status).is_empty() || self.cluster.record().upgrade_of(&machine.name).is_none() {
            return Ok(());
        }
        let mut kept = kept_settings(tx, &self.cx.config, machine, &machine_row(tx, &machine.name)?)?;
        let mut running = kept.clone();
        for own in list_failures(tx)?.iter().filter(|it| it.node == machine.name) {
            if !own.tried.changes_datastore(&own.previous) {
                own.change().withhold(&mut running, Some(&own.previous));
            }
        }
        kept.copy_group(SettingsGroup::K3s, &running);
        hold(tx, &self.cx.config, machine, kept)
    }
}

pub(super) fn list_reverted(status: &Status) -> &[String] {
    status.evidence.settings.as_ref().map_or(&[], |seen| &seen.reverted)
}
