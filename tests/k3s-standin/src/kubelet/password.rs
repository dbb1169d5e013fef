//! Checks node passwords. Each node has one in a file. The cluster accepts only the first, until the Node is deleted.
//!
//! The cluster's secret has a salted SHA-256, not scrypt as in the real k3s.

use crate::api::objects::{self, ObjectError, uuid};
use crate::base::paths::write;
use crate::base::pki::sha256_hex;
use crate::etcd::gateway::Gateway;
use serde_json::json;
use std::path::Path;

#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    #[error("node password rejected")]
    Rejected,
    #[error(transparent)]
    Object(#[from] ObjectError),
}

/// Reads /etc/rancher/node/password, or makes it with 32 hexadecimal digits.
pub fn own(file: &Path) -> std::io::Result<String> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            let made = uuid().replace('-', "");
            write(file, 0o600, made.as_bytes())?;
            Ok(made)
        }
        Err(e) => Err(e),
    }
}

pub fn path(node: &str) -> String {
    format!("/api/v1/namespaces/kube-system/secrets/{node}.node-password.k3s")
}

/// Stores the first password of a node, and refuses any other one.
pub async fn ensure(etcd: &Gateway, node: &str, password: &str) -> Result<(), PasswordError> {
    let salt = uuid();
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "k3s.cattle.io/node-password", "immutable": true,
        "metadata": {"name": format!("{node}.node-password.k3s"), "namespace": "kube-system"},
        "data": {"salt": salt, "hash": sha256_hex(format!("{salt}{password}").as_bytes())},
    });
    match objects::create(etcd, &path(node), secret).await {
        Ok(_) => Ok(()),
        Err(ObjectError::Exists) => {
            let kept = objects::get(etcd, &path(node)).await?;
            let salt = kept["data"]["salt"].as_str().unwrap_or_default();
            let same = kept["data"]["hash"] == sha256_hex(format!("{salt}{password}").as_bytes());
            if same { Ok(()) } else { Err(PasswordError::Rejected) }
        }
        Err(e) => Err(e.into()),
    }
}
