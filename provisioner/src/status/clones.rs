//! Notices that two machines run with one node key, because their boots report in turns.

use crate::context::{Now, Requester};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::InstanceId;
use muster_protocol::keys::Fingerprint;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// How long a clone counts after its last turn. A node reports every five seconds.
const CLONE_LIFETIME_MS: u64 = 60_000;
/// How often an earlier boot must report again. A restored snapshot causes one return, and a delayed report two.
const MIN_RETURNS: u32 = 3;
/// How many boots of one key are remembered.
const MAX_BOOTS: usize = 16;

#[derive(Default)]
pub struct Clones(BTreeMap<Fingerprint, RecentBoots>);

#[derive(Default)]
struct RecentBoots {
    /// The one that has reported last is first.
    boots: Vec<(InstanceId, IpAddr)>,
    returns: u32,
    last_return_ms: u64,
}

/// Two machines that use the same key.
#[derive(Debug, Clone, Copy)]
pub struct ClonePair([IpAddr; 2]);

impl Clones {
    /// Call this only for keys that the store knows, because no entry is ever dropped.
    pub fn note_report(&mut self, now: Now, from: &Requester, boot: InstanceId) {
        let recent = self.0.entry(from.fingerprint()).or_default();
        if recent.boots.iter().skip(1).any(|(earlier, _)| *earlier == boot) {
            recent.returns = recent.count_returns(now).saturating_add(1);
            recent.last_return_ms = now.mono_ms;
        }
        recent.boots.retain(|(earlier, _)| *earlier != boot);
        recent.boots.insert(0, (boot, from.address));
        recent.boots.truncate(MAX_BOOTS);
    }

    pub fn find(&self, now: Now, key: Fingerprint) -> Option<ClonePair> {
        let recent = self.0.get(&key).filter(|recent| recent.count_returns(now) >= MIN_RETURNS)?;
        let [(_, one), (_, other)] = *recent.boots.first_chunk()?;
        Some(ClonePair([one.min(other), one.max(other)]))
    }
}

impl RecentBoots {
    fn count_returns(&self, now: Now) -> u32 {
        if now.mono_ms.saturating_sub(self.last_return_ms) <= CLONE_LIFETIME_MS { self.returns } else { 0 }
    }
}

impl ClonePair {
    pub fn to_condition(self) -> Condition {
        let Self([one, other]) = self;
        let message = format!(
            "two machines run as this node, at {one} and {other}, so it is neither reinstalled nor erased"
        );
        ConditionCode::Cloned.because(message).with_hint("turn the clone off, and wait a minute")
    }
}
