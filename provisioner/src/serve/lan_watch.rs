//! Gives all servers the same recent snapshot of this host's network.
//!
//! Leases change, VPNs connect, and USB adapters come back with another index. So every server asks again regularly.

use crate::host_network::lan::Lan;
use crate::host_network::read::read_lan;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How often each server asks for the snapshot.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How long a snapshot is reused. The servers ask at about the same time.
const MAX_AGE: Duration = Duration::from_millis(250);
/// A router with a huge table reads it less often.
const AGE_PER_ROUTE: Duration = Duration::from_millis(1);

/// Clones share the snapshot.
#[derive(Debug, Clone)]
pub struct LanWatch(Arc<Mutex<LastSnapshot>>);

#[derive(Debug)]
struct LastSnapshot {
    lan: Arc<Lan>,
    read_at: Instant,
    neighbours: Vec<Ipv4Addr>,
}

impl LanWatch {
    /// See [`Lan::new`] for `neighbours`.
    pub fn new(interface: &str, neighbours: Vec<Ipv4Addr>) -> io::Result<Self> {
        let lan = Arc::new(read_lan(interface, &neighbours)?);
        Ok(Self(Arc::new(Mutex::new(LastSnapshot { lan, read_at: Instant::now(), neighbours }))))
    }

    pub(super) fn set_neighbours(&self, neighbours: Vec<Ipv4Addr>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).neighbours = neighbours;
    }

    pub(super) fn current(&self) -> Arc<Lan> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.read_at.elapsed() > MAX_AGE + AGE_PER_ROUTE * last.lan.host.routes.len() as u32 {
            last.read_at = Instant::now();
            match read_lan(&last.lan.interface, &last.neighbours) {
                Ok(lan) => last.lan = Arc::new(lan),
                Err(error) => tracing::warn!(%error, "cannot read this host's addresses and routes"),
            }
        }
        Arc::clone(&last.lan)
    }
}
