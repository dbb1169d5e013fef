//! Finds what `muster node remove --erase` would erase, and keeps its order until the machine reports the end.
//!
//! An order is saved when the removal begins, but only a key that is no longer admitted gets it. It is dropped when the
//! removal is cancelled, or the key is admitted again.

use super::disks::{NoDisk, locate_install, not_data};
use super::error::{EraseRefusal, MachineError, declared};
use super::known::{machine_row, update};
use crate::api::erase::{EraseState, EraseTarget, ErasureRow};
use crate::cluster::phases::Work;
use crate::cluster::record::Record;
use crate::config::checked::{Config, Os};
use crate::context::Now;
use crate::store::rows::{ERASURE_PREFIX, ERASURES, KEYS, ORDERS, OrderState, erasure_key};
use crate::store::teardown::TeardownRow;
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::inventory::{Disk, DiskId};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::Order;
use muster_protocol::removal::EraseProgress;

/// The last install under this name. The node may have been removed, and deleted from `cluster.toml`.
pub fn find_erase_target(
    config: &Config,
    view: &impl Read,
    name: &NodeName,
) -> Result<EraseTarget, MachineError> {
    let row = machine_row(view, name)?;
    if !row.is_removed() {
        declared(config, name)?;
    }
    let is_to_keep = config.machine(name).is_some_and(|machine| machine.os == Os::Keep);
    if row.adopted || is_to_keep && row.marker.is_none() {
        return Err(EraseRefusal::KeepsItsSystem(name.clone()).into());
    }
    let no_install = || EraseRefusal::NoInstall(name.clone());
    let orders = view.all(ORDERS, "")?.into_iter().map(|(_, row)| row);
    let installs: Vec<Order> =
        orders.filter(|row| matches!(row.state, OrderState::Done { .. })).map(|row| row.order).collect();
    let is_current = |order: &&Order| {
        row.key().is_none_or(|key| key == order.key && row.marker.is_some_and(|it| it.order == order.number))
    };
    let own = installs.iter().filter(|order| order.node == *name).max_by_key(|order| order.number);
    let order = own.filter(is_current).ok_or_else(no_install)?;

    let admitted_as = view.get(KEYS, &order.key.to_string())?.map(|row| row.name);
    let later = installs.iter().rfind(|later| later.key == order.key && later.number > order.number);
    if let Some(other) = admitted_as.or(later.map(|later| later.node.clone())).filter(|other| other != name) {
        return Err(EraseRefusal::Reused { name: name.clone(), other }.into());
    }
    // A removed machine updates only its erasure, not its inventory.
    let disk = match erasure_of_removed(view, order.key)?.filter(|it| it.target.install == order.number) {
        Some(earlier) => earlier.target.disk,
        None => {
            let disks = row.inventory.map(|inventory| inventory.disks).unwrap_or_default();
            find_disk(order.number, &order.disk, &disks)
                .map_err(EraseRefusal::Disk)?
                .ok_or_else(no_install)?
        }
    };
    not_data(&config.data_disks(), &disk.id).map_err(EraseRefusal::Disk)?;
    Ok(EraseTarget { node: name.clone(), key: order.key, install: order.number, disk })
}

/// The disk with this install, without the fields that change during an erase.
pub(super) fn find_disk(install: Number, known: &DiskId, disks: &[Disk]) -> Result<Option<Disk>, NoDisk> {
    let id = locate_install(install, known, disks)?;
    let disk = disks.iter().find(|disk| disk.id == *id);
    Ok(disk.map(|disk| Disk { contents: None, marker_order: None, ..disk.clone() }))
}

/// Updates a removed machine's erasure from the disks in its hello, because the disk may have grown or moved. A partition
/// that the operator has not seen ends the order, and is part of the next question.
pub fn refresh_erase_target(
    tx: &mut Tx,
    now: Now,
    mut row: ErasureRow,
    disks: &[Disk],
) -> Result<(), StoreError> {
    let known = &row.target.disk;
    let found = find_disk(row.target.install, &known.id, disks).ok().flatten();
    let Some(disk) = found.filter(|disk| disk != known && !row.state.is_done()) else { return Ok(()) };
    let unseen = disk.changed_partitions.iter().find(|it| !known.changed_partitions.contains(it));
    let reason = unseen.map(|it| format!("its disk was left as it is, because it has the {it:.100}"));
    row.target.disk = disk;
    tx.put(ERASURES, &erasure_key(row.target.key), &row)?;
    reason.map_or(Ok(()), |reason| {
        save_erase_state(tx, now, row, EraseState::Reported(EraseProgress::Failed { reason }))
    })
}

pub fn list_erasures(view: &impl Read) -> Result<Vec<ErasureRow>, StoreError> {
    Ok(view.all(ERASURES, ERASURE_PREFIX)?.into_iter().map(|(_, row)| row).collect())
}

/// The erase of the machine with this key, once it has left the cluster, or the whole cluster is being destroyed.
pub fn erasure_of_removed(view: &impl Read, key: Fingerprint) -> Result<Option<ErasureRow>, StoreError> {
    let Some(row) = view.get(ERASURES, &erasure_key(key))? else { return Ok(None) };
    let is_admitted = view.get(KEYS, &key.to_string())?.is_some();
    Ok((!is_admitted || TeardownRow::read(view)?.is_some()).then_some(row))
}

pub fn is_leaving(record: &Record, name: &NodeName) -> bool {
    record.change_of(name).is_some_and(|change| matches!(change.work, Work::Remove { .. }))
}

/// Drops the orders of nodes that are still admitted and no longer leaving, so that a later removal does not erase them.
pub fn drop_cancelled_erasures(tx: &mut Tx, record: &Record) -> Result<(), StoreError> {
    for ErasureRow { target, .. } in list_erasures(tx)? {
        if tx.get(KEYS, &target.key.to_string())?.is_some() && !is_leaving(record, &target.node) {
            tx.delete(ERASURES, &erasure_key(target.key))?;
        }
    }
    Ok(())
}

/// Saves a new state, and notes an end among the machine's events.
pub fn save_erase_state(tx: &mut Tx, now: Now, row: ErasureRow, state: EraseState) -> Result<(), StoreError> {
    if row.state == state {
        return Ok(());
    }
    let EraseTarget { node, key, disk, .. } = &row.target;
    if state.is_done() {
        update(tx, node, |machine| machine.pending.retain(|pending| pending.key.fingerprint() != *key))?;
        events::note(tx, now.unix_ms, node.as_str(), format!("disk {disk} erased"), None)?;
    } else if let EraseState::Reported(EraseProgress::Failed { reason }) = &state {
        events::note(tx, now.unix_ms, node.as_str(), format!("erase failed: {reason}"), None)?;
    }
    tx.put(ERASURES, &erasure_key(*key), &ErasureRow { state, ..row })
}
