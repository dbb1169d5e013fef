//! Decides whether a machine that boots with a removed node's install is treated as a new machine with data.
//!
//! That needs proof of the removal. An install that the store does not know boots, because the store may be an old copy.

use super::admission::{Admission, AdmissionRefusal};
use super::known::machine_row;
use crate::cluster::record::Record;
use crate::store::rows::{ORDERS, number_key};
use crate::store::{Read, StoreError};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;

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
    let is_replaced = row.installed && row.key().is_some_and(|admitted| admitted != key);
    let has_left = (row.is_removed() || is_replaced) && record.change_of(&order.node).is_none();
    Ok(has_left.then_some(order.node))
}
