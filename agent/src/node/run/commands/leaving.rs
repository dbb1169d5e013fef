//! How far an adopted machine has come in leaving the cluster.

use muster_protocol::ids::Number;
use std::time::Duration;
use tokio::time::Instant;

/// How long a machine that leaves the cluster tries to report that it is done.
const REPORT: Duration = Duration::from_secs(60);

/// A command removes Muster from this adopted machine. Until the provisioner knows the result, this service reports,
/// and does nothing else.
#[derive(Debug, Clone, Copy)]
pub(super) struct Leaving {
    pub fence: Number,
    pub done: Option<Instant>,
    pub is_reported: bool,
}

impl Leaving {
    /// If the provisioner does not answer, the agent goes without its knowledge.
    pub(super) fn is_over(self) -> bool {
        self.done.is_some_and(|done| self.is_reported || done.elapsed() > REPORT)
    }
}
