//! Moves what the store knows about a machine to its new identity.

use super::known::machine_row;
use super::settings::held_key;
use super::settings_trials::rename_in_trials;
use super::{keys, orders};
use crate::config::identity::IdentityChange;
use crate::store::rows::{FormerInstall, HELD_SETTINGS, KEYS, KeyRow, MACHINES};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::ids::{NodeName, Number};

/// Installs with an order below `fence` have the old identity.
pub fn move_to_new_identity(tx: &mut Tx, change: &IdentityChange, fence: Number) -> Result<(), StoreError> {
    let old = &change.from.name;
    orders::supersede(tx, old, fence)?;
    let mut row = machine_row(tx, old)?;
    // After two renames without an install, the disk still has the first name.
    let name = row.former_name(row.marker.map(|marker| marker.order)).unwrap_or(old).clone();
    row.former_install = Some(FormerInstall { name, before: fence });
    tx.put(MACHINES, old.as_str(), &row)?;
    rename_rows(tx, old, &change.to.name)
}

/// Saves that this install is not the node that its key is admitted as, so that only a reinstall follows.
pub fn note_former_install(
    tx: &mut Tx,
    node: &NodeName,
    own_name: &NodeName,
    install: Number,
) -> Result<(), StoreError> {
    let mut row = machine_row(tx, node)?;
    if row.former_name(Some(install)) == Some(own_name) {
        return Ok(());
    }
    let before = Number { n: install.n.saturating_add(1), ..install };
    // An order with another former name would be refused.
    orders::supersede(tx, node, before)?;
    row.former_install = Some(FormerInstall { name: own_name.clone(), before });
    tx.put(MACHINES, node.as_str(), &row)
}

pub fn rename_rows(tx: &mut Tx, old: &NodeName, new: &NodeName) -> Result<(), StoreError> {
    let row = machine_row(tx, old)?;
    if old != new {
        // A machine that was once declared under the new name may have left its key.
        keys::forget(tx, new)?;
        if let Some(key) = row.admitted.map(|admitted| admitted.key) {
            tx.put(KEYS, &key.fingerprint().to_string(), &KeyRow { name: new.clone(), key })?;
        }
        if let Some(settings) = tx.get(HELD_SETTINGS, &held_key(old))? {
            tx.put(HELD_SETTINGS, &held_key(new), &settings)?;
            tx.delete(HELD_SETTINGS, &held_key(old))?;
        }
        rename_in_trials(tx, old, new)?;
        tx.delete(MACHINES, old.as_str())?;
    }
    tx.put(MACHINES, new.as_str(), &row)
}
