//! Gives containerd the proxy and the CAs of `[image_pulls]`.
//!
//! k3s passes a variable with the prefix `CONTAINERD_` to containerd alone, without the prefix (k3s:
//! pkg/agent/containerd/containerd.go). So etcd, the API server and the kubelet never use the proxy.

use super::config::registration;
use crate::net::route::all_addresses;
use crate::state::{Root, StateError};
use muster_protocol::ids::Cidr;
use muster_protocol::image_pulls::{is_proxy_exception, parse_proxy};
use muster_protocol::k3s::networks::{PODS, Range, SERVICES};
use muster_protocol::k3s::plain;
use muster_protocol::manifest::Manifest;
use muster_protocol::roster::Roster;

const CA_DIRECTORY: &str = "/run/muster/ca";
const CLUSTER_DOMAIN: (&str, &str) = ("cluster-domain", "cluster.local");

/// Writes the CAs, and returns the lines for k3s's environment file.
pub(super) fn prepare_image_pulls(
    root: &Root,
    manifest: &Manifest,
    roster: Option<&Roster>,
) -> Result<String, StateError> {
    if let Some(ca) = &manifest.settings.image_pulls.ca {
        root.write_if_other(&format!("{CA_DIRECTORY}/image-pulls.crt"), ca.as_bytes(), 0o644)?;
    }
    let subnets: Vec<Cidr> = all_addresses().into_iter().map(|port| port.address).collect();
    Ok(format_environment(manifest, roster, &subnets))
}

fn format_environment(manifest: &Manifest, roster: Option<&Roster>, subnets: &[Cidr]) -> String {
    let pulls = &manifest.settings.image_pulls;
    let mut text = String::new();
    if let Some(proxy) = pulls.proxy.as_ref().filter(|url| parse_proxy(url).is_some()) {
        let exceptions = list_proxy_exceptions(manifest, roster, subnets).join(",");
        text = format!(
            "CONTAINERD_HTTP_PROXY={proxy}\nCONTAINERD_HTTPS_PROXY={proxy}\nCONTAINERD_NO_PROXY={exceptions}\n"
        );
    }
    if pulls.ca.is_some() {
        // Unlike `ca_file` in registries.yaml, this covers every registry and the proxy, and keeps a hand-written file.
        text += &format!("CONTAINERD_SSL_CERT_DIR=/etc/ssl/certs:{CA_DIRECTORY}\n");
    }
    text
}

/// Go compares them with the host as it is written in an image's name, and resolves nothing.
fn list_proxy_exceptions(manifest: &Manifest, roster: Option<&Roster>, subnets: &[Cidr]) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    let mut add = |entry: &str| {
        if is_proxy_exception(entry) && !entries.iter().any(|known| known == entry) {
            entries.push(entry.into());
        }
    };
    add(".svc");
    for (option, default) in [CLUSTER_DOMAIN, PODS, SERVICES] {
        let declared = manifest.k3s.shared.iter().find(|(key, _)| plain(key) == option);
        declared
            .map_or(default.into(), |(_, values)| values.join(","))
            .split(',')
            .map(str::trim)
            .for_each(&mut add);
    }
    for Cidr { address, prefix } in subnets.iter().chain(&manifest.network.address) {
        add(&format!("{}/{prefix}", Range::of(*address, *prefix).first));
    }
    add(&registration(manifest));
    for (name, _) in &manifest.k3s.servers {
        add(name.as_str());
    }
    for address in roster.iter().flat_map(|roster| &roster.nodes).filter_map(|node| node.address) {
        add(&address.to_string());
    }
    manifest.settings.image_pulls.no_proxy.iter().for_each(|entry| add(entry));
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use muster_protocol::manifest::Registration;

    #[test]
    fn only_containerd_gets_the_proxy_and_the_cluster_bypasses_it() {
        let mut manifest = Cluster::new().manifest(4);
        assert_eq!(format_environment(&manifest, None, &[]), "");
        manifest.settings.image_pulls.proxy = Some("http://proxy:3128".into());
        manifest.settings.image_pulls.no_proxy = vec![".lan".into(), "a\nK3S_URL=b".into()];
        manifest.k3s.shared = vec![("cluster-cidr".into(), vec!["10.52.0.0/16".into()])];
        manifest.k3s.registration = Registration::Vip([10, 98, 0, 9].into());
        let text = format_environment(&manifest, None, &["10.99.0.14/24".parse().unwrap()]);
        assert!(text.lines().all(|line| line.starts_with("CONTAINERD_")), "{text}");
        let exceptions = "=.svc,cluster.local,10.52.0.0/16,10.43.0.0/16,10.99.0.0/24,10.98.0.9,\
            mini-pc-1,mini-pc-2,mini-pc-3,.lan\n";
        assert!(text.ends_with(exceptions), "{text}");
    }
}
