//! How an agent reports that something has failed.

use alloc::string::String;
use serde::{Deserialize, Serialize};

/// An error of an agent, as the text that it sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error("{0}")]
pub struct AgentError(pub String);

impl AgentError {
    /// Whether the agent refused an add-on of another release. Released agents send no error code, so these words are
    /// part of the wire format.
    pub fn is_unknown_addon(&self) -> bool {
        self.0.contains("is not built into this agent")
    }
}

impl<T: Into<String>> From<T> for AgentError {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}
