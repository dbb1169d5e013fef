//! Finds the installs and adopted machines that a teardown ends, and the disks that it leaves alone.

use super::disks::not_data;
use super::erasure::{erasure_of_removed, find_disk, list_erasures};
use crate::api::erase::EraseTarget;
use crate::api::teardown::{TeardownTarget, TeardownWork};
use crate::config::checked::Config;
use crate::store::rows::{
    FORMER_HARDWARE, MACHINES, MachineRow, ORDERS, OrderRow, OrderState, former_hardware_key,
};
use crate::store::{Read, StoreError};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::Order;
use std::collections::BTreeMap;

pub const UNKNOWN_DISK: &str = "its system disk";

/// Every admitted machine that may have secrets, and removed ones whose erase is not done.
pub fn find_teardown_targets(config: &Config, view: &impl Read) -> Result<Vec<TeardownTarget>, StoreError> {
    let orders: Vec<OrderRow> = view.all(ORDERS, "")?.into_iter().map(|(_, row)| row).collect();
    let mut targets = Vec::new();
    for (name, row) in view.all(MACHINES, "")? {
        let Ok(node) = name.parse() else { continue };
        // The teardown cancels a replacement, which gives the name back to the machine that still runs the node.
        let row = view.get(FORMER_HARDWARE, &former_hardware_key(&node))?.map_or(row, |former| former.row);
        let Some(key) = row.key() else { continue };
        let work = match row.adopted {
            true => Some(TeardownWork::Restore),
            false => find_install(&orders, &row)
                .map(|install| plan_erase(config, &orders, &node, key, &row, install)),
        };
        targets.extend(work.map(|work| TeardownTarget { node, key, work }));
    }
    for row in list_erasures(view)? {
        let key = row.target.key;
        let is_listed = targets.iter().any(|target| target.key == key);
        if !is_listed && !row.state.is_done() && erasure_of_removed(view, key)?.is_some() {
            targets.push(TeardownTarget {
                node: row.target.node.clone(),
                key,
                work: TeardownWork::Erase(row.target.into()),
            });
        }
    }
    Ok(targets)
}

/// The install that is being written, or else the one that the machine has booted, or else its last one.
fn find_install(orders: &[OrderRow], machine: &MachineRow) -> Option<Number> {
    let find_last = |is_meant: fn(&OrderState) -> bool| {
        let is_own = |row: &&OrderRow| Some(row.order.key) == machine.key() && is_meant(&row.state);
        orders.iter().rfind(is_own).map(|row| row.order.number)
    };
    find_last(|state| matches!(state, OrderState::Held { .. }))
        .max(machine.marker.map(|marker| marker.order))
        .or_else(|| find_last(|state| matches!(state, OrderState::Done { .. })))
}

fn plan_erase(
    config: &Config,
    orders: &[OrderRow],
    name: &NodeName,
    key: Fingerprint,
    machine: &MachineRow,
    install: Number,
) -> TeardownWork {
    let disks = machine.inventory.as_ref().map(|inventory| &*inventory.disks).unwrap_or_default();
    let ordered = orders.iter().find(|row| row.order.number == install).map(|row| &row.order.disk);
    // A store from a backup lacks later orders.
    let known = ordered.or_else(|| Some(&disks.iter().find(|disk| disk.marker_order == Some(install))?.id));
    let impossible = |reason: String| TeardownWork::Impossible {
        disk: known.map_or(UNKNOWN_DISK.into(), |id| format!("disk {}", id.label())),
        reason,
    };
    let disk = match known.map_or(Ok(None), |known| find_disk(install, known, disks)) {
        Ok(Some(disk)) => disk,
        Ok(None) => {
            return impossible(
                "the disk with its install is missing (hint: connect it, and restart the machine)".into(),
            );
        }
        Err(why) => return impossible(why.to_string()),
    };
    if let Err(why) = not_data(&config.data_disks(), &disk.id) {
        return impossible(why.to_string());
    }
    // A system accepts commands only under the name with which it was installed.
    let node = machine.former_name(Some(install)).unwrap_or(name).clone();
    TeardownWork::Erase(EraseTarget { node, key, install, disk }.into())
}

/// Describes each disk whose last install is neither erased nor among `targets`.
pub fn list_former_disks(view: &impl Read, targets: &[TeardownTarget]) -> Result<Vec<String>, StoreError> {
    let mut last_installs = BTreeMap::new();
    for (_, OrderRow { order, state, .. }) in view.all(ORDERS, "")? {
        if matches!(state, OrderState::Held { .. } | OrderState::Done { .. }) {
            // A bus path means another disk in each machine.
            let machine = order.disk.is_positional().then_some(order.key);
            last_installs.insert((order.disk.label().to_owned(), machine), order);
        }
    }
    let erasures = list_erasures(view)?;
    let is_covered = |order: &Order| {
        erasures.iter().any(|row| row.target.install == order.number)
            || targets
                .iter()
                .any(|it| matches!(&it.work, TeardownWork::Erase(erase) if erase.install == order.number))
    };
    let left = last_installs.into_values().filter(|order| !is_covered(order));
    Ok(left.map(|order| format!("{}: disk {}", order.node, order.disk.label())).collect())
}
