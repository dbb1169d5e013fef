//! The reply to a request that was refused or has failed: problem+json (RFC 9457).

use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// Why a request was refused or has failed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Problem {
    pub title: String,
    #[serde(default)]
    pub status: u16,
    #[serde(default)]
    pub hint: Option<String>,
}

/// The message for an undeclared name. The command line also uses it for names that it looks up itself.
pub fn no_such_machine(name: impl Display) -> String {
    format!(
        "the applied cluster.toml has no machine `{name}`\nhint: if you just added it, run muster apply; muster node list shows all machines"
    )
}
