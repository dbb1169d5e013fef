//! Remembers the port for downloads. Once Muster has left port 80 to a web server, it stays away from it, even if it
//! starts first after a reboot.

use super::rows::COUNTERS;
use super::{Read, Store, StoreError};
use muster_protocol::beacon::DEFAULT_HTTP_PORT;

const PORT: &str = "http-port";
const SINCE: &str = "http-port-since";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavedHttpPort {
    pub number: u16,
    /// When it last changed. It is 0 if it has always been the default.
    pub since_unix_ms: u64,
}

impl SavedHttpPort {
    pub fn read(view: &impl Read) -> Result<Self, StoreError> {
        let number = view.get(COUNTERS, PORT)?.and_then(|port| port.try_into().ok());
        Ok(Self {
            number: number.unwrap_or(DEFAULT_HTTP_PORT),
            since_unix_ms: view.get(COUNTERS, SINCE)?.unwrap_or(0),
        })
    }

    pub fn save(self, store: &Store) -> Result<(), StoreError> {
        store.write(|tx| {
            tx.put(COUNTERS, PORT, &self.number.into())?;
            tx.put(COUNTERS, SINCE, &self.since_unix_ms)
        })
    }
}
