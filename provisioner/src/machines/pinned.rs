//! Which versions of k3s and Kata the machines were told to run. An upgrade changes them one node at a time.

use super::known::{machine_row, update};
use crate::cluster::record::Record;
use crate::cluster::versions::{of_new_node, of_restore, wanted};
use crate::config::checked::{Config, MachineConfig};
use crate::store::rows::FORMER_VERSIONS;
use crate::store::rows::{COUNTERS, MachineRow};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest::Versions;
use std::collections::BTreeMap;

/// Not 0 after `muster apply --force`: upgrades evict also pods that no controller starts again.
const FORCE: &str = "force-upgrades";

pub fn force(tx: &mut Tx, force: bool) -> Result<(), StoreError> {
    tx.put(COUNTERS, FORCE, &u64::from(force))
}

pub fn is_forced(view: &impl Read) -> Result<bool, StoreError> {
    Ok(view.get(COUNTERS, FORCE)?.is_some_and(|force| force != 0))
}

/// The versions of all installed machines. Where an earlier release did not note them, they are those of the configuration.
pub fn installed(view: &impl Read, config: &Config) -> Result<BTreeMap<NodeName, Versions>, StoreError> {
    let mut found = BTreeMap::new();
    for machine in &config.machines {
        let row = machine_row(view, &machine.name)?;
        if row.installed {
            found.insert(machine.name.clone(), row.versions.unwrap_or_else(|| wanted(config, machine)));
        }
    }
    Ok(found)
}

/// What this machine gets if it is installed now.
pub fn of_install(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
) -> Result<Versions, StoreError> {
    if machine.role == Role::Server
        && let Some(order) = view.decoded::<Record>("membership")?.as_ref().and_then(Record::restore_order)
    {
        return Ok(of_restore(wanted(config, machine), &order.k3s));
    }
    let mut installed = installed(view, config)?;
    let others = config.servers().filter(|server| server.name != machine.name);
    Ok(of_new_node(wanted(config, machine), others.filter_map(|server| installed.remove(&server.name))))
}

/// Call this when an install begins. From then on, only an upgrade changes what the node runs.
pub fn pin_install(tx: &mut Tx, config: &Config, machine: &MachineConfig) -> Result<(), StoreError> {
    let versions = of_install(tx, config, machine)?;
    update(tx, &machine.name, |row| row.versions = Some(versions))
}

/// Call this before `config` is replaced, so that the new one does not change what the nodes run.
pub fn pin_all(tx: &mut Tx, config: &Config) -> Result<(), StoreError> {
    let mut all = installed(tx, config)?.into_iter();
    all.try_for_each(|(name, versions)| update(tx, &name, |row| row.versions = Some(versions)))
}

/// What the manifest of this machine says.
pub fn current(
    view: &impl Read,
    config: &Config,
    record: &Record,
    machine: &MachineConfig,
    row: &MachineRow,
) -> Result<Versions, StoreError> {
    match record.upgrade_of(&machine.name).or(row.versions.as_ref()) {
        Some(versions) => Ok(versions.clone()),
        None if row.installed => Ok(wanted(config, machine)),
        None => of_install(view, config, machine),
    }
}

/// Call this when a node is removed. It may be added again without an install.
pub(super) fn save_former(tx: &mut Tx, key: Fingerprint, versions: &Versions) -> Result<(), StoreError> {
    tx.put(FORMER_VERSIONS, &former_key(key), versions)
}

/// Returns and forgets what this machine ran when it was removed.
pub fn take_former(tx: &mut Tx, key: Fingerprint) -> Result<Option<Versions>, StoreError> {
    let key = former_key(key);
    tx.get(FORMER_VERSIONS, &key)?
        .map(|versions| tx.delete(FORMER_VERSIONS, &key).map(|()| versions))
        .transpose()
}

/// Whether the node with this key was removed, and not added again.
pub(super) fn was_removed(view: &impl Read, key: Fingerprint) -> Result<bool, StoreError> {
    Ok(view.get(FORMER_VERSIONS, &former_key(key))?.is_some())
}

fn former_key(key: Fingerprint) -> String {
    format!("former-versions/{key}")
}
