//! The time limits of a run.

use std::time::Duration;

/// How long each part may take.
#[derive(Debug, Clone)]
pub(super) struct Limits {
    /// For all checks together.
    pub(super) checks: Duration,
    /// For a Kata pod with a warning to start on a node that runs other pods. Without one, it may only be slow.
    pub(super) kata_start: Duration,
    /// Then for removing the namespace.
    pub(super) cleanup: Duration,
    /// For a namespace to appear if its request was interrupted.
    pub(super) late: Duration,
    /// The pause between two looks at the pods.
    pub(super) poll: Duration,
    /// How often a run shows that it is alive.
    pub(super) heartbeat: Duration,
}
