//! Stores what the provisioner must remember: in one redb file with one writer, saved before
//! any request is answered.
//!
//! Rows are JSON behind their level (docs/formats.md). Signed statements are kept as the bytes that were
//! sent. k3s's tokens and the logins of registries are stored only encrypted. The provisioner's own keys are
//! in files beside the store.

/// Files that are served by their digest.
pub mod artifacts;
/// Clears the state directory after a teardown.
pub mod dissolution;
/// Names the ways in which the store can fail.
mod error;
/// The last events of each machine.
pub mod events;
/// Makes the keys, the trust file and the store for `muster init`.
pub mod founding;
/// The port for downloads.
pub mod http_port;
/// The provisioner's and the operator's keys on disk.
pub mod keys;
/// Rows in memory, for the simulation.
pub mod memory;
/// The keys of administrators and readers.
pub mod operators;
/// Writes a file under a temporary name, then renames it.
pub mod partial;
/// Opens files that an unprivileged user may have replaced.
pub mod regular;
/// Which nodes may know more than this store.
pub mod resync;
/// The types of the rows.
pub mod rows;
/// Reads and writes all rows, for the backup.
pub mod saved;
/// Names the files in the state directory.
pub mod state_dir;
/// The row of a teardown.
pub mod teardown;

pub use error::StoreError;
use memory::{MemoryRows, Row};
use muster_protocol::ids::Number;
use muster_protocol::wire::{self, Form, Growing, Undecodable, Wire};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use serde::Serialize;
use serde::de::DeserializeOwned;
use state_dir::TRUST;
use std::io::Write;
use std::marker::PhantomData;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// The level of every row. A store with a higher one is refused as a whole, because using
/// half of it would be worse.
const LEVEL: u8 = 1;
/// redb's default of 1 GiB is meant for large servers. This store has a few hundred KiB.
const CACHE_BYTES: usize = 2 << 20;

pub struct Table<T> {
    name: &'static str,
    row: PhantomData<fn() -> T>,
}

impl<T> Table<T> {
    pub(crate) const fn new(name: &'static str) -> Self {
        Self { name, row: PhantomData }
    }
}

/// Signed or encrypted bytes as they were sent: orders, manifests, rosters, sealed secrets.
pub const SIGNED: Table<Vec<u8>> = Table::new("signed");

enum Backend<F, M> {
    File(Box<F>),
    Memory(M),
}

pub struct Store {
    db: Backend<redb::Database, Mutex<MemoryRows>>,
    revision: AtomicU64,
}

