//! Rows in memory, for the simulation. A copy is cheap, and shares each table until one side writes to it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

type Rows = BTreeMap<String, Arc<[u8]>>;

#[derive(Debug, Clone, Default)]
pub struct MemoryRows(Arc<BTreeMap<&'static str, Arc<Rows>>>);

impl MemoryRows {
    pub(super) fn get(&self, table: &str, key: &str) -> Option<Vec<u8>> {
        self.0.get(table)?.get(key).map(|bytes| bytes.to_vec())
    }

    pub(super) fn range(&self, table: &str, prefix: &str) -> Vec<(String, Vec<u8>)> {
        let Some(rows) = self.0.get(table) else { return Vec::new() };
        let rest = rows.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        rest.take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, bytes)| (key.clone(), bytes.to_vec()))
            .collect()
    }

    /// `None` deletes the row.
    pub(super) fn set(&mut self, table: &'static str, key: &str, bytes: Option<&[u8]>) {
        let rows = Arc::make_mut(Arc::make_mut(&mut self.0).entry(table).or_default());
        match bytes {
            Some(bytes) => rows.insert(key.into(), bytes.into()),
            None => rows.remove(key),
        };
    }
}
