//! What one round of decisions about the cluster gives, and the numbers that it uses.

use super::reasons::Wait;
use super::record::Record;
use muster_protocol::grant::{Action, Start};
use muster_protocol::ids::{NodeName, Number};
use std::collections::BTreeMap;

/// Hands out the fences of new changes. The newest one is saved together with its change.
#[derive(Debug, Clone, Copy)]
pub struct Numbers {
    /// The newest one that was given.
    pub newest: Number,
    /// Random bytes, for the case that a cluster begins.
    pub nonce: [u8; 16],
}

impl Numbers {
    pub fn number(&mut self) -> Number {
        self.newest.n += 1;
        self.newest
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    /// To be saved before anything below is done.
    pub record: Option<Record>,
    pub grants: Vec<(NodeName, Number, Start)>,
    pub commands: Vec<(NodeName, Action)>,
    /// Why a server that would start may not, for status and `explain`.
    pub waiting: BTreeMap<NodeName, Wait>,
    /// What changed, in words, for the event log.
    pub events: Vec<String>,
}

impl Decision {
    pub(super) fn wait(&mut self, name: &NodeName, why: Wait) {
        self.waiting.insert(name.clone(), why);
    }
}
