//! Takes this node's pods out of their Services before a reboot, while they still answer.
//!
//! A reboot evicts nothing, so that pods keep their node and their `emptyDir` volumes. Kubernetes would mark them as not
//! ready only after the node's grace period. The kubelet marks them as ready again when they have restarted.

use super::shutdown::AWAIT_SHUTDOWN;
use crate::node::k3s::gate::local::LocalState;
use crate::node::k3s::{hold, units};
use crate::node::probe::Prober;
use crate::state::Root;
use anyhow::Context;
use muster_protocol::manifest::Manifest;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// If this server ran Kubernetes' controllers, another one takes over only after their lease of 15 s.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(35);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the pods keep answering, until kube-proxy on every node has followed.
const PROXY_DELAY: Duration = Duration::from_secs(3);

/// Stops k3s, unless no Service uses this node or no other server answers.
pub(super) async fn withdraw_from_services(root: &Root, unit: &str) -> anyhow::Result<()> {
    let local = LocalState::read(root)?;
    let manifest = local.manifest.get();
    let prober = Prober::new(root.clone())?;
    if ask_other_servers(&prober, manifest).await.is_none_or(|(_, pods)| pods.is_empty()) {
        return Ok(());
    }
    hold::hold_for(root, AWAIT_SHUTDOWN)?;
    units::stop(unit).await?;
    timeout(WITHDRAW_TIMEOUT, mark_until_unused(&prober, manifest))
        .await
        .context("Services still use them")?;
    sleep(PROXY_DELAY).await;
    Ok(())
}

async fn mark_until_unused(prober: &Prober, manifest: &Manifest) {
    let mut marked = BTreeSet::new();
    loop {
        if let Some((server, pods)) = ask_other_servers(prober, manifest).await {
            if pods.is_empty() {
                return;
            }
            for pod in pods {
                if !marked.contains(&pod) && prober.mark_not_ready(server, &pod).await {
                    marked.insert(pod);
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The first other server that answers, and this node's pods that Services use.
async fn ask_other_servers(prober: &Prober, manifest: &Manifest) -> Option<(Ipv4Addr, BTreeSet<String>)> {
    for (_, server) in manifest.k3s.servers.iter().filter(|(name, _)| *name != manifest.node) {
        if let Some(pods) = prober.list_serving_pods(*server, manifest.node.as_str()).await {
            return Some((*server, pods));
        }
    }
    None
}