impl Store {
    /// Makes a new store. An existing one is left alone.
    pub fn create(path: &Path) -> Result<Self, StoreError> {
        // Others may read the directory if it was there before.
        let file = std::fs::OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path);
        file.map_err(|source| StoreError::File { path: path.to_path_buf(), source })?;
        Self::start(path, |builder| builder.create(path))
    }

    /// For one thread.
    pub fn in_memory(rows: MemoryRows) -> Self {
        Self { db: Backend::Memory(Mutex::new(rows)), revision: AtomicU64::new(0) }
    }

    /// A copy of all rows.
    pub fn to_memory(&self) -> Result<MemoryRows, StoreError> {
        let view = self.view()?;
        let mut copy = MemoryRows::default();
        for table in rows::TABLES {
            view.range(table, "")?.iter().for_each(|(key, bytes)| copy.set(table, key, Some(bytes)));
        }
        Ok(copy)
    }

    /// Returns an error if there is no store.
    pub fn find(path: &Path) -> Result<(), StoreError> {
        let found = path.try_exists();
        if found.map_err(|source| StoreError::File { path: path.to_path_buf(), source })? {
            return Ok(());
        }
        let path = path.to_path_buf();
        // The trust file is written last. So if it exists, there was a store.
        let founded = path.with_file_name(TRUST).exists();
        Err(if founded { StoreError::Lost { path } } else { StoreError::Missing { path } })
    }

    pub fn open(path: &Path) -> Result<Self, StoreError> {
        Self::find(path)?;
        // Unlike `create`, this writes nothing into an empty file: a link may lead to one of root's.
        Self::start(path, |builder| builder.open(path)).map_err(|error| error.while_opening(path))
    }

    fn start(
        path: &Path,
        open: impl FnOnce(&redb::Builder) -> Result<redb::Database, redb::DatabaseError>,
    ) -> Result<Self, StoreError> {
        let mut builder = redb::Builder::new();
        // Without this check, redb may panic on a file that something else has
        // altered, instead of refusing it.
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
        let db = open(&builder).map_err(|error| match error {
            redb::DatabaseError::DatabaseAlreadyOpen => {
                StoreError::Held { path: path.to_path_buf(), holder: owner(path) }
            }
            other => other.into(),
        })?;
        Self::write_owner(path)?;
        let tx = db.begin_write()?;
        for name in rows::TABLES {
            tx.open_table(definition(name))?;
        }
        tx.commit()?;
        let store = Self { db: Backend::File(Box::new(db)), revision: AtomicU64::new(0) };
        store.check_levels(path)?;
        Ok(store)
    }

    /// Writes down who uses the store, for the error message of a second process. The
    /// lock is on the store itself.
    fn write_owner(store: &Path) -> Result<(), StoreError> {
        let path = owner_path(store);
        let args: Vec<String> = std::env::args().take(2).collect();
        let text = format!("{}\n{}\n", std::process::id(), args.join(" "));
        // Always a new file: root must not write through a link that the service's own user put there.
        let made = regular::remove(&path).and_then(|()| std::fs::File::create_new(&path));
        made.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|source| StoreError::File { path, source })
    }

    fn check_levels(&self, path: &Path) -> Result<(), StoreError> {
        let view = self.view()?;
        for name in rows::TABLES.iter().filter(|name| **name != SIGNED.name) {
            for (_, row) in view.range(name, "")? {
                if let Err(source @ Undecodable::TooNew { .. }) = wire::body(&row, LEVEL) {
                    return Err(StoreError::Newer { path: path.into(), source });
                }
            }
        }
        Ok(())
    }

    /// One transaction. All of it is on disk when this returns `Ok`, and nothing of it otherwise.
    pub fn write<R, E: From<StoreError>>(&self, act: impl FnOnce(&mut Tx) -> Result<R, E>) -> Result<R, E> {
        let inner = self.begin(redb::Database::begin_write)?;
        let mut tx = Tx { inner, changed: false, timestamped: false, events_to_log: Vec::new() };
        let result = act(&mut tx)?;
        self.revision.fetch_add(tx.changed.into(), Ordering::Relaxed);
        match tx.inner {
            Backend::File(inner) if tx.changed || tx.timestamped => {
                inner.commit().map_err(StoreError::from)?
            }
            // Most hellos change nothing. Then nothing needs to be written to the disk.
            Backend::File(inner) => inner.abort().map_err(StoreError::from)?,
            Backend::Memory(rows) => {
                if let Backend::Memory(saved) = &self.db {
                    *saved.lock().unwrap_or_else(PoisonError::into_inner) = rows;
                }
            }
        }
        for (machine, what, by) in tx.events_to_log {
            tracing::info!(machine = machine.as_str(), by, "{what}");
        }
        Ok(result)
    }

    /// Rises with every write of this process, except those of [`Tx::put_timestamp`].
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// A snapshot of the store, for reading.
    pub fn view(&self) -> Result<View, StoreError> {
        Ok(View { inner: self.begin(redb::Database::begin_read)? })
    }

    fn begin<T>(
        &self,
        on_file: fn(&redb::Database) -> Result<T, redb::TransactionError>,
    ) -> Result<Backend<T, MemoryRows>, StoreError> {
        Ok(match &self.db {
            Backend::File(db) => Backend::File(Box::new(on_file(db)?)),
            Backend::Memory(rows) => {
                Backend::Memory(rows.lock().unwrap_or_else(PoisonError::into_inner).clone())
            }
        })
    }
}

fn definition(table: &str) -> TableDefinition<'_, &'static str, &'static [u8]> {
    TableDefinition::new(table)
}

fn owner_path(store: &Path) -> PathBuf {
    store.with_extension("owner")
}

