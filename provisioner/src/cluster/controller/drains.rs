//! What running drains wait for, and how they are cancelled.
//!
//! An agent stops a drain when its command is no longer sent. An older agent goes on until kubectl gives up.

use super::{Controller, Moment, Unsaved};
use crate::cluster::reasons::Wait;
use muster_protocol::etcd::ServerReport;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::ids::{NodeName, Number};

/// An agent kills kubectl after this time.
const LONGEST_MS: u64 = 310_000;
/// The longest progress that is shown, in characters.
const MAX_PROGRESS: usize = 1024;

/// A drain that was cancelled, and may still evict pods.
#[derive(Debug, Clone)]
pub(super) struct Stopping {
    node: NodeName,
    server: NodeName,
    pub(super) until_ms: u64,
}

impl Controller {
    /// The command that drains this node, and the server that runs it.
    pub fn drain_of(&self, node: &NodeName) -> Option<(Number, &NodeName)> {
        self.drains().find(|(_, drained, _)| *drained == node).map(|(fence, _, server)| (fence, server))
    }

    /// Fence, node and server of each drain that was not answered yet.
    fn drains(&self) -> impl Iterator<Item = (Number, &NodeName, &NodeName)> {
        self.commands.iter().filter_map(|(fence, row)| match &row.action {
            Action::Drain { node, .. } => Some((*fence, node, &row.node)),
            _ => None,
        })
    }

    /// What this command waits for, if it is a drain that runs or has not stopped yet.
    pub fn drain_progress(&self, command: Number) -> Option<String> {
        let drains_on = |server: &NodeName| self.servers.get(server).map(|latest| &latest.report.drains);
        if let Some(Stopping { server, .. }) = self.stopping.get(&command) {
            return Some(match drains_on(server) {
                Some(None) => format!(
                    "the agent on {server} is too old to stop a drain, so evictions continue for up to 5 minutes"
                ),
                Some(Some(_)) | None => format!("waiting for {server} to stop evicting pods"),
            });
        }
        let running = drains_on(&self.commands.get(&command)?.node)?.as_ref()?;
        let waits_for = running.iter().find(|drain| drain.fence == command)?.waits_for.as_ref()?;
        Some(waits_for.chars().take(MAX_PROGRESS).collect())
    }

    /// The same for the status.
    pub(super) fn waiting_drains(&self) -> impl Iterator<Item = (NodeName, Wait)> {
        let stopping = self.stopping.iter().map(|(fence, drain)| (*fence, &drain.node));
        let all = self.drains().map(|(fence, node, _)| (fence, node)).chain(stopping);
        all.filter_map(|(fence, node)| Some((node.clone(), Wait::Drain(self.drain_progress(fence)?))))
    }
}

impl Unsaved {
    /// Does nothing if the node is not being drained.
    pub(super) fn cancel_drain(&mut self, moment: &Moment<'_>, node: &NodeName) {
        let over =
            self.end_commands(|row| matches!(&row.action, Action::Drain { node: of, .. } if of == node));
        for (fence, row) in over {
            let until_ms = moment.now_ms + LONGEST_MS;
            self.next.stopping.insert(fence, Stopping { node: node.clone(), server: row.node, until_ms });
            self.next.outcomes.insert(fence, Err(format!("the drain of {node} was cancelled").into()));
            self.note(Some(node), format!("command {fence} (drain) is cancelled"));
        }
    }

    /// A drain has stopped when its server reports a result, or no longer lists it.
    pub(super) fn note_stopped_drains(
        &mut self,
        server: &NodeName,
        results: &[CommandResult],
        report: &ServerReport,
    ) {
        let may_run = |fence: Number| {
            results.iter().all(|result| result.fence != fence)
                && report.drains.as_ref().is_none_or(|running| running.iter().any(|it| it.fence == fence))
        };
        self.next.stopping.retain(|fence, drain| drain.server != *server || may_run(*fence));
    }
}
