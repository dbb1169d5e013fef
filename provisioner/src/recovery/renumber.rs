//! After a restore or a new online key, machines refuse the old numbers. So unfinished orders and changes get
//! new ones here.

use crate::api::erase::EraseState;
use crate::api::teardown::TeardownPhase;
use crate::cluster::record::{Change, Record};
use crate::store::rows::{COMMANDS, ERASURE_PREFIX, ERASURES, ORDERS, OrderState};
use crate::store::teardown::TeardownRow;
use crate::store::{Read, StoreError, Tx};
use muster_protocol::order::Order;
use muster_protocol::wire;

pub fn renumber(tx: &mut Tx, delegation: u32) -> Result<(), StoreError> {
    // Each is given again if it is still needed.
    tx.delete_all(COMMANDS, "")?;
    withdraw_unbegun_orders(tx)?;
    if let Some(teardown) = TeardownRow::read(tx)? {
        TeardownRow { phase: TeardownPhase::Suspended, ..teardown }.save(tx)?;
    }
    if let Some(mut record) = tx.decoded::<Record>("membership")?
        && record.change.as_ref().is_some_and(Change::has_grants)
    {
        record.renumber_grants(tx.next_number(delegation)?);
        tx.put_signed("membership", &wire::encode(&record))?;
    }
    Ok(())
}

/// An expired order that nobody has begun is replaced by a new one.
pub fn expire_unbegun_orders(tx: &mut Tx, is_outdated: impl Fn(&Order) -> bool) -> Result<(), StoreError> {
    for (key, mut row) in tx.all(ORDERS, "")? {
        if row.state == OrderState::Open && is_outdated(&row.order) {
            row.order.expires_at = 0;
            tx.put(ORDERS, &key, &row)?;
        }
    }
    Ok(())
}

pub(super) fn withdraw_unbegun_orders(tx: &mut Tx) -> Result<(), StoreError> {
    expire_unbegun_orders(tx, |_| true)?;
    // An erase that has not begun may have been cancelled since the backup, so the operator must order it again.
    for (key, row) in tx.all(ERASURES, ERASURE_PREFIX)? {
        if row.state == EraseState::Ordered {
            tx.delete(ERASURES, &key)?;
        }
    }
    Ok(())
}
