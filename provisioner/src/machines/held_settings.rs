//! Which settings a node holds in place of the declared ones: its earlier ones, until it is its turn.

use super::deleted_settings::{drop_failed_values, list_values, retain_arguments};
use super::known::machine_row;
use super::pinned;
use super::settings::{HELD_PREFIX, declared_settings, held_key, kept_settings};
use super::settings_trials::{
    delete_trial, edit_failures, list_failures, list_trials, list_unproven, pass_on_retry,
};
use crate::cluster::permit::Disruption;
use crate::cluster::phases::UpgradePhase;
use crate::cluster::record::Record;
use crate::cluster::subnet_move::may_move_servers;
use crate::config::checked::{Config, MachineConfig};
use crate::store::rows::TriedSettings;
use crate::store::rows::{HELD_SETTINGS, MachineRow};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::ids::NodeName;
use muster_protocol::manifest::Manifest;
use muster_protocol::staged::{SettingsGroup, StagedSettings};

/// What this machine's manifest says.
pub(super) fn current_settings(
    view: &impl Read,
    config: &Config,
    record: &Record,
    machine: &MachineConfig,
    row: &MachineRow,
) -> Result<StagedSettings, StoreError> {
    let mut settings = kept_settings(view, config, machine, row)?;
    // An upgrade restarts k3s on one node at a time, and the new version may need the new options.
    let upgrade = record.upgrade_of(&machine.name).zip(row.versions.as_ref());
    if upgrade.is_some_and(|(to, has)| to.k3s != has.k3s) {
        let mut declared = declared_settings(config, machine, row);
        let unproven = list_unproven(view, config)?;
        // A node whose own trial has failed runs with its previous values.
        let mut running = settings.clone();
        for own in unproven.iter().filter(|it| it.node == machine.name) {
            own.change().withhold(&mut running, Some(&own.previous));
        }
        // No version needs these, and a node can be ready with wrong ones. So they get their own trial.
        declared.image_pulls.clone_from(&running.image_pulls);
        for unproven in unproven {
            unproven.change().withhold(&mut declared, Some(&running));
        }
        let fixed = view.get(HELD_SETTINGS, &switch_key(&machine.name))?;
        settings.copy_group(SettingsGroup::K3s, &fixed.unwrap_or(declared));
    }
    Ok(settings)
}

fn switch_key(node: &NodeName) -> String {
    format!("switch-settings/{node}")
}

/// Fixes an upgrade's options from its switch on, because k3s may have restarted before a later edit arrives. That edit
/// gets a trial instead. Call this when `new` replaces the record.
pub fn hold_during_switch(
    tx: &mut Tx,
    config: &Config,
    old: &Record,
    new: &Record,
) -> Result<(), StoreError> {
    for change in old.changes() {
        let switches = |record: &Record| {
            record.change_of(&change.node).is_some_and(|it| it.upgrade_from(UpgradePhase::Switch).is_some())
        };
        match (switches(old), switches(new), config.machine(&change.node)) {
            (false, true, Some(machine)) => {
                let settings = current_settings(tx, config, new, machine, &machine_row(tx, &machine.name)?)?;
                tx.put(HELD_SETTINGS, &switch_key(&change.node), &settings)?;
            }
            (true, false, _) => tx.delete(HELD_SETTINGS, &switch_key(&change.node))?,
            _ => {}
        }
    }
    Ok(())
}

/// A node that has the declared settings needs no row.
pub(super) fn hold(
    tx: &mut Tx,
    config: &Config,
    machine: &MachineConfig,
    mut settings: StagedSettings,
) -> Result<(), StoreError> {
    let declared = declared_settings(config, machine, &machine_row(tx, &machine.name)?);
    settings.copy_group(SettingsGroup::Address, &declared);
    let key = held_key(&machine.name);
    match Some(settings).filter(|settings| *settings != declared) {
        held if held == tx.get(HELD_SETTINGS, &key)? => Ok(()),
        Some(held) => tx.put(HELD_SETTINGS, &key, &held),
        None => tx.delete(HELD_SETTINGS, &key),
    }
}

