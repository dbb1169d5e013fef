//! Gives settings that can stop a node to one node at a time.
//!
//! `muster apply` makes each node hold its current settings, and its manifest keeps them. When it is a node's turn, it
//! holds the new ones instead, and has the only trial. A trial that fails stays until `cluster.toml` changes, so no other
//! node gets those settings.

/// Decides which node is next, and when its trial is over.
mod turn;

use super::known::machine_row;
use super::manifest::manifest;
use super::settings::{HELD_PREFIX, current_settings, declared_settings, held_key};
use crate::cluster::record::{Cluster, Record};
use crate::cluster::versions::may_follow;
use crate::config::checked::{Config, MachineConfig};
use crate::context::{Context, Now};
use crate::store::rows::{COMMANDS, HELD_SETTINGS, SETTINGS_TRIAL, SettingsTrialRow};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::staged::{SettingsGroup, StagedSettings, is_working};
use muster_protocol::status::Status;
use std::collections::BTreeMap;
use turn::{RolloutNode, RolloutWait, check_safety, check_turn, follow_trial};

/// How long a report counts. Workers report every five seconds.
pub const REPORT_LIFETIME_MS: u64 = 8_000;

pub const TRIAL_KEY: &str = "settings-trial";

/// Call this before `new` replaces the configuration, so that it does not reach all nodes at once.
pub fn hold_current(tx: &mut Tx, old: &Config, new: &Config, record: &Record) -> Result<(), StoreError> {
    // Without a cluster, there is nothing to keep running. Each agent still protects its own node.
    if !matches!(record.cluster, Cluster::Up { .. }) && record.restore.is_none() {
        return Ok(());
    }
    for machine in &new.machines {
        let row = machine_row(tx, &machine.name)?;
        let Some(before) = old.machine(&machine.name).filter(|_| row.installed) else { continue };
        let mut current = current_settings(tx, old, record, before, &row)?;
        let declared = declared_settings(new, machine, &row);
        current.copy_group(SettingsGroup::Address, &declared);
        hold_unless_declared(tx, &machine.name, &current, &declared)?;
    }
    Ok(())
}

/// A node that has the declared settings needs no row.
fn hold_unless_declared(
    tx: &mut Tx,
    name: &NodeName,
    settings: &StagedSettings,
    declared: &StagedSettings,
) -> Result<(), StoreError> {
    match settings == declared {
        true => tx.delete(HELD_SETTINGS, &held_key(name)),
        false => tx.put(HELD_SETTINGS, &held_key(name), settings),
    }
}

/// The node that is trying new settings, and may restart k3s or fail at any moment.
pub fn node_on_trial(view: &impl Read) -> Result<Option<NodeName>, StoreError> {
    Ok(view.get(SETTINGS_TRIAL, TRIAL_KEY)?.filter(|trial| !trial.has_failed).map(|trial| trial.node))
}

