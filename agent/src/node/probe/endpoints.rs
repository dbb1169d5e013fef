//! Finds the pods of a node that Services use, and marks them as not ready. For its own pods, a node needs only the
//! rights of its kube-proxy and kubelet, so that also works on a worker.

use super::client::{Ask, LIMIT};
use super::{ADMIN, API, KUBELET, Prober, TlsFiles, at, ok};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

const KUBE_PROXY: TlsFiles =
    ["agent/server-ca.crt", "agent/client-kube-proxy.crt", "agent/client-kube-proxy.key"];
const ENDPOINT_SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
const NOT_READY: &str =
    r#"{"status":{"conditions":[{"type":"Ready","status":"False","reason":"NodeReboot"}]}}"#;
const NODE_DELETED: &str =
    r#"{"status":{"conditions":[{"type":"Ready","status":"False","reason":"NodeDeleted"}]}}"#;

impl Prober {
    /// The API paths of the pods on `node` that get requests of a Service. `None` if this server does not list them.
    pub async fn list_serving_pods(&self, server: Ipv4Addr, node: &str) -> Option<BTreeSet<String>> {
        let ask = Ask { limit: 2 * LIMIT, ..Ask::get(at(server, API), ENDPOINT_SLICES) };
        find_serving_pods(&ok(ask.tls(&self.client(KUBE_PROXY)?).await)?, node)
    }

    /// Returns whether it worked. A running kubelet would reverse it.
    pub async fn mark_not_ready(&self, server: Ipv4Addr, pod_path: &str) -> bool {
        self.patch_status(KUBELET, server, pod_path, NOT_READY).await
    }

    /// Marks the pods of another node, as far as the API allows. Only a server has the rights.
    pub async fn withdraw_pods_of(&self, node: &str) {
        for pod in self.list_serving_pods(Ipv4Addr::LOCALHOST, node).await.unwrap_or_default() {
            self.patch_status(ADMIN, Ipv4Addr::LOCALHOST, &pod, NODE_DELETED).await;
        }
    }

    async fn patch_status(&self, identity: TlsFiles, server: Ipv4Addr, pod_path: &str, patch: &str) -> bool {
        let Some(client) = self.client(identity) else { return false };
        let path = format!("{pod_path}/status");
        let ask =
            Ask { json: Some(patch), is_patch: true, changes: true, ..Ask::get(at(server, API), &path) };
        ok(ask.tls(&client).await).is_some()
    }
}

fn find_serving_pods(slices: &[u8], node: &str) -> Option<BTreeSet<String>> {
    let slices: Value = serde_json::from_slice(slices).ok()?;
    let endpoints =
        slices["items"].as_array()?.iter().filter_map(|slice| slice["endpoints"].as_array()).flatten();
    // With `publishNotReadyAddresses`, an endpoint stays `ready` whatever its pod says.
    let serving = endpoints.filter(|it| it["nodeName"] == node && it["conditions"]["serving"] == true);
    Some(serving.filter_map(|endpoint| format_pod_path(&endpoint["targetRef"])).collect())
}

/// Any user of the cluster may have written the reference, so it must not become another path.
fn format_pod_path(reference: &Value) -> Option<String> {
    let is_name = |name: &&str| {
        !name.starts_with('.') && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-.".contains(&c))
    };
    let namespace = reference["namespace"].as_str().filter(is_name)?;
    let name = reference["name"].as_str().filter(is_name)?;
    (reference["kind"] == "Pod").then(|| format!("/api/v1/namespaces/{namespace}/pods/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_this_nodes_serving_pods_are_found_and_each_once() {
        let endpoint = |node, name, serving| {
            let pod = json!({"kind": "Pod", "namespace": "shop", "name": name});
            json!({"nodeName": node, "conditions": {"ready": true, "serving": serving}, "targetRef": pod})
        };
        let slices = json!({"items": [
            {"endpoints": null},
            {"endpoints": [endpoint("a", "web", true), endpoint("b", "other", true), endpoint("a", "db", false)]},
            {"endpoints": [endpoint("a", "web", true), endpoint("a", "x/../../../nodes/a", true), {"nodeName": "a"}]},
        ]});
        let found = find_serving_pods(slices.to_string().as_bytes(), "a").unwrap();
        assert_eq!(Vec::from_iter(found), ["/api/v1/namespaces/shop/pods/web"]);
        assert_eq!(find_serving_pods(br#"{"kind":"Status"}"#, "a"), None);
    }
}
