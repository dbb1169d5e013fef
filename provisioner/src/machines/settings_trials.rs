//! Saves the trials of new settings, and remembers the values that have failed, whatever becomes of their node.

use super::known::machine_row;
use super::settings::kept_settings;
use crate::config::checked::Config;
use crate::store::rows::SETTINGS_RETRIES;
use crate::store::rows::{
    FAILED_SETTINGS, FAILED_SETTINGS_KEY, SETTINGS_TRIAL, SettingsTrialRow, TRIAL_KEY, TriedSettings,
};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::ids::NodeName;
use muster_protocol::staged::{SettingsGroup, StagedSettings};

pub(super) const LAST_RETRY_KEY: &str = "settings-retry";
const PAST_FAILURES_KEY: &str = "failed-settings/past";
const MAX_PAST_FAILURES: usize = 8;

pub fn list_trials(view: &impl Read) -> Result<Vec<SettingsTrialRow>, StoreError> {
    Ok(view.all(SETTINGS_TRIAL, TRIAL_KEY)?.into_iter().map(|(_, trial)| trial).collect())
}

pub(super) fn save_trial(tx: &mut Tx, trial: &SettingsTrialRow) -> Result<(), StoreError> {
    delete_trial(tx, &trial.node)?;
    match tx.get(SETTINGS_TRIAL, TRIAL_KEY)? {
        None => tx.put(SETTINGS_TRIAL, TRIAL_KEY, trial),
        Some(_) => tx.put(SETTINGS_TRIAL, &format!("{TRIAL_KEY}/{}", trial.node), trial),
    }
}

pub(super) fn delete_trial(tx: &mut Tx, node: &NodeName) -> Result<(), StoreError> {
    let rows = tx.all(SETTINGS_TRIAL, TRIAL_KEY)?;
    rows.iter()
        .filter(|(_, trial)| trial.node == *node)
        .try_for_each(|(key, _)| tx.delete(SETTINGS_TRIAL, key))
}

pub(super) fn rename_in_trials(tx: &mut Tx, old: &NodeName, new: &NodeName) -> Result<(), StoreError> {
    if let Some(trial) = list_trials(tx)?.into_iter().find(|trial| trial.node == *old) {
        delete_trial(tx, old)?;
        save_trial(tx, &SettingsTrialRow { node: new.clone(), ..trial })?;
    }
    edit_failures(tx, |all| all.iter_mut().filter(|it| it.node == *old).for_each(|it| it.node = new.clone()))
}

pub(super) fn list_failures(view: &impl Read) -> Result<Vec<TriedSettings>, StoreError> {
    Ok(view.get(FAILED_SETTINGS, FAILED_SETTINGS_KEY)?.unwrap_or_default())
}

/// The same, and the last ones that no longer hold up a rollout.
pub(super) fn list_all_failures(view: &impl Read) -> Result<Vec<TriedSettings>, StoreError> {
    Ok([list_failures(view)?, view.get(FAILED_SETTINGS, PAST_FAILURES_KEY)?.unwrap_or_default()].concat())
}

/// Writes only if the list changes.
pub(super) fn edit_failures(
    tx: &mut Tx,
    edit: impl FnOnce(&mut Vec<TriedSettings>),
) -> Result<(), StoreError> {
    let saved = list_failures(tx)?;
    let mut failures = saved.clone();
    edit(&mut failures);
    for over in saved.iter().filter(|it| !failures.contains(it)) {
        let mut past = tx.get(FAILED_SETTINGS, PAST_FAILURES_KEY)?.unwrap_or_default();
        past.retain(|it| it != over);
        past.insert(0, over.clone());
        past.truncate(MAX_PAST_FAILURES);
        tx.put(FAILED_SETTINGS, PAST_FAILURES_KEY, &past)?;
    }
    match failures {
        _ if failures == saved => Ok(()),
        _ if failures.is_empty() => tx.delete(FAILED_SETTINGS, FAILED_SETTINGS_KEY),
        _ => tx.put(FAILED_SETTINGS, FAILED_SETTINGS_KEY, &failures),
    }
}

/// Values that failed together with a wrong one have now worked without it. That clears only their own group.
pub(super) fn forget_disproved_failures(
    tx: &mut Tx,
    working: &StagedSettings,
    before: &StagedSettings,
) -> Result<(), StoreError> {
    edit_failures(tx, |all| {
        all.retain_mut(|failure| {
            let worked = failure.change().find_in(working, Some(before));
            for group in SettingsGroup::ALL {
                if failure
                    .tried
                    .changes(&failure.previous, group, failure.role)
                    .iter()
                    .any(|it| worked.contains(it))
                {
                    failure.previous.copy_group(group, &failure.tried);
                }
            }
            failure.previous != failure.tried
        })
    })
}

/// What this trial is about. `None` if its node is no longer declared.
pub(super) fn tried_in(
    view: &impl Read,
    config: &Config,
    trial: &SettingsTrialRow,
) -> Result<Option<TriedSettings>, StoreError> {
    let Some(machine) = config.machine(&trial.node) else { return Ok(None) };
    let tried = kept_settings(view, config, machine, &machine_row(view, &trial.node)?)?;
    Ok(Some(TriedSettings {
        node: trial.node.clone(),
        role: machine.role,
        previous: trial.previous.clone(),
        tried,
    }))
}

/// The values that have failed or are on trial. No node gets them in a way that it could not revert.
pub(super) fn list_unproven(view: &impl Read, config: &Config) -> Result<Vec<TriedSettings>, StoreError> {
    let mut unproven = list_failures(view)?;
    for trial in list_trials(view)? {
        let Some(mut change) = tried_in(view, config, &trial)? else { continue };
        // What a repair removes may be what has broken its node, so no other node gets that instead.
        let (previous, tried) = (&mut change.previous.shared_options, &change.tried.shared_options);
        for (key, values) in
            previous.iter_mut().filter(|(key, _)| !trial.was_working && key.ends_with("-arg"))
        {
            values.retain(|value| tried.iter().any(|(same, kept)| same == key && kept.contains(value)));
        }
        previous.retain(|(_, values)| trial.was_working || !values.is_empty());
        unproven.push(change);
    }
    Ok(unproven)
}

pub(super) fn retry_key(node: &NodeName) -> String {
    format!("settings-retry/{node}")
}

/// Puts the operator's last retry into this node's manifest. Call this only when the node may try settings.
pub(super) fn pass_on_retry(tx: &mut Tx, node: &NodeName) -> Result<(), StoreError> {
    tx.get(SETTINGS_RETRIES, LAST_RETRY_KEY)?
        .map_or(Ok(()), |last| tx.put(SETTINGS_RETRIES, &retry_key(node), &last))
}
