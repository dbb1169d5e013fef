//! Stands in for NVIDIA's device plugin, whose image cannot be pulled here. The Node offers a GPU some seconds after the
//! plugin's pod was scheduled on it. No pod can open that GPU.

use crate::base::http::{Client, HttpError};
use crate::base::log;
use crate::kubelet::heartbeat::{accepted, merge};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const RESOURCE: &str = "nvidia.com/gpu";
const PLUGIN_PODS: &str =
    "/api/v1/namespaces/kube-system/pods?labelSelector=app.kubernetes.io%2Fname%3Dnvidia-device-plugin";
/// In place of the image pull and the kubelet's next update of its Node.
const PLUGIN_START_TIME: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs for ever, because a kubelet that starts may reset the resource.
pub async fn run_device_plugin(api: Client, node: String) {
    loop {
        sleep(POLL_INTERVAL).await;
        if let Err(e) = offer_gpu_if_scheduled(&api, &node).await {
            log::error(&format!("Failed to offer the GPU, will retry: {e}"));
        }
    }
}

async fn offer_gpu_if_scheduled(api: &Client, node: &str) -> Result<(), HttpError> {
    let path = format!("/api/v1/nodes/{node}");
    if api.get(&path, REQUEST_TIMEOUT).await?.json()["status"]["capacity"][RESOURCE] == "1" {
        return Ok(());
    }
    let pods =
        api.get(&format!("{PLUGIN_PODS}&fieldSelector=spec.nodeName%3D{node}"), REQUEST_TIMEOUT).await?;
    accepted(&pods)?;
    if pods.json()["items"][0].is_null() {
        return Ok(());
    }
    sleep(PLUGIN_START_TIME).await;
    let offer = json!({"status": {"capacity": {RESOURCE: "1"}, "allocatable": {RESOURCE: "1"}}});
    accepted(&merge(api, &format!("{path}/status"), &offer).await?)
}
