//! Install orders, and what `muster plan` shows.

use muster_protocol::order::PlanId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Install {
    #[serde(default)]
    pub plan: Option<PlanId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Installed {
    pub order: String,
    /// `empty`, or the plan ID.
    pub wipe: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanPart {
    pub name: String,
    pub role: String,
    pub class: String,
    /// What happens at its next hello, in words.
    pub next: String,
    /// It was never installed, and waits for `muster node install`.
    #[serde(default)]
    pub needs_order: bool,
    pub disks: Vec<DiskPart>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskPart {
    pub name: String,
    pub model: Option<String>,
    pub serial: Option<String>,
    pub wwn: Option<String>,
    /// The bus path, if it has neither a serial number nor a WWN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    pub size_bytes: u64,
    pub removable: bool,
    /// `None`: not looked at.
    pub empty: Option<bool>,
    pub found: Vec<String>,
    /// Confirms this disk with what is on it now.
    pub plan_id: Option<String>,
    /// The mount point, if it is a data disk. Then it has no plan ID.
    #[serde(default)]
    pub data_disk: Option<String>,
    /// The rule in cluster.toml means this one.
    pub chosen: bool,
}