/// Call this before `new` replaces the configuration, so that it does not reach all nodes at once.
pub fn hold_current(tx: &mut Tx, old: &Config, new: &Config, record: &Record) -> Result<(), StoreError> {
    // Without a cluster, there is nothing to keep running. Each agent still protects its own node.
    if !record.has_begun() && list_failures(tx)?.is_empty() && !record.is_unconfirmed {
        return Ok(());
    }
    for machine in &new.machines {
        let row = machine_row(tx, &machine.name)?;
        // One that is being installed has its manifest already.
        let Some(before) = old.machine(&machine.name).filter(|_| row.installed || row.versions.is_some())
        else {
            continue;
        };
        hold_running(tx, new, record, machine, kept_settings(tx, old, before, &row)?)?;
    }
    forget_withdrawn_failures(tx, new)
}

fn hold_running(
    tx: &mut Tx,
    config: &Config,
    record: &Record,
    machine: &MachineConfig,
    mut settings: StagedSettings,
) -> Result<(), StoreError> {
    // The old ones may be in a subnet that is gone, and no rollout begins before the nodes work.
    if may_move_servers(record) {
        settings.dns.clone_from(&config.network.dns);
        settings.registration = config.k3s.registration.clone();
    }
    hold(tx, config, machine, settings)
}

/// The node holds what its own manifest says, whatever the store has believed.
pub fn hold_shown(
    tx: &mut Tx,
    config: &Config,
    record: &Record,
    machine: &MachineConfig,
    shown: &Manifest,
) -> Result<(), StoreError> {
    let row = machine_row(tx, &machine.name)?;
    let (believed, mut settings) = (kept_settings(tx, config, machine, &row)?, StagedSettings::of(shown));
    // An agent ignores the options of a version to which it has not switched.
    if row.versions.as_ref().is_some_and(|has| has.k3s != shown.k3s.version) {
        settings.copy_group(SettingsGroup::K3s, &believed);
    }
    hold_running(tx, config, record, machine, settings)?;
    if kept_settings(tx, config, machine, &row)? == believed {
        Ok(())
    } else {
        delete_trial(tx, &machine.name)
    }
}

/// Call this before the versions are saved that this node has switched to. It keeps the options that came with them.
pub fn hold_upgraded(
    tx: &mut Tx,
    config: &Config,
    record: &Record,
    node: &NodeName,
) -> Result<(), StoreError> {
    let Some(machine) = config.machine(node) else { return Ok(()) };
    let settings = current_settings(tx, config, record, machine, &machine_row(tx, node)?)?;
    hold(tx, config, machine, settings)
}

/// Call this before a new install or adoption gets its manifest. It has no earlier settings to revert to.
pub fn hold_for_install(tx: &mut Tx, config: &Config, machine: &MachineConfig) -> Result<(), StoreError> {
    let row = machine_row(tx, &machine.name)?;
    let declared = declared_settings(config, machine, &row);
    let mut settings = match row.versions {
        Some(_) => kept_settings(tx, config, machine, &row)?,
        None => declared.clone(),
    };
    // During an upgrade, it gets the oldest k3s of the servers, and so their options too.
    let k3s = pinned::of_install(tx, config, machine)?.k3s;
    let runs_it = |row: &MachineRow| row.versions.as_ref().is_some_and(|has| has.k3s == k3s);
    for server in config.servers().filter(|it| k3s != config.k3s.version && it.name != machine.name) {
        let held = tx.get(HELD_SETTINGS, &held_key(&server.name))?;
        if let Some(held) = held
            && runs_it(&machine_row(tx, &server.name)?)
        {
            match runs_it(&row) {
                // A repair may have given this node arguments that only the new version knows.
                true => retain_arguments(&mut settings, |key, value| {
                    list_values(&held, key).contains(value) || !list_values(&declared, key).contains(value)
                }),
                false => settings.copy_group(SettingsGroup::K3s, &held),
            }
        }
    }
    // What a trial replaces may have failed, too.
    for unproven in list_unproven(tx, config)?.into_iter().chain(list_failures(tx)?) {
        unproven.change().withhold(&mut settings, None);
    }
    if row.versions.is_none() {
        withhold_paused(tx, config, &mut settings)?;
    }
    drop_failed_values(tx, &mut settings, &[&declared])?;
    if k3s == config.k3s.version {
        drop_deleted_arguments(tx, config, &declared, &mut settings)?;
    }
    delete_trial(tx, &machine.name)?;
    pass_on_retry(tx, &machine.name)?;
    hold(tx, config, machine, settings)
}

