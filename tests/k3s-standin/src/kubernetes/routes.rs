//! Keeps a route to the pods of each other node, in place of flannel. All nodes are on one LAN.

use crate::base::http::Client;
use crate::base::paths::Paths;
use crate::kubernetes::options::API_PORT;
use crate::server::supervisor::internal_ip;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::process::Command;

const PERIOD: Duration = Duration::from_secs(3);
/// Flannel watches the Nodes, so it has the route to a reinstalled node before the first pod there is ready.
const PERIOD_WHILE_NODE_IS_GONE: Duration = Duration::from_millis(500);

/// A range of pod addresses, and the address of its node.
type Route = (String, String);

/// Runs for ever. It uses kube-proxy's certificate, because a kubelet may read only its own Node.
pub fn follow(paths: &Paths, own: &str) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    let agent = paths.agent();
    let api = Client::of_files(
        "127.0.0.1",
        API_PORT,
        &agent.join("server-ca.crt"),
        &agent.join("client-kube-proxy"),
    )?;
    let own = own.to_owned();
    Ok(async move {
        let mut made = BTreeSet::new();
        let mut most_routes = 0;
        loop {
            if let Ok(reply) = api.get("/api/v1/nodes?resourceVersion=0", Duration::from_secs(10)).await
                && reply.status == 200
            {
                // An unplugged cable takes the routes with it.
                made.retain(is_in_kernel);
                let wanted = wanted(&reply.json(), &own);
                for gone in made.extract_if(.., |route| !wanted.contains(route)).collect::<Vec<_>>() {
                    change("del", &gone).await;
                }
                for route in wanted {
                    if !made.contains(&route) && change("replace", &route).await {
                        made.insert(route);
                    }
                }
            }
            most_routes = most_routes.max(made.len());
            let period = if made.len() < most_routes { PERIOD_WHILE_NODE_IS_GONE } else { PERIOD };
            tokio::time::sleep(period).await;
        }
    })
}

fn wanted(nodes: &Value, own: &str) -> BTreeSet<Route> {
    let others =
        nodes["items"].as_array().into_iter().flatten().filter(|node| node["metadata"]["name"] != own);
    let route =
        |node: &Value| Some((node["spec"]["podCIDR"].as_str()?.to_owned(), internal_ip(node)?.to_owned()));
    others.filter_map(route).collect()
}

async fn change(verb: &str, (pods, node): &Route) -> bool {
    let status = Command::new("ip").args(["route", verb, pods, "via", node]).status().await;
    status.is_ok_and(|status| status.success())
}

fn is_in_kernel((pods, _): &Route) -> bool {
    let table = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let network = pods.split('/').next().and_then(|address| address.parse::<Ipv4Addr>().ok());
    network.is_some_and(|it| table.contains(&format!("\t{:08X}\t", u32::from_ne_bytes(it.octets()))))
}
