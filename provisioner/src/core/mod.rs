//! Owns the store, the configuration and the keys. `serve` passes each request on, with the time. The answer
//! is saved before it is returned.
//!
//! Nothing here waits for I/O other than the store's. The last status of each machine is only in memory. What
//! was promised to machines is in the store, and so is the trace of each one's last network boot.

/// A machine is switched on: which boot file it gets, and whether it boots, is installed, or waits.
pub mod power_on;

/// A machine is installed: what that needs, and the signed orders for it.
pub mod install;

/// Gives events to the cluster's controller, and saves what it decides.
mod cluster;

/// Running nodes: what they report, and what they are told to run and to do.
pub mod nodes;

/// What is known about each machine, and how it is shown.
pub mod status;

/// What an operator asks for.
pub mod operator;

/// Backups of the provisioner, and what stops an old copy of it or a second one.
pub mod recovery;

use crate::cluster::controller::{Controller, Event};
use crate::config::meant::Config;
use crate::store::rows::{AdmittedKey, COUNTERS, HOME, KEYS, KeyRow, MACHINES, MachineRow, OPERATORS};
use crate::store::{Read, Store, StoreError, Tx};
use muster_protocol::ids::{Mac, NodeName};
use muster_protocol::keys::{Fingerprint, PublicKey};
use muster_protocol::roster::Operator;
use muster_protocol::signed::{OnlineKey, Trust};
use muster_protocol::wire::Undecodable;
use nodes::manifest::roster_changed;
use power_on::boot_log::BootLog;
use recovery::backup::Backups;
use recovery::freeze::Alarms;
use status::live::LiveStatus;
use status::timeline::Traces;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

/// The moment of a question.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// Since this process started.
    pub mono_ms: u64,
    pub unix_ms: u64,
    /// The clock is synchronised, or declared to be right: it may be signed.
    pub clock: bool,
}

impl Now {
    pub fn unix(&self) -> u64 {
        self.unix_ms / 1000
    }
}

/// Who asks, as TLS proved it.
#[derive(Debug, Clone, Copy)]
pub struct Requester {
    pub key: PublicKey,
    pub address: IpAddr,
}

