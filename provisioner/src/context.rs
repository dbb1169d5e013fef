//! What every part of the provisioner reads, and what comes with each request: the time, and who asks.

use crate::cluster::controller::Moment;
use crate::config::checked::Config;
use crate::store::state_dir::StateDir;
use crate::store::{Read, Store, StoreError, highest};
use muster_protocol::keys::{Fingerprint, PublicKey};
use muster_protocol::signed::{OnlineKey, Signed, Statement, Trust};
use std::net::IpAddr;
use std::path::PathBuf;

pub struct Context {
    pub store: Store,
    /// The configuration in force. Only `muster apply` replaces it.
    pub config: Config,
    pub trust: Trust,
    pub online: OnlineKey,
    /// The directory with the files that machines download.
    pub artifacts: PathBuf,
}

impl Context {
    /// The state directory, which contains `artifacts`.
    pub fn state_dir(&self) -> StateDir {
        StateDir::new(self.artifacts.with_file_name(""))
    }

    pub fn sign<T: Statement>(&self, statement: &T) -> Signed<T> {
        Signed::by_online(self.trust.cluster, &self.online, statement)
    }

    /// What the cluster's controller gets with each event.
    pub fn moment(&self, view: &impl Read, now: Now) -> Result<Moment<'_>, StoreError> {
        let newest = highest(view, self.online.number)?;
        Ok(Moment { now_ms: now.mono_ms, now_unix: now.unix(), config: &self.config, newest })
    }
}

/// The time of a request.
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

/// The operator who asks.
#[derive(Debug, Clone, Copy)]
pub struct OperatorId {
    pub key: Fingerprint,
}
