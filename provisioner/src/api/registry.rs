//! Logins of private container registries.

use muster_protocol::registry::{LoginId, SealedLogin};
use serde::{Deserialize, Serialize};

/// A new password for a registry, encrypted for each node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SetLogin {
    pub host: String,
    pub username: String,
    pub id: LoginId,
    pub logins: Vec<SealedLogin>,
}

/// A registry that wants a login.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistryPart {
    pub host: String,
    pub username: String,
    /// `None`: no password was entered for this user.
    pub login_unix_ms: Option<u64>,
}