fn owner(store: &Path) -> String {
    let mut text = String::new();
    let file = regular::open(std::fs::OpenOptions::new().read(true), &owner_path(store));
    // It only makes the message better.
    let _read = file.and_then(|mut file| std::io::Read::read_to_string(&mut file, &mut text));
    let mut lines = text.lines();
    match (lines.next(), lines.next()) {
        (Some(pid), Some(command)) if Path::new("/proc").join(pid).exists() => {
            format!("process {pid} (`{command}`)")
        }
        _ => "another process".into(),
    }
}

/// What both kinds of transaction can do.
pub trait Read {
    fn bytes(&self, table: &'static str, key: &str) -> Result<Option<Vec<u8>>, StoreError>;
    fn range(&self, table: &'static str, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError>;

    fn in_memory(&self) -> Option<&MemoryRows> {
        None
    }

    fn get<T: Row>(&self, table: Table<T>, key: &str) -> Result<Option<T>, StoreError> {
        let decode = |bytes: &[u8]| row(table.name, key, bytes);
        match self.in_memory() {
            Some(rows) => rows.get(table.name, key).map(|saved| saved.decode(decode)).transpose(),
            None => self.bytes(table.name, key)?.as_deref().map(decode).transpose(),
        }
    }

    /// Rows whose key begins with `prefix`, in key order.
    fn all<T: Row>(&self, table: Table<T>, prefix: &str) -> Result<Vec<(String, T)>, StoreError> {
        if let Some(rows) = self.in_memory() {
            let rows = rows.range(table.name, prefix);
            return rows
                .map(|(key, saved)| Ok((key.clone(), saved.decode(|bytes| row(table.name, key, bytes))?)))
                .collect();
        }
        let rows = self.range(table.name, prefix)?;
        rows.into_iter().map(|(key, bytes)| row(table.name, &key, &bytes).map(|row| (key, row))).collect()
    }

    fn signed(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.bytes(SIGNED.name, key)
    }

    /// The same, as the type that was saved.
    fn decoded<T: Wire>(&self, key: &str) -> Result<Option<T>, StoreError> {
        let decoded = self.signed(key)?.map(|bytes| wire::decode(&bytes)).transpose();
        decoded.map_err(|source| StoreError::Row { table: SIGNED.name, key: key.into(), source })
    }
}

fn row<T: DeserializeOwned>(table: &'static str, key: &str, bytes: &[u8]) -> Result<T, StoreError> {
    let read = wire::body(bytes, LEVEL).and_then(Growing::read);
    read.map_err(|source| StoreError::Row { table, key: key.into(), source })
}

fn read_bytes(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    Ok(table.get(key)?.map(|value| value.value().to_vec()))
}

fn read_range(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    prefix: &str,
) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
    let mut rows = Vec::new();
    for entry in table.range(prefix..)? {
        let (key, value) = entry?;
        if !key.value().starts_with(prefix) {
            break;
        }
        rows.push((key.value().to_string(), value.value().to_vec()));
    }
    Ok(rows)
}

pub struct View {
    inner: Backend<redb::ReadTransaction, MemoryRows>,
}

impl Read for View {
    fn in_memory(&self) -> Option<&MemoryRows> {
        if let Backend::Memory(rows) = &self.inner { Some(rows) } else { None }
    }

    fn bytes(&self, table: &'static str, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match &self.inner {
            Backend::File(inner) => read_bytes(&inner.open_table(definition(table))?, key),
            Backend::Memory(rows) => Ok(rows.get(table, key).map(|row| row.bytes.clone())),
        }
    }

    fn range(&self, table: &'static str, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        match &self.inner {
            Backend::File(inner) => read_range(&inner.open_table(definition(table))?, prefix),
            Backend::Memory(rows) => {
                Ok(rows.range(table, prefix).map(|(key, row)| (key.clone(), row.bytes.clone())).collect())
            }
        }
    }
}

pub struct Tx {
    inner: Backend<redb::WriteTransaction, MemoryRows>,
    changed: bool,
    timestamped: bool,
    /// The machine, text and operator of each new event. They are logged only once they are saved.
    events_to_log: Vec<(String, String, Option<String>)>,
}

