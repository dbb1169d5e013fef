//! The service of an installed node (`muster-agent node`) and the k3s gate (`muster-agent k3s-gate`).
//!
//! Both work without the provisioner: they use the last manifest, members of the cluster can start k3s, and
//! the node answers `muster status`. Only changes need the provisioner.

use crate::state::{BOOT, Root};
use anyhow::Context;
use k3s::gate;
use run::service;
use tokio::runtime::Runtime;

/// The service's loop, and the commands of the provisioner.
pub mod run;

/// What differs on a machine that keeps its own system.
pub(crate) mod adopted;
/// k3s's files, tokens and unit, and the gate.
pub mod k3s;
/// Installs Kata Containers.
pub mod kata;
/// Facts for the status, and the ports that serve it.
pub mod report;

/// Downloads, and the folders of versions.
pub mod artifacts;
/// What stays the same during a boot.
pub(crate) mod boot_info;
/// systemd's notification protocol.
pub(crate) mod notify;

pub use run::service::STATUS;

/// `muster-agent node`. Runs until SIGTERM.
pub fn run(options: service::Options) -> anyhow::Result<()> {
    runtime()?.block_on(service::run(options))
}

/// `muster-agent k3s-gate`. Runs once before each start of k3s.
pub fn pass_gate(root: &Root) -> anyhow::Result<()> {
    let local = gate::LocalState::read(root).context("reading this node's files")?;
    let boot = root.boot(&root.path(BOOT)).context("reading the boot record")?;
    let address = boot.and_then(|boot| boot.address).map(|cidr| cidr.address);
    let pass = gate::pass(root, local, address, unix_ms() / 1000);
    Ok(runtime()?.block_on(pass)?)
}

fn runtime() -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // Only a few blocking tasks run at once. More threads would waste memory.
    let runtime = builder.enable_all().max_blocking_threads(3).thread_stack_size(512 << 10).build();
    runtime.context("starting the runtime")
}

pub(crate) fn unix_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
