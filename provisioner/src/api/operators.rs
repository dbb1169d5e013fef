//! Who may use the cluster: administrators and readers.

use muster_protocol::ids::NodeName;
use muster_protocol::keys::{Fingerprint, PublicKey};
use muster_protocol::roster::Access;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AddOperator {
    pub name: String,
    pub key: PublicKey,
    pub access: Access,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RemoveOperator {
    pub key: Fingerprint,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorPart {
    pub name: String,
    pub key: Fingerprint,
    pub access: Access,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OperatorList {
    pub operators: Vec<OperatorPart>,
    /// The nodes that have not confirmed the last removal, and may still accept that key.
    pub unaware_nodes: Vec<NodeName>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "an operator's name has 1 to 64 characters (a-z, A-Z, 0-9, `.`, `_`, `@` and `-`), and starts with a letter or digit"
)]
pub struct BadOperatorName;

/// The name becomes part of a file name, and appears in events.
pub fn parse_operator_name(name: &str) -> Result<String, BadOperatorName> {
    let is_valid = name.len() <= 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c));
    is_valid.then(|| name.into()).ok_or(BadOperatorName)
}