impl Read for Tx {
    fn in_memory(&self) -> Option<&MemoryRows> {
        if let Backend::Memory(rows) = &self.inner { Some(rows) } else { None }
    }

    fn bytes(&self, table: &'static str, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match &self.inner {
            Backend::File(inner) => read_bytes(&inner.open_table(definition(table))?, key),
            Backend::Memory(rows) => Ok(rows.get(table, key).map(|row| row.bytes.clone())),
        }
    }

    fn range(&self, table: &'static str, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        match &self.inner {
            Backend::File(inner) => read_range(&inner.open_table(definition(table))?, prefix),
            Backend::Memory(rows) => {
                Ok(rows.range(table, prefix).map(|(key, row)| (key.clone(), row.bytes.clone())).collect())
            }
        }
    }
}

impl Tx {
    pub fn put<T: Serialize>(&mut self, table: Table<T>, key: &str, value: &T) -> Result<(), StoreError> {
        self.changed = true;
        self.put_timestamp(table, key, value)
    }

    /// Saves a row in which only a timestamp has changed. That keeps the [`Store::revision`].
    pub fn put_timestamp<T: Serialize>(
        &mut self,
        table: Table<T>,
        key: &str,
        value: &T,
    ) -> Result<(), StoreError> {
        let bytes = Growing::write(LEVEL, value);
        self.timestamped = true;
        self.set(table.name, key, Some(&bytes))
    }

    pub fn put_signed(&mut self, key: &str, bytes: &[u8]) -> Result<(), StoreError> {
        self.changed = true;
        self.set(SIGNED.name, key, Some(bytes))
    }

    pub fn delete_signed(&mut self, key: &str) -> Result<(), StoreError> {
        self.delete(SIGNED, key)
    }

    pub fn delete<T>(&mut self, table: Table<T>, key: &str) -> Result<(), StoreError> {
        self.changed = true;
        self.set(table.name, key, None)
    }

    fn set(&mut self, table: &'static str, key: &str, bytes: Option<&[u8]>) -> Result<(), StoreError> {
        match (&mut self.inner, bytes) {
            (Backend::File(inner), Some(bytes)) => {
                drop(inner.open_table(definition(table))?.insert(key, bytes)?)
            }
            (Backend::File(inner), None) => drop(inner.open_table(definition(table))?.remove(key)?),
            (Backend::Memory(rows), _) => rows.set(table, key, bytes),
        }
        Ok(())
    }

    /// Deletes the rows whose key begins with `prefix`.
    pub fn delete_all<T>(&mut self, table: Table<T>, prefix: &str) -> Result<(), StoreError> {
        let rows = self.range(table.name, prefix)?;
        rows.iter().try_for_each(|(key, _)| self.delete(Table::<T>::new(table.name), key))
    }

    /// The next number of the store's only counter. No number is given twice.
    pub fn next_number(&mut self, delegation: u32) -> Result<Number, StoreError> {
        let n = self.get(rows::COUNTERS, "n")?.unwrap_or(0) + 1;
        self.put(rows::COUNTERS, "n", &n)?;
        let generation = generation(self)?;
        Ok(Number { delegation, generation, n })
    }
}

/// The store's generation, which rises with every restore.
pub fn generation(view: &impl Read) -> Result<u32, StoreError> {
    Ok(u32::try_from(view.get(rows::COUNTERS, "generation")?.unwrap_or(0)).unwrap_or(u32::MAX))
}

/// The highest number given so far.
pub fn highest(view: &impl Read, delegation: u32) -> Result<Number, StoreError> {
    let n = view.get(rows::COUNTERS, "n")?.unwrap_or(0);
    Ok(Number { delegation, generation: generation(view)?, n })
}

/// The keys and bytes of all rows, for tests that search them.
#[cfg(test)]
pub(crate) fn dump(view: &View) -> Result<Vec<u8>, StoreError> {
    let mut all = Vec::new();
    for name in rows::TABLES {
        for (key, value) in view.range(name, "")? {
            all.extend_from_slice(key.as_bytes());
            all.extend_from_slice(&value);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
