//! Installs the files of k3s and Kata in the background. `round::next` decides when, and so also when to retry.

use crate::clock::uptime_ms;
use crate::console;
use crate::node::run::node_state::NodeState;
use crate::node::run::prepare::{Meter, PrepareError, Prepared, prepare};
use crate::tasks::Task;
use muster_protocol::ids::Number;
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub(super) struct FileInstaller {
    /// Installs the files of the manifest with this number.
    pub(super) task: Task<(Number, Result<Prepared, PrepareError>)>,
    pub(super) meter: Meter,
}

impl FileInstaller {
    pub(super) fn start(&mut self, node: &NodeState, artifacts: Option<SocketAddr>) {
        let (root, manifest) = (node.root.clone(), node.local.manifest.get().clone());
        // After the first start of k3s, only an upgrade may switch versions.
        let (may_replace, meter) = (!node.local.saved.started, self.meter.clone());
        self.task = Task::start_blocking(move || {
            (manifest.number, prepare(&root, &manifest, artifacts, may_replace, &meter))
        });
    }

    /// Records the task's result, unless its manifest has been replaced meanwhile.
    pub(super) fn finish(node: &mut NodeState, manifest: Number, done: &Result<Prepared, PrepareError>) {
        if manifest != node.local.manifest.get().number {
            tracing::info!("the manifest has changed; preparing its files");
            return;
        }
        if let Ok(Prepared { kata, k3s, .. }) = done {
            for (step, span) in kata.iter().map(|kata| ("kata", kata)).chain([("k3s", k3s)]) {
                node.memory.timeline.add(&node.root, step, span.started_ms, span.ended_ms);
            }
        }
        if let Some(line) = node.memory.installed(done, uptime_ms()) {
            console::say(node.root.as_path(), &line);
        }
    }
}
