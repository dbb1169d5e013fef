//! The reply to a request that was refused or has failed: problem+json (RFC 9457).

use super::spelling::nearest;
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
    /// Nothing was changed, and the same request may be accepted within this many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_for_s: Option<u16>,
}

/// The message for an undeclared name, with the declared one that was probably meant. The command line also uses it for
/// names that it looks up itself.
pub fn no_such_machine_among(name: impl Display, names: &[&str]) -> String {
    let hint = match nearest(&name.to_string(), names) {
        Some(meant) => format!("did you mean `{meant}`? If you just added `{name}`, run muster apply"),
        None => "if you just added it, run muster apply; muster node list shows all machines".into(),
    };
    format!("the applied cluster.toml has no machine `{name}`\nhint: {hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_name_is_suggested() {
        let said = |name: &str| no_such_machine_among(name, &["mini-pc-1", "mini-pc-4"]);
        assert!(said("minipc-4").contains("hint: did you mean `mini-pc-4`?"));
        assert!(!said("rtx-host").contains("did you mean"));
    }
}
