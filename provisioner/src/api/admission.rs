//! Admission of machines' keys: one at a time, or in an admission window.

use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// How long an admission window may be open.
pub const WINDOW_MINUTES: RangeInclusive<u64> = 1..=24 * 60;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Approve {
    pub key: Fingerprint,
    #[serde(default)]
    pub replace: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AcceptDisk {
    /// The key in the firmware of the machine that has the disk.
    pub machine: Fingerprint,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OpenWindow {
    pub minutes: u64,
}

/// An admission window that is or was open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowRow {
    pub opened_unix_ms: u64,
    pub until_unix_ms: u64,
    pub by: Fingerprint,
    /// Machines whose first key was admitted in it.
    pub taken: Vec<NodeName>,
}
