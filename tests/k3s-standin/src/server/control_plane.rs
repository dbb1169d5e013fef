//! Starts the real programs of a server in their order, once its etcd is a voter.

use crate::base::http::Client;
use crate::base::log;
use crate::kubernetes::addons;
use crate::kubernetes::options::Program;
use crate::kubernetes::programs::Kubernetes;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(5);
const PERIOD: Duration = Duration::from_millis(250);

/// Returns when the API answers and the kubelet has started.
pub async fn start(kubernetes: &Kubernetes, api: &Client) -> anyhow::Result<()> {
    kubernetes.start(Program::ApiServer)?;
    kubernetes.start_runtime().await?;
    while !api.get("/readyz", LIMIT).await.is_ok_and(|reply| reply.status == 200) {
        tokio::time::sleep(PERIOD).await;
    }
    log::info("Kube API server is now running");
    kubernetes.start(Program::ControllerManager)?;
    kubernetes.start(Program::Scheduler)?;
    kubernetes.start_node()?;
    while let Err(e) = addons::apply(api).await {
        log::error(&format!("Failed to apply the add-ons: {e:#}"));
        tokio::time::sleep(LIMIT).await;
    }
    Ok(())
}
