//! The row of a teardown. The progress of its erases is in their own rows.

use super::{Read, StoreError, Table, Tx};
use crate::api::teardown::{TeardownPhase, TeardownTarget};
use muster_protocol::ids::Number;
use muster_protocol::keys::Fingerprint;
use serde::{Deserialize, Serialize};

const TEARDOWN: Table<TeardownRow> = Table::new("applied");
const KEY: &str = "teardown";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TeardownRow {
    pub phase: TeardownPhase,
    /// What the operator has confirmed.
    pub jobs: Vec<TeardownJob>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TeardownJob {
    pub target: TeardownTarget,
    /// Taken at the confirmation. An adopted machine gets its command under it.
    pub fence: Number,
    /// The machine has reported since the confirmation, so it may have its order.
    pub is_told: bool,
    /// An adopted machine has reported that Muster is removed from it.
    pub is_restored: bool,
    pub failure: Option<String>,
    /// Its erase was ordered before the teardown, so a cancel of the teardown leaves it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_earlier_erase: bool,
}

impl TeardownRow {
    pub fn read(view: &impl Read) -> Result<Option<Self>, StoreError> {
        view.get(TEARDOWN, KEY)
    }

    pub fn save(&self, tx: &mut Tx) -> Result<(), StoreError> {
        tx.put(TEARDOWN, KEY, self)
    }

    pub fn delete(tx: &mut Tx) -> Result<(), StoreError> {
        tx.delete(TEARDOWN, KEY)
    }

    pub fn find_job(&self, key: Fingerprint) -> Option<&TeardownJob> {
        self.jobs.iter().find(|job| job.target.key == key)
    }
}
