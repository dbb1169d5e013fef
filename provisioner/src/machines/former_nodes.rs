//! Decides whether a machine that boots with a removed node's install is treated as a new machine with data.
//!
//! That needs proof of the removal. An install that the store does not know boots, because the store may be an old copy.

use super::admission::{Admission, AdmissionRefusal};
use super::known::machine_row;
use super::pinned::was_removed;
use crate::cluster::record::Record;
use crate::config::checked::Config;
use crate::store::rows::{KEYS, MACHINES, ORDERS, number_key};
use crate::store::{Read, StoreError};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::Order;

/// An install whose key is no longer admitted, and whose name or address belongs to another machine.
pub struct Retirement {
    pub order: Order,
    pub successor: NodeName,
    /// It was removed, or a successor has got its install order. So it has left etcd and Kubernetes.
    pub is_complete: bool,
}

pub fn find_retirement(
    config: &Config,
    view: &impl Read,
    key: Fingerprint,
    install: Number,
) -> Result<Option<Retirement>, StoreError> {
    let is_admitted = view.get(KEYS, &key.to_string())?.is_some();
    let order = view.get(ORDERS, &number_key(install))?.map(|row| row.order);
    let Some(order) = order.filter(|order| order.key == key && !is_admitted) else { return Ok(None) };
    let own = machine_row(view, &order.node)?;
    let last_address = own.address.filter(|_| own.is_removed());
    for machine in &config.machines {
        let row = machine_row(view, &machine.name)?;
        let took_name = machine.name == order.node;
        let was_renamed = own.admitted.is_none() && row.former_name(Some(install)) == Some(&order.node);
        let took_address = machine.address.is_some_and(|cidr| Some(cidr.address) == last_address);
        if row.admitted.is_some() && (took_name || was_renamed || took_address) {
            let is_later = |it: &Order| it.node == machine.name && it.key != key && it.number > install;
            let is_complete = row.installed
                || was_removed(view, key)?
                || view.all(ORDERS, "")?.iter().any(|(_, it)| is_later(&it.order));
            return Ok(Some(Retirement { order, successor: machine.name.clone(), is_complete }));
        }
    }
    Ok(None)
}

/// Whether the machine is to wait in its boot image instead of starting `install`. `is_invited` says that a discovery
/// window is open for it.
pub fn should_set_install_aside(
    view: &impl Read,
    record: &Record,
    who: &Admission,
    key: Fingerprint,
    install: Number,
    is_invited: bool,
) -> Result<bool, StoreError> {
    let Some(former) = find_removed_node(view, record, key, install)? else { return Ok(false) };
    Ok(match who {
        Admission::Refused(AdmissionRefusal::NotDeclared { .. }) => is_invited,
        // Under another name, the old system is of no use, with or without a window.
        Admission::Refused(AdmissionRefusal::Pending { name, .. }) => is_invited || *name != former,
        // It was added again, and has restarted before its disk was erased.
        Admission::Admitted(name) | Admission::ByWindow(name) => {
            let row = machine_row(view, name)?;
            // A node that is being renamed gets an order that replaces its install.
            !row.installed && row.former_name(Some(install)).is_none()
        }
        Admission::Refused(_) => false,
    })
}

/// The node that this install was, if it was removed, or another machine has completely taken its place.
fn find_removed_node(
    view: &impl Read,
    record: &Record,
    key: Fingerprint,
    install: Number,
) -> Result<Option<NodeName>, StoreError> {
    let order = view.get(ORDERS, &number_key(install))?.map(|row| row.order);
    let Some(order) = order.filter(|order| order.key == key) else { return Ok(None) };
    let row = machine_row(view, &order.node)?;
    // It may have been removed between its new name and the install that was to follow.
    if row.admitted.is_none()
        && view
            .all(MACHINES, "")?
            .iter()
            .any(|(_, it)| it.is_removed() && it.former_name(Some(install)) == Some(&order.node))
        && record.change_of(&order.node).is_none()
    {
        return Ok(Some(order.node));
    }
    let is_replaced = row.installed && row.key().is_some_and(|admitted| admitted != key);
    let has_left = (row.is_removed() || is_replaced) && record.change_of(&order.node).is_none();
    Ok(has_left.then_some(order.node))
}