impl Requester {
    pub fn fingerprint(&self) -> Fingerprint {
        self.key.fingerprint()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    #[error("the store")]
    Store(#[from] StoreError),
    #[error("the saved membership record cannot be read: {0}")]
    Record(Undecodable),
    #[error("a saved statement cannot be read: {0}")]
    Saved(#[from] Undecodable),
    #[error(
        "the store belongs to another cluster than the keys\nhint: --state names one directory with both"
    )]
    OtherCluster,
    #[error("the system gives no random bytes")]
    Random,
    #[error("cannot make a backup")]
    Backup(#[from] crate::recovery::backup::BackupError),
}

/// What `Core` is made from.
pub struct CoreParts {
    pub store: Store,
    pub config: Config,
    pub trust: Trust,
    pub online: OnlineKey,
    pub artifacts: PathBuf,
}

pub struct Core {
    store: Store,
    config: Config,
    trust: Trust,
    online: OnlineKey,
    artifacts: PathBuf,
    live: BTreeMap<NodeName, LiveStatus>,
    /// Which machine an unadmitted key said it is; for its reports.
    named: BTreeMap<Fingerprint, NodeName>,
    cluster: Controller,
    traces: Traces,
    boot_log: BootLog,
    undeclared: crate::boot::seen::UndeclaredMachines,
    alarms: Alarms,
    backups: Backups,
    /// When the admission window ends, on the monotonic clock.
    window_ends_ms: Option<u64>,
}

/// How often the time is remembered.
const TIME_EVERY_S: u64 = 600;
/// Unadmitted keys whose names are remembered; the rest must say hello again.
const NAMED: usize = 4096;

impl Core {
    pub fn open(parts: CoreParts) -> Result<Self, CoreError> {
        let CoreParts { store, config, trust, online, artifacts } = parts;
        let view = store.view()?;
        if view.get(HOME, "home")?.is_none_or(|home| home.cluster != trust.cluster) {
            return Err(CoreError::OtherCluster);
        }
        let cluster = cluster::load(&view)?;
        let traces = Traces::load(&view)?;
        // The configuration may be another one than at the last start.
        store.write(roster_changed)?;
        Ok(Self {
            store,
            config,
            trust,
            online,
            artifacts,
            live: BTreeMap::new(),
            named: BTreeMap::new(),
            cluster,
            traces,
            boot_log: BootLog::default(),
            undeclared: crate::boot::seen::UndeclaredMachines::default(),
            alarms: Alarms::default(),
            backups: Backups::default(),
            window_ends_ms: None,
        })
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    pub fn online(&self) -> &OnlineKey {
        &self.online
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    pub fn operators(&self) -> Result<Vec<Operator>, CoreError> {
        Ok(self.store.view()?.get(OPERATORS, "operators")?.unwrap_or_default())
    }

    /// Whether this key was admitted, or is an operator's.
    pub fn knows(&self, key: &PublicKey) -> Result<bool, CoreError> {
        Ok(name_of(&self.store.view()?, key)?.is_some() || self.is_operator(key)?)
    }

    pub fn is_operator(&self, key: &PublicKey) -> Result<bool, CoreError> {
        Ok(self.operators()?.iter().any(|operator| operator.key == *key))
    }

    /// Once a second: time passes for what is remembered and for the cluster.
    pub fn tick(&mut self, now: Now) -> Result<(), CoreError> {
        self.traces.save(&self.store)?;
        self.note_time(now)?;
        self.window(now)?;
        self.back_up(now);
        let facts = self.facts(now)?;
        self.happens(now, Event::Tick(&facts))
    }

    /// Remembers the time now and then: a clock that later is below it is not believed.
    fn note_time(&self, now: Now) -> Result<(), CoreError> {
        self.store.write(|tx| {
            let known = tx.get(COUNTERS, "unix")?.unwrap_or(0);
            if now.clock && now.unix() > known + TIME_EVERY_S {
                tx.put(COUNTERS, "unix", &now.unix())
            } else {
                Ok(())
            }
        })?;
        Ok(())
    }

    /// The earliest that it can be now.
    pub fn earliest(&self) -> Result<u64, CoreError> {
        let known = self.store.view()?.get(COUNTERS, "unix")?.unwrap_or(0);
        Ok(known.max(self.trust.build_epoch))
    }

    fn note_name(&mut self, key: Fingerprint, name: &NodeName) {
        if self.named.len() >= NAMED && !self.named.contains_key(&key) {
            self.named.clear();
        }
        self.named.insert(key, name.clone());
    }
}

/// The row of a declared machine; a machine never heard of has an empty one.
fn machine_row(view: &impl Read, name: &NodeName) -> Result<MachineRow, StoreError> {
    Ok(view.get(MACHINES, name.as_str())?.unwrap_or_default())
}

fn admitted(view: &impl Read) -> Result<Vec<KeyRow>, StoreError> {
    Ok(view.all(KEYS, "")?.into_iter().map(|(_, row)| row).collect())
}

/// The machine that this key was admitted for.
fn name_of(view: &impl Read, key: &PublicKey) -> Result<Option<NodeName>, StoreError> {
    let row = view.get(KEYS, &key.fingerprint().to_string())?;
    Ok(row.filter(|row| row.key == *key).map(|row| row.name))
}

/// Admits a key, in place of the one before.
fn admit(
    tx: &mut Tx,
    name: &NodeName,
    row: &mut MachineRow,
    admitted: AdmittedKey,
) -> Result<(), StoreError> {
    if let Some(old) = row.admitted {
        tx.delete(KEYS, &old.key.fingerprint().to_string())?;
    }
    row.admitted = Some(admitted);
    row.pending.retain(|pending| pending.key != admitted.key);
    let key = KeyRow { name: name.clone(), key: admitted.key };
    tx.put(KEYS, &admitted.key.fingerprint().to_string(), &key)?;
    roster_changed(tx)
}

/// MAC addresses by which a machine is declared or was seen.
fn macs_of(config: &Config, row: &MachineRow, name: &NodeName) -> Vec<Mac> {
    let declared = config.machine(name).into_iter().flat_map(|machine| machine.macs.iter().copied());
    let seen = row.inventory.iter().flat_map(|inventory| inventory.nics.iter().map(|nic| nic.mac));
    declared.chain(seen).collect()
}

#[cfg(test)]
mod tests;
