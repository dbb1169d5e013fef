//! The keys of administrators and readers. Readers have their own row, so an older muster takes them for strangers.

use super::rows::OPERATORS;
use super::{Read, StoreError, Table, Tx};
use crate::api::operators::OperatorPart;
use muster_protocol::ids::Number;
use muster_protocol::keys::PublicKey;
use muster_protocol::roster::{Access, Operator};

/// The first roster without the operator who was removed last.
pub const LAST_REMOVAL: Table<Number> = Table::new("operators");
pub const LAST_REMOVAL_KEY: &str = "last-removal";

fn row_key(access: Access) -> &'static str {
    match access {
        Access::Administrator => "operators",
        Access::Reader => "readers",
    }
}

pub fn read_operators(view: &impl Read, access: Access) -> Result<Vec<Operator>, StoreError> {
    Ok(view.get(OPERATORS, row_key(access))?.unwrap_or_default())
}

pub fn edit_operators(
    tx: &mut Tx,
    access: Access,
    edit: impl FnOnce(&mut Vec<Operator>),
) -> Result<(), StoreError> {
    let mut operators = read_operators(tx, access)?;
    edit(&mut operators);
    tx.put(OPERATORS, row_key(access), &operators)
}

/// Administrators come first.
pub fn list_operators(view: &impl Read) -> Result<Vec<OperatorPart>, StoreError> {
    let mut all = Vec::new();
    for &access in Access::ALL {
        let describe = |Operator { name, key }| OperatorPart { name, key: key.fingerprint(), access };
        all.extend(read_operators(view, access)?.into_iter().map(describe));
    }
    Ok(all)
}

pub fn find_access(view: &impl Read, key: &PublicKey) -> Result<Option<Access>, StoreError> {
    for &access in Access::ALL {
        if read_operators(view, access)?.iter().any(|operator| operator.key == *key) {
            return Ok(Some(access));
        }
    }
    Ok(None)
}