/// Takes out the values that a pause keeps from a server.
fn withhold_paused(
    view: &impl Read,
    config: &Config,
    settings: &mut StagedSettings,
) -> Result<(), StoreError> {
    let is_paused =
        view.decoded::<Record>("membership")?.is_some_and(|it| it.pauses.hold(Disruption::Settings));
    for server in config.servers().filter(|_| is_paused) {
        let row = machine_row(view, &server.name)?;
        let (previous, tried) =
            (kept_settings(view, config, server, &row)?, declared_settings(config, server, &row));
        TriedSettings { node: server.name.clone(), role: server.role, previous, tried }
            .change()
            .withhold(settings, None);
    }
    Ok(())
}

/// Call this for a node whose settings are unknown. It may lack the failed values.
pub fn withhold_failures(tx: &mut Tx, config: &Config, machine: &MachineConfig) -> Result<(), StoreError> {
    for failure in list_failures(tx)?.iter().filter(|it| it.node != machine.name) {
        let mut settings = kept_settings(tx, config, machine, &machine_row(tx, &machine.name)?)?;
        failure.change().withhold(&mut settings, None);
        hold(tx, config, machine, settings)?;
    }
    Ok(())
}

/// Keeps from an install the arguments that the owner has deleted, if they may have caused a failure, or if a server already
/// does without them.
fn drop_deleted_arguments(
    view: &impl Read,
    config: &Config,
    declared: &StagedSettings,
    settings: &mut StagedSettings,
) -> Result<(), StoreError> {
    let (behind, installed) = (list_behind(view, config)?, pinned::installed(view, config)?);
    let is_proven = config.servers().any(|it| installed.contains_key(&it.name) && !behind.contains(&it.name));
    let mut failures = list_failures(view)?;
    failures.retain(|it| !it.tried.changes_datastore(declared));
    let before = settings.clone();
    retain_arguments(settings, |key, value| {
        let wanted = list_values(declared, key);
        let is_spare = is_proven && wanted.iter().all(|it| list_values(&before, key).contains(it));
        wanted.contains(value)
            || !is_spare && !failures.iter().any(|it| list_values(&it.tried, key).contains(value))
    });
    Ok(())
}

/// The nodes that have not confirmed the declared settings.
pub fn list_behind(view: &impl Read, config: &Config) -> Result<Vec<NodeName>, StoreError> {
    let (held, trials) = (view.all(HELD_SETTINGS, HELD_PREFIX)?, list_trials(view)?);
    let is_behind = |name: &&NodeName| {
        held.iter().any(|(key, _)| key.strip_prefix(HELD_PREFIX) == Some(name.as_str()))
            || trials.iter().any(|trial| trial.node == **name)
    };
    Ok(config.machines.iter().map(|machine| &machine.name).filter(is_behind).cloned().collect())
}

/// For each failure, names its node and the values that `config` still declares. `None` if it declares none.
pub fn describe_failures(view: &impl Read, config: &Config) -> Result<Vec<Option<String>>, StoreError> {
    let mut lines = Vec::new();
    for failure in list_failures(view)? {
        let mut names = Vec::new();
        for machine in &config.machines {
            let row = machine_row(view, &machine.name)?;
            let (declared, kept) =
                (declared_settings(config, machine, &row), kept_settings(view, config, machine, &row)?);
            for running in [None, Some(&kept)] {
                names.extend(failure.change().find_in(&declared, running));
            }
        }
        names.sort();
        names.dedup();
        lines.push(
            (!names.is_empty())
                .then(|| format!("a change of {} has failed on {}", names.join(", "), failure.node)),
        );
    }
    Ok(lines)
}

/// A value that has left `cluster.toml` gets a new trial if it returns. A machine that holds it may still be installed.
pub(super) fn forget_withdrawn_failures(tx: &mut Tx, config: &Config) -> Result<(), StoreError> {
    let mut lines = describe_failures(tx, config)?.into_iter();
    let (held, trials) = (tx.all(HELD_SETTINGS, HELD_PREFIX)?, list_trials(tx)?);
    let is_held = |failure: &TriedSettings| {
        let own = trials
            .iter()
            .find(|trial| trial.node == failure.node && trial.has_failed)
            .map(|trial| held_key(&trial.node));
        held.iter()
            .any(|(key, it)| Some(key) != own.as_ref() && !failure.change().find_in(it, None).is_empty())
    };
    edit_failures(tx, |failures| {
        failures.retain(|failure| lines.next().flatten().is_some() || is_held(failure))
    })
}
