//! The commands of an OS update: write it to the inactive slot, and reboot into it.

use crate::node::k3s::units;
use crate::node::run::commands::clearance::{QUORUM_TIMEOUT, wait_for_clearance};
use crate::state::Root;
use crate::update::steps::Switch;
use crate::update::systems::Systems;
use crate::update::trial_log;
use anyhow::{Context, anyhow};
use muster_protocol::quorum::stop::{QuorumView, StopPurpose};
use muster_protocol::system::SystemId;
use std::net::SocketAddr;
use tokio::sync::watch;

const OWN_OS: &str = "this machine keeps its own OS\nhint: update it with its package manager";

pub(super) async fn write(
    systems: Option<&Systems>,
    artifacts: Option<SocketAddr>,
    to: SystemId,
    uki_bytes: u64,
) -> anyhow::Result<String> {
    let systems = systems.context(OWN_OS)?;
    systems.write(to, uki_bytes, artifacts.context("no provisioner found")?).await?;
    Ok("the OS update is written".into())
}

pub(super) async fn switch(
    root: &Root,
    systems: Option<&Systems>,
    quorum: watch::Receiver<QuorumView>,
    to: SystemId,
    ready_within_s: u32,
) -> anyhow::Result<String> {
    let systems = systems.context(OWN_OS)?;
    let how = systems.with(move |disk| disk.check_switch(to)).await?;
    if how == Switch::Nothing {
        return Ok("already running this OS version".into());
    }
    wait_for_clearance(quorum, StopPurpose::Change, QUORUM_TIMEOUT)
        .await
        .map_err(|why| anyhow!("not rebooting now, because {why}"))?;
    systems.with(move |disk| disk.switch(how, ready_within_s)).await?;
    units::reboot(root).await?;
    Ok("rebooting".into())
}

/// A restart by command during a trial is a rollback, not an interruption.
pub(super) fn record_restart(root: &Root, systems: Option<&Systems>) {
    if let Some(trial) = systems.and_then(Systems::trial) {
        trial_log::record_rollback(root, &trial, "the operator rebooted it before it was ready".into());
    }
}
