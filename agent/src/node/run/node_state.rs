//! The state that the parts of the node service share.

use crate::clock::{unix_ms, uptime_ms};
use crate::detect;
use crate::node::boot_info::MachineInfo;
use crate::node::k3s::gate::local::{LocalState, ask_gate};
use crate::node::report::lan::SharedStatus;
use crate::node::report::stages::{BootStages, begins};
use crate::node::run::prepare::Meter;
use crate::node::run::problems::Topic;
use crate::node::run::round::{Memory, Seen};
use crate::node::run::time_sync::limits::ClockFacts;
use crate::node::run::{health, host_files, sandbox};
use crate::state::{CLOCK_IS_GUESS, Root};
use anyhow::Context;
use muster_protocol::quorum::stop::QuorumView;
use muster_protocol::status::{State, Status};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

/// What this node has on its disk, what was observed, and what is remembered between rounds.
pub(super) struct NodeState {
    pub(super) root: Root,
    pub(super) local: LocalState,
    pub(super) machine: MachineInfo,
    pub(super) shared: Arc<SharedStatus>,
    pub(super) seen: Seen,
    pub(super) memory: Memory,
    /// The last round's view of etcd, for the tasks beside the loop.
    pub(super) quorum: watch::Sender<QuorumView>,
}

impl NodeState {
    /// Reads the node's files, writes the host files and prepares the host for Kata.
    pub(super) async fn start(root: Root, boot_record: &Path) -> anyhow::Result<Self> {
        let started_ms = uptime_ms();
        begins(&root, "node");
        let inventory = detect::inventory(root.as_path());
        let local = LocalState::read(&root).context("reading this node's files")?;
        let machine = MachineInfo::read(&root, boot_record, &inventory).context("reading the boot record")?;
        let roster = root.roster(&local.trust).context("reading the roster")?;
        let mut memory =
            Memory { started_ms, timeline: BootStages::load(&root, &machine.boot), ..Memory::default() };
        memory.problems.check(Topic::Numbers, root.mirror_numbers());
        memory.problems.check(Topic::Hosts, host_files::write(&root, local.manifest.get(), &machine.boot));
        if local.manifest.get().kata.is_some() {
            sandbox::load_modules(&root, sandbox::MODPROBE_TIMEOUT).await;
        }
        if let Err(error) =
            sandbox::upgrade_annotations(&root, local.manifest.get(), machine.boot.adopted).await
        {
            tracing::warn!("cannot limit the annotations of Kata pods yet: {error:#}");
        }
        let shared =
            Arc::new(SharedStatus::new(root.clone(), local.trust.clone(), local.key.clone(), inventory));
        if let Some(roster) = roster {
            shared.set_roster(roster.into_inner());
        }
        tracing::info!(node = %local.manifest.get().node, role = %local.manifest.get().role, "starting the node service");
        let quorum = watch::Sender::new(QuorumView::unknown(local.manifest.get().role));
        Ok(Self { root, local, machine, shared, seen: Seen::default(), memory, quorum })
    }

    /// Repeats a write that has failed. Until it succeeds, a revoked SSH key may still work.
    pub(super) fn retry_host_files(&mut self) {
        if self.memory.problems.get(Topic::Hosts).is_some() {
            let written = host_files::write(&self.root, self.local.manifest.get(), &self.machine.boot);
            self.memory.problems.check(Topic::Hosts, written);
        }
    }

    pub(super) fn gather_clock_facts(&self) -> ClockFacts {
        ClockFacts {
            k3s_runs: self.seen.k3s_may_run(),
            is_guess: self.root.exists(CLOCK_IS_GUESS),
            certificates_left_s: self.seen.certificates_end.and_then(|end| end.checked_sub(unix_ms() / 1000)),
            is_adopted: self.machine.boot.adopted,
        }
    }

    /// Whether a k3s that is stopped now could start again.
    pub(super) fn can_start_k3s(&self) -> bool {
        self.seen.system_disk.fault.is_none() && ask_gate(&self.root, &self.local).is_ok()
    }

    /// Builds the status, and records the stage `ready` when the node first reaches it.
    pub(super) fn build_status(&mut self, meter: &Meter) -> Status {
        let (memory, now_ms) = (&mut self.memory, uptime_ms());
        memory.has_kata_files |= meter.has_kata();
        let mut status =
            health::status(&self.machine, &self.local, &self.seen, memory, now_ms, unix_ms() / 1000);
        status.evidence.holds_vip = crate::node::vip::is_held(self.local.manifest.get());
        status.step = meter.read();
        status.evidence.snapshot = Some(self.shared.snapshot_copy());
        if status.state == State::Ready && !memory.was_ready {
            memory.was_ready = true;
            let since = memory.timeline.end_of("joined").unwrap_or(now_ms);
            memory.timeline.add(&self.root, "ready", since, now_ms);
            status.stages = memory.timeline.stages().to_vec();
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::BOOT;
    use crate::testing::{Cluster, a_boot, node};

    /// After an OS update, k3s starts while Kata's files are still being verified.
    #[tokio::test]
    async fn an_older_agent_s_kata_annotations_are_replaced_before_k3s_can_start() {
        let old = "# Written by muster-agent; k3s reads it at each start.\npod_annotations = [\"io.katacontainers.*\"]\n";
        for name in ["config-v3.toml.d/50-kata.toml", "config-v3.toml.tmpl"] {
            let root = node(&Cluster::new(), 4);
            let path = format!("/var/lib/rancher/k3s/agent/etc/containerd/{name}");
            root.write(&path, old.as_bytes(), 0o644).unwrap();
            root.publish(BOOT, &serde_json::to_vec(&a_boot()).unwrap()).unwrap();
            NodeState::start(root.clone(), &root.path(BOOT)).await.unwrap();
            let text = std::fs::read_to_string(root.path(&path)).unwrap();
            assert!(text.contains("hypervisor.default_memory") && !text.contains('*'), "{text}");
        }
    }
}
