//! Moves what the store knows about a machine to its new identity.

use super::known::machine_row;
use super::settings::held_key;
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
    let install = row.marker.map(|marker| orders::own_order(tx, old, marker.order)).transpose()?.flatten();
    let name = install.map_or_else(|| old.clone(), |order| order.node);
    row.former_install = Some(FormerInstall { name, before: fence });
    tx.put(MACHINES, old.as_str(), &row)?;
    rename_rows(tx, old, &change.to.name)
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
        tx.delete(MACHINES, old.as_str())?;
    }
    tx.put(MACHINES, new.as_str(), &row)
}
