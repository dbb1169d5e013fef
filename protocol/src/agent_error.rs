//! How an agent reports that something has failed.

use alloc::string::String;
use serde::{Deserialize, Serialize};

/// An error of an agent, as the text that it sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error("{0}")]
pub struct AgentError(pub String);

impl AgentError {
    /// Reduces the log of a failed `kubectl drain` to its last line, which names a pod. Older agents send all of it,
    /// after the names of budgets that may not be involved.
    #[must_use]
    pub fn without_kubectl_log(&self) -> Self {
        let log = self.0.split_once("k3s kubectl").map(|(_, log)| log);
        match log.and_then(|log| log.lines().last()) {
            Some(last) => Self(alloc::format!("kubectl drain: {}", last.trim_start_matches([':', ' ']))),
            None => self.clone(),
        }
    }
}

impl<T: Into<String>> From<T> for AgentError {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}
