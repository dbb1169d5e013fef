//! How a node joins, or is replaced, removed or upgraded. Only one server changes at a time; workers do not
//! wait for each other.
//!
//! Each kind of change has a pure function: from the servers' reports and the time, it returns what the
//! change needs next. `membership` has the result saved before anybody acts on it.

/// Answers to commands move a change on.
pub mod answers;
/// Whether the cluster can do without what is on a node's disk.
pub mod disk_write;
/// The first server makes the cluster.
pub mod init;
/// A further server joins.
pub mod join;
/// Whether a node is ready again.
mod readiness;
/// A node leaves, and another disk or machine takes its place.
pub mod replace;
/// A node restarts into another system.
pub mod system;
/// A node changes to other versions of k3s and Kata.
pub mod upgrade;

use super::phases::Work;
use super::reasons::{Wait, releases};
use super::record::Change;
use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::grant::{Action, Start};
use muster_protocol::ids::NodeName;

/// What a change needs next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Nothing can be done now, for this reason.
    Wait(Wait),
    /// The node goes on by itself.
    Continue,
    /// Give a node's agent this command.
    Command(NodeName, Action),
    /// The replaced server is reinstalled and may join.
    Join,
    /// The node may start k3s.
    Grant(Start),
    /// The cluster is made.
    Made(ClusterIdentity),
    /// It is over. The text is for the event log.
    Done(String),
}

/// How far a change has come, and what it needs next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub work: Work,
    pub next: Next,
}

/// `Ok` ends the phase.
fn advance(change: &Change, to_do: Result<(), Next>, is_worker: bool) -> Step {
    match (to_do, change.work.next(is_worker)) {
        (Ok(()), Some(work)) => Step { work, next: Next::Continue },
        (Ok(()), None) => Step { work: change.work.clone(), next: Next::Done(done(change)) },
        (Err(next), _) => Step { work: change.work.clone(), next },
    }
}

fn done(change: &Change) -> String {
    let node = &change.node;
    match &change.work {
        Work::Init { .. } | Work::Join { .. } => format!("{node} has joined"),
        Work::Replace { .. } => format!("{node} was replaced"),
        Work::Remove { .. } => format!("{node} was removed from the cluster"),
        Work::Upgrade { to, .. } => format!("{node} runs {}", releases(to)),
        Work::System { to, fell_back: false, .. } => format!("{node} runs the OS image {}", to.version),
        Work::System { to, .. } => {
            format!("{node} rolled back from the OS image {}, so the rollout has stopped", to.version)
        }
    }
}