pub struct SettingsRollout<'a> {
    pub cx: &'a Context,
    pub record: &'a Record,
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
        let Some((machine, status)) = self.cx.config.machine(name).zip((self.recent_status)(name)) else {
            return Ok(());
        };
        let trial = self.update_trial(tx, name, status)?;
        let Some(held) = tx.get(HELD_SETTINGS, &held_key(name))? else { return Ok(()) };
        let SettingsStep { current, next } = self.next_step(tx, machine)?;
        // An upgrade has brought new options.
        if held != current {
            self.hold(tx, machine, &current)?;
            if let Some(failed) = trial.clone().filter(|trial| trial.node == *name && trial.has_failed) {
                return self.repeat_trial(tx, failed);
            }
        }
        // After a restart of the provisioner, a worker that should go first may not have reported yet.
        let is_too_early = self.now.mono_ms < 2 * REPORT_LIFETIME_MS;
        if current == next || is_too_early || trial.as_ref().is_some_and(|trial| trial.node != *name) {
            return Ok(());
        }
        let nodes = self.installed_nodes(tx)?;
        let check = if trial.is_some() { check_safety } else { check_turn };
        if !nodes.iter().any(|node| node.name == name && check(node, &nodes).is_ok()) {
            return Ok(());
        }
        self.hold(tx, machine, &next)?;
        let Ok(manifest) = manifest(self.cx, tx, self.now, self.record, name, Number::default())? else {
            return self.hold(tx, machine, &current);
        };
        let was_working =
            is_working(&status.evidence) || trial.as_ref().is_some_and(|trial| trial.was_working);
        let trial = SettingsTrialRow {
            node: name.clone(),
            manifest: manifest.number,
            previous: trial.map_or(current, |trial| trial.previous),
            was_working,
            steady_since: None,
            has_failed: false,
        };
        tx.put(SETTINGS_TRIAL, TRIAL_KEY, &trial)?;
        events::note(tx, self.now.unix_ms, name.as_str(), "trying new settings", None)
    }

    /// Awaits a new verdict, because the options that have failed may be corrected now.
    fn repeat_trial(&self, tx: &mut Tx, trial: SettingsTrialRow) -> Result<(), StoreError> {
        let Ok(manifest) = manifest(self.cx, tx, self.now, self.record, &trial.node, Number::default())?
        else {
            return Ok(());
        };
        tx.put(
            SETTINGS_TRIAL,
            TRIAL_KEY,
            &SettingsTrialRow { manifest: manifest.number, has_failed: false, ..trial },
        )
    }

    /// Whether this node may restart k3s for its trial. Another server may have failed since the trial began.
    pub fn may_restart_k3s(&self, view: &impl Read, name: &NodeName) -> Result<bool, StoreError> {
        if node_on_trial(view)?.as_ref() != Some(name) {
            return Ok(false);
        }
        let nodes = self.installed_nodes(view)?;
        Ok(nodes.iter().any(|node| node.name == name && check_safety(node, &nodes).is_ok()))
    }

    /// A line for `muster status` for each node that has not confirmed the declared settings.
    pub fn describe(&self, view: &impl Read) -> Result<BTreeMap<NodeName, Condition>, StoreError> {
        let mut lines = BTreeMap::new();
        let trial = view.get(SETTINGS_TRIAL, TRIAL_KEY)?;
        if trial.is_none() && view.all(HELD_SETTINGS, HELD_PREFIX)?.is_empty() {
            return Ok(lines);
        }
        let nodes = self.installed_nodes(view)?;
        for node in &nodes {
            let wait = match &trial {
                Some(trial) if trial.node == *node.name => {
                    lines.insert(node.name.clone(), self.describe_trial(view, trial, node)?);
                    continue;
                }
                _ if view.get(HELD_SETTINGS, &held_key(node.name))?.is_none() => continue,
                Some(trial) => format!("they work on {}", trial.node),
                None => check_turn(node, &nodes)
                    .err()
                    .as_ref()
                    .map_or_else(|| "its turn".into(), RolloutWait::to_string),
            };
            lines.insert(
                node.name.clone(),
                ConditionCode::SettingsPending.because(format!("new settings wait until {wait}")),
            );
        }
        Ok(lines)
    }

    fn describe_trial(
        &self,
        view: &impl Read,
        trial: &SettingsTrialRow,
        node: &RolloutNode<'_>,
    ) -> Result<Condition, StoreError> {
        let mut changes = Vec::new();
        if let Some(machine) = self.cx.config.machine(node.name) {
            let tried = self.next_step(view, machine)?.current;
            for group in [SettingsGroup::Host, SettingsGroup::K3s] {
                changes.extend(tried.changes(&trial.previous, group, node.role));
            }
        }
        let what = match changes.is_empty() {
            true => "its settings".into(),
            false => format!("a change of {}", changes.join(", ")),
        };
        Ok(match (trial.has_failed, node.status) {
            (true, _) => ConditionCode::SettingsFailed.because(format!(
                "the rollout of {what} has stopped here (hint: fix cluster.toml, then run muster apply)"
            )),
            (false, Some(_)) => ConditionCode::SettingsPending.because(format!("trying {what}")),
            (false, None) => ConditionCode::SettingsFailed.because(format!(
                "it fell silent while trying {what} (hint: if it does not return in a few minutes, power-cycle it)"
            )),
        })
    }

    /// Applies the report of `name` to the trial. Returns the trial unless it is over.
    fn update_trial(
        &self,
        tx: &mut Tx,
        name: &NodeName,
        status: &Status,
    ) -> Result<Option<SettingsTrialRow>, StoreError> {
        let Some(saved) = tx.get(SETTINGS_TRIAL, TRIAL_KEY)? else { return Ok(None) };
        let mut trial = saved.clone();
        let has_passed = trial.node == *name && follow_trial(&mut trial, status);
        if has_passed || trial.has_failed != saved.has_failed {
            let what = if has_passed { "its new settings work" } else { "its new settings have failed" };
            events::note(tx, self.now.unix_ms, name.as_str(), what, None)?;
        }
        if has_passed || self.abandon_if_undone(tx, &trial)? {
            tx.delete(SETTINGS_TRIAL, TRIAL_KEY)?;
            return Ok(None);
        }
        if trial != saved {
            tx.put(SETTINGS_TRIAL, TRIAL_KEY, &trial)?;
        }
        Ok(Some(trial))
    }

    /// A node that stays silent holds up nothing once the operator has undone the edit, or has removed the node.
    fn abandon_if_undone(&self, tx: &mut Tx, trial: &SettingsTrialRow) -> Result<bool, StoreError> {
        let Some(machine) = self.cx.config.machine(&trial.node) else { return Ok(true) };
        if machine_row(tx, &trial.node)?.admitted.is_none() {
            return Ok(true);
        }
        if (self.recent_status)(&trial.node).is_some() {
            return Ok(false);
        }
        let next = self.next_step(tx, machine)?.next;
        let is_undone = [SettingsGroup::Host, SettingsGroup::K3s]
            .into_iter()
            .all(|group| next.changes(&trial.previous, group, machine.role).is_empty());
        if is_undone {
            self.hold(tx, machine, &next)?;
        }
        Ok(is_undone)
    }

    fn hold(
        &self,
        tx: &mut Tx,
        machine: &MachineConfig,
        settings: &StagedSettings,
    ) -> Result<(), StoreError> {
        let declared = declared_settings(&self.cx.config, machine, &machine_row(tx, &machine.name)?);
        hold_unless_declared(tx, &machine.name, settings, &declared)
    }

    fn next_step(&self, view: &impl Read, machine: &MachineConfig) -> Result<SettingsStep, StoreError> {
        let config = &self.cx.config;
        let row = machine_row(view, &machine.name)?;
        let current = current_settings(view, config, self.record, machine, &row)?;
        let mut next = declared_settings(config, machine, &row);
        // New options may need the new version, so they arrive with the upgrade. Only a repair cannot wait for that.
        let version = &config.k3s.version;
        let awaits_upgrade =
            row.versions.is_some_and(|has| has.k3s != *version && may_follow(&has.k3s, version).is_ok());
        if awaits_upgrade
            && (self.recent_status)(&machine.name).is_none_or(|status| is_working(&status.evidence))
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
        let mut stops = view.all(COMMANDS, "")?;
        stops.retain(|(_, row)| {
            matches!(row.action, Action::Reboot { .. } | Action::ShutDown | Action::EndVolumeUsers { .. })
        });
        let mut nodes = Vec::new();
        for machine in &self.cx.config.machines {
            let name = &machine.name;
            let change = self.record.change_of(name);
            if !machine_row(view, name)?.installed && change.is_none() {
                continue;
            }
            let SettingsStep { current, next } = self.next_step(view, machine)?;
            nodes.push(RolloutNode {
                name,
                role: machine.role,
                status: (self.recent_status)(name),
                is_behind: current != next,
                // A machine that is to be installed may be away for days.
                is_changing: change.is_some_and(|change| !change.waits_for_install())
                    || stops.iter().any(|(_, row)| row.node == *name),
            });
        }
        Ok(nodes)
    }
}
