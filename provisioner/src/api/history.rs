//! What happened to machines: events, boot stages and boot attempts, and why a machine does not boot.

use muster_protocol::keys::Fingerprint;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRow {
    pub at_unix_ms: u64,
    pub what: String,
    /// The operator who caused it, if any.
    #[serde(default)]
    pub by: Option<Fingerprint>,
    /// That operator's name at the time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
}

/// A finished step of a boot, with its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageRow {
    pub step: String,
    pub at_unix_ms: u64,
    pub ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The boot that it belongs to. Empty for what the provisioner saw before the agent's first message.
    #[serde(default)]
    pub boot: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootLine {
    /// The last time.
    pub at_unix_ms: u64,
    /// TFTP and HTTP know only the address.
    pub mac: Option<String>,
    pub from: String,
    pub what: String,
    pub times: u64,
}

/// A machine that netboots and is not declared.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UndeclaredPart {
    pub mac: String,
    pub firmware: String,
    pub times: u64,
    pub last_unix_ms: u64,
}

/// Undeclared machines that have recently asked to boot, and got no answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnknownMachines {
    pub count: usize,
    /// Only the newest few.
    pub macs: Vec<String>,
    /// How many of them have asked for a BIOS boot.
    pub bios_count: usize,
    /// The newest of those.
    pub bios_macs: Vec<String>,
}

impl UnknownMachines {
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// The reply to `muster node explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    pub name: String,
    /// The furthest that it came, and what that means.
    pub verdict: String,
    /// What to look at next.
    pub next: Vec<String>,
    pub events: Vec<EventRow>,
    /// `None` from releases up to 0.2.0, so ask [`Self::has_findings`].
    #[serde(default)]
    pub needs_attention: Option<bool>,
}

impl Explanation {
    /// The only entry of `next` if the machine has no problem. Releases up to 0.2.0 take their exit code from this text.
    pub const NOTHING_MISSING: &str = "nothing is missing";

    pub fn has_findings(&self) -> bool {
        self.needs_attention.unwrap_or_else(|| self.next != [Self::NOTHING_MISSING])
    }
}
