//! Finds numbers in a node's first report that it cannot have from this store.
//!
//! The counter alone does not show that, because an old copy may have given the same numbers again while the node was off.

use crate::context::Context;
use crate::store::rows::{KEYS, MACHINES, UNANSWERED_SERVERS, UnansweredServer};
use crate::store::{Read, Store, StoreError, highest};
use muster_protocol::hello::HighestSeen;
use muster_protocol::ids::Number;
use muster_protocol::keys::Fingerprint;
use std::collections::{BTreeMap, BTreeSet};

const KEY: &str = "unanswered-servers";

#[derive(Debug, Clone, Copy)]
pub struct ForeignNumber {
    pub heard: Number,
    /// The highest that this store can have given to that node.
    pub own: Number,
}

#[derive(Debug, Default)]
pub struct FirstReports {
    keys_at_start: BTreeSet<Fingerprint>,
    /// The keys that have got no number from this process, with the highest that each can have from this store.
    unanswered: BTreeMap<Fingerprint, Number>,
    /// Their entries are saved, because the provisioner may restart again before they report.
    servers: BTreeSet<Fingerprint>,
    foreign_numbers: BTreeMap<Fingerprint, ForeignNumber>,
}

impl FirstReports {
    pub fn load(cx: &Context, view: &impl Read) -> Result<Self, StoreError> {
        let own = highest(view, cx.online.number)?;
        let keys = view.all(KEYS, "")?.into_iter();
        let mut unanswered: BTreeMap<_, _> = keys.map(|(_, row)| (row.key.fingerprint(), own)).collect();
        let keys_at_start = unanswered.keys().copied().collect();
        // A thaw or a restore has settled those of earlier generations.
        let saved = view.get(UNANSWERED_SERVERS, KEY)?.into_iter().flatten();
        unanswered.extend(
            saved.filter(|it| it.highest.generation == own.generation).map(|it| (it.key, it.highest)),
        );
        let mut servers = BTreeSet::new();
        for server in cx.config.servers() {
            servers.extend(view.get(MACHINES, server.name.as_str())?.and_then(|row| row.key()));
        }
        Ok(Self { keys_at_start, unanswered, servers, ..Self::default() })
    }

    /// Call this before a key gets a manifest, roster, grant or command.
    pub fn note_request(
        &mut self,
        store: &Store,
        key: Fingerprint,
        seen: &HighestSeen,
    ) -> Result<(), StoreError> {
        let Some(&own) = self.unanswered.get(&key) else { return Ok(()) };
        let others =
            self.unanswered.iter().filter(|(other, _)| **other != key && self.servers.contains(other));
        let others: Vec<_> = others.map(|(&key, &highest)| UnansweredServer { key, highest }).collect();
        if store.view()?.get(UNANSWERED_SERVERS, KEY)?.unwrap_or_default() != others {
            store.write(|tx| tx.put(UNANSWERED_SERVERS, KEY, &others))?;
        }
        self.unanswered.remove(&key);
        let heard = seen.manifest.max(seen.fence).max(seen.roster);
        if heard > own {
            self.foreign_numbers.insert(key, ForeignNumber { heard, own });
        }
        Ok(())
    }

    pub fn was_admitted_at_start(&self, key: Fingerprint) -> bool {
        self.keys_at_start.contains(&key)
    }

    pub fn take_foreign_number(&mut self, key: Fingerprint) -> Option<ForeignNumber> {
        self.foreign_numbers.remove(&key)
    }
}
