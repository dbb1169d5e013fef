//! The commands that write a new system and restart into it.

use crate::node::k3s::units;
use crate::node::run::commands::CommandContext;
use crate::node::run::upgrade;
use crate::update::steps::Switch;
use crate::update::systems::Systems;
use anyhow::{Context, ensure};
use muster_protocol::system::SystemId;

pub(super) async fn write(context: &CommandContext, to: SystemId, uki_bytes: u64) -> anyhow::Result<String> {
    let systems = systems(context)?;
    systems.write(to, uki_bytes, context.artifacts.context("no provisioner is known")?).await?;
    Ok("the system is written".into())
}

pub(super) async fn switch(
    context: &CommandContext,
    to: SystemId,
    ready_within_s: u32,
) -> anyhow::Result<String> {
    let systems = systems(context)?;
    let how = systems.with(move |disk| disk.check_switch(to)).await?;
    if how == Switch::Nothing {
        return Ok("it runs this system".into());
    }
    ensure!(
        upgrade::wait_for_quorum(context.own.clone(), upgrade::PATIENCE).await,
        "this server does not restart now, because etcd would have no quorum without this server"
    );
    systems.with(move |disk| disk.switch(how, ready_within_s)).await?;
    units::reboot(&context.root).await?;
    Ok("it restarts".into())
}

fn systems(context: &CommandContext) -> anyhow::Result<&Systems> {
    context.systems.as_ref().context("this machine keeps its own system\nhint: update it with its own tools")
}
