//! The commands of an OS update: write it to the inactive slot, and reboot into it.

use crate::node::k3s::units;
use crate::node::run::commands::upgrade;
use crate::state::Root;
use crate::update::steps::Switch;
use crate::update::systems::Systems;
use crate::update::trial_log;
use anyhow::{Context, ensure};
use muster_protocol::etcd::OwnMember;
use muster_protocol::system::SystemId;
use std::net::SocketAddr;
use tokio::sync::watch;

const OWN_OS: &str = "this machine keeps its own system\nhint: update it with its own tools";

pub(super) async fn write(
    systems: Option<&Systems>,
    artifacts: Option<SocketAddr>,
    to: SystemId,
    uki_bytes: u64,
) -> anyhow::Result<String> {
    let systems = systems.context(OWN_OS)?;
    systems.write(to, uki_bytes, artifacts.context("no provisioner is known")?).await?;
    Ok("the system is written".into())
}

pub(super) async fn switch(
    root: &Root,
    systems: Option<&Systems>,
    own: watch::Receiver<Option<OwnMember>>,
    to: SystemId,
    ready_within_s: u32,
) -> anyhow::Result<String> {
    let systems = systems.context(OWN_OS)?;
    let how = systems.with(move |disk| disk.check_switch(to)).await?;
    if how == Switch::Nothing {
        return Ok("it runs this system".into());
    }
    ensure!(
        upgrade::wait_for_quorum(own, upgrade::PATIENCE).await,
        "this server does not restart now, because etcd would have no quorum without this server"
    );
    systems.with(move |disk| disk.switch(how, ready_within_s)).await?;
    units::reboot(root).await?;
    Ok("it restarts".into())
}

/// A restart by command during a trial is a rollback, not an interruption.
pub(super) fn record_restart(root: &Root, systems: Option<&Systems>) {
    if let Some(trial) = systems.and_then(Systems::trial) {
        trial_log::record_rollback(root, &trial, "the operator restarted it before it was ready".into());
    }
}
