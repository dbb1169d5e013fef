//! Reads and writes all rows of a store, for the backup.

use super::rows::TABLES;
use super::{Read, SIGNED, StoreError, Tx, View};
use serde::{Deserialize, Serialize};

/// Tables that only describe the past, or are made again.
const LEFT_OUT: &[&str] = &["traces", "timelines", "current"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedRow {
    pub table: String,
    pub key: String,
    #[serde(with = "muster_protocol::text")]
    pub value: Vec<u8>,
}

/// Everything that a new store needs. `view` does not change while it is read.
pub fn rows(view: &View) -> Result<Vec<SavedRow>, StoreError> {
    let mut saved = Vec::new();
    for table in TABLES.iter().filter(|table| !LEFT_OUT.contains(table)) {
        for (key, value) in view.range(table, "")? {
            let made_anew = *table == SIGNED.name && (key.starts_with("manifest/") || key == "roster");
            if !made_anew {
                saved.push(SavedRow { table: (*table).into(), key, value });
            }
        }
    }
    Ok(saved)
}

/// The name of a table that only a newer muster knows.
#[derive(Debug)]
pub struct UnknownTable(pub String);

/// Writes the rows of a backup.
pub fn insert(tx: &mut Tx, rows: &[SavedRow]) -> Result<Result<(), UnknownTable>, StoreError> {
    for row in rows {
        let Some(table) = TABLES.iter().find(|table| **table == row.table) else {
            return Ok(Err(UnknownTable(row.table.clone())));
        };
        tx.changed = true;
        tx.set(table, &row.key, Some(&row.value))?;
    }
    Ok(Ok(()))
}
