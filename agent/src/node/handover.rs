//! `muster-agent k3s-handover`, which runs before every stop of a k3s server (`ExecStop`).
//!
//! It passes etcd's leadership and the virtual IP on, so that the other servers do not wait for their timeouts.

use crate::node::k3s::gate::local::LocalState;
use crate::node::probe::Prober;
use crate::node::vip;
use crate::state::Root;
use std::time::Duration;

/// How long each step may delay the stop.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Failed steps are only logged, because k3s stops in any case.
pub async fn hand_over(root: &Root) -> anyhow::Result<()> {
    let local = LocalState::read(root)?;
    let leadership = tokio::time::timeout(STEP_TIMEOUT, give_up_leadership(root)).await;
    let address = tokio::time::timeout(STEP_TIMEOUT, vip::release(root, local.manifest.get())).await;
    for (what, result) in [("etcd's leadership", leadership), ("the virtual IP", address)] {
        if let Err(why) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::info!("{what} was not handed over: {why:#}");
        }
    }
    Ok(())
}

async fn give_up_leadership(root: &Root) -> anyhow::Result<()> {
    let prober = Prober::new(root.clone())?;
    match prober.list_connected_followers().await?.iter().find(|member| !member.learner) {
        Some(successor) => prober.move_leader(successor.id).await,
        None => Ok(()),
    }
}
