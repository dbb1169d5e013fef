//! Rows in memory, for the simulation. A copy is cheap, and shares each table until one side writes to it.

use serde::de::DeserializeOwned;
use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

/// What a table can hold.
pub trait Row: DeserializeOwned + Clone + Send + Sync + 'static {}

impl<T: DeserializeOwned + Clone + Send + Sync + 'static> Row for T {}

type Rows = BTreeMap<String, Arc<SavedRow>>;

#[derive(Debug)]
pub(super) struct SavedRow {
    pub(super) bytes: Vec<u8>,
    decoded: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl SavedRow {
    /// Decodes it only once, because that would take most of the simulation's time.
    pub(super) fn decode<T: Row, E>(&self, decode: impl FnOnce(&[u8]) -> Result<T, E>) -> Result<T, E> {
        if let Some(known) = self.decoded.get().and_then(|row| row.downcast_ref::<T>()) {
            return Ok(known.clone());
        }
        decode(&self.bytes).inspect(|row| drop(self.decoded.set(Box::new(row.clone()))))
    }
}

#[derive(Debug, Clone, Default)]
pub struct MemoryRows(Arc<BTreeMap<&'static str, Arc<Rows>>>);

impl MemoryRows {
    pub(super) fn get(&self, table: &str, key: &str) -> Option<&SavedRow> {
        self.0.get(table)?.get(key).map(Arc::as_ref)
    }

    pub(super) fn range<'a>(
        &'a self,
        table: &str,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a Arc<SavedRow>)> {
        let rest =
            self.0.get(table).map(|rows| rows.range::<str, _>((Bound::Included(prefix), Bound::Unbounded)));
        rest.into_iter().flatten().take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// `None` deletes the row.
    pub(super) fn set(&mut self, table: &'static str, key: &str, bytes: Option<&[u8]>) {
        let rows = Arc::make_mut(Arc::make_mut(&mut self.0).entry(table).or_default());
        match bytes {
            Some(bytes) => {
                rows.insert(key.into(), Arc::new(SavedRow { bytes: bytes.into(), decoded: OnceLock::new() }))
            }
            None => rows.remove(key),
        };
    }
}
