//! Removes the network of k3s: its bridge, tunnels and routes, and the firewall rules of kube-proxy, flannel and the CNI
//! plugins. Rules and interfaces of others stay.

use crate::node::k3s::gate::local::LocalState;
use crate::program::{Program, RunError};
use crate::state::Root;
use muster_protocol::k3s::{networks::PODS, plain};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TOOL_TIMEOUT: Duration = Duration::from_secs(60);
/// As k3s's own k3s-killall.sh has them.
const LINKS: [&str; 7] =
    ["cni0", "flannel.1", "flannel-v6.1", "flannel-wg", "flannel-wg-v6", "kube-ipvs0", "kube-bridge"];
/// k3s brings its own tools for machines that have none.
const BUNDLED: [&str; 2] =
    ["/var/lib/rancher/k3s/data/current/bin/aux", "/var/lib/rancher/k3s/data/current/bin"];

/// A rule that cannot be removed is logged: it is in memory only, and gone after a restart.
pub(crate) fn remove(root: &Root) {
    let folders = BUNDLED.map(|folder| root.path(folder));
    let ports = std::fs::read_dir("/sys/class/net/cni0/brif").into_iter().flatten().flatten();
    let ports = ports.map(|entry| entry.file_name().to_string_lossy().into_owned());
    for link in ports.chain(LINKS.map(str::to_owned)) {
        if Path::new("/sys/class/net").join(&link).exists() {
            call(&folders, "ip", &["link", "delete", &link], "");
        }
    }
    // With flannel's `host-gw`, these use the machine's own port, so they outlive the links above.
    for network in list_pod_networks(root) {
        let routes = call(&folders, "ip", &["-4", "route", "show", "proto", "boot", "root", &network], "");
        for (pods, node) in find_pod_routes(&routes.unwrap_or_default(), &network) {
            call(&folders, "ip", &["route", "delete", pods, "via", node, "proto", "boot"], "");
        }
    }
    for (save, restore) in [("iptables-save", "iptables-restore"), ("ip6tables-save", "ip6tables-restore")] {
        let Some(rules) = call(&folders, save, &[], "") else { continue };
        if let Some(others) = without_k3s(&rules) {
            call(&folders, restore, &[], &others);
        }
    }
    // kube-proxy's tables, if it uses nftables.
    for family in ["ip", "ip6"] {
        let listed = call(&folders, "nft", &["list", "tables", family], "").unwrap_or_default();
        if listed.lines().any(|line| line.trim_end().ends_with(" kube-proxy")) {
            call(&folders, "nft", &["delete", "table", family, "kube-proxy"], "");
        }
    }
}

fn list_pod_networks(root: &Root) -> Vec<String> {
    let Some(local) = LocalState::read(root).ok().filter(|local| local.saved.started) else {
        return Vec::new();
    };
    let (option, default) = PODS;
    let declared = local.manifest.get().k3s.shared.iter().find(|(key, _)| plain(key) == option);
    let all = declared.map_or(default.into(), |(_, values)| values.join(","));
    all.split(',').map(str::trim).filter(|network| !network.contains(':')).map(String::from).collect()
}

/// The destination and gateway of each route to one node's pods, from the output of `ip route`.
fn find_pod_routes<'a>(routes: &'a str, network: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    routes.lines().filter_map(move |line| {
        let (pods, rest) = line.split_once(" via ")?;
        (pods != network && pods.contains('/')).then_some((pods, rest.split(' ').next()?))
    })
}

/// The output, or `None` if there is no such tool or it failed.
fn call(folders: &[PathBuf], tool: &str, arguments: &[&str], input: &str) -> Option<String> {
    match Program::new(tool, TOOL_TIMEOUT)
        .args(arguments)
        .env("PATH", search_path(folders))
        .input(input)
        .run_blocking()
    {
        Ok(done) if done.status.success() => Some(String::from_utf8_lossy(&done.stdout).into_owned()),
        Ok(done) => {
            let said = String::from_utf8_lossy(&done.stderr);
            tracing::warn!("{tool} {}: {}", arguments.join(" "), said.trim());
            None
        }
        Err(RunError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, tool, "cannot run a tool");
            None
        }
    }
}

/// `PATH` with these directories at its end.
fn search_path(folders: &[PathBuf]) -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let all = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    std::env::join_paths(all.chain(folders.to_vec())).unwrap_or(path)
}

/// The output of `iptables-save` without the chains and rules of k3s, or `None` if it has none.
///
/// nerdctl and podman use CNI plugins, too. These name the network in a comment, and k3s's is `cbr0`.
fn without_k3s(rules: &str) -> Option<String> {
    let of_k3s = rules.lines().filter(|line| line.contains("name: \\\"cbr0\\\""));
    // Each container with ports has a chain of its own.
    let chains: BTreeSet<&str> =
        of_k3s.filter_map(|line| line.rsplit_once(" -j ")).map(|(_, chain)| chain.trim_end()).collect();
    let is_container =
        |line: &str| line.split_whitespace().any(|word| chains.contains(word.trim_start_matches(':')));
    // All networks share the chains that lead there.
    let has_others = rules.lines().any(|line| line.contains("CNI-DN-") && !is_container(line));
    let is_k3s = |line: &&str| {
        line.contains("KUBE-")
            || line.to_ascii_lowercase().contains("flannel")
            || is_container(line)
            || (line.contains("CNI-HOSTPORT-") && !has_others)
    };
    rules.lines().any(|line| is_k3s(&line)).then(|| {
        rules.lines().filter(|line| !is_k3s(line)).fold(String::new(), |text, line| text + line + "\n")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_routes_to_other_nodes_pods_are_deleted() {
        let routes = "10.42.0.0/16 via 10.8.0.1 dev tun0\n10.42.1.0/24 via 10.77.0.12 dev eth0\n\
            10.42.2.0/24 dev wlan0 scope link\n10.42.9.9 via 10.8.0.1 dev tun0\n";
        assert!(find_pod_routes(routes, "10.42.0.0/16").eq([("10.42.1.0/24", "10.77.0.12")]));
    }

    #[test]
    fn dockers_rules_stay() {
        let saved = "*filter\n:INPUT ACCEPT [0:0]\n:DOCKER - [0:0]\n:KUBE-FORWARD - [0:0]\n:FLANNEL-FWD - [0:0]\n\
            -A INPUT -m comment --comment \"kubernetes health check\" -j KUBE-NODEPORTS\n\
            -A FORWARD -o docker0 -j DOCKER\n-A FORWARD -m comment --comment \"flanneld forward\" -j FLANNEL-FWD\nCOMMIT\n";
        let kept = "*filter\n:INPUT ACCEPT [0:0]\n:DOCKER - [0:0]\n-A FORWARD -o docker0 -j DOCKER\nCOMMIT\n";
        assert_eq!(without_k3s(saved).as_deref(), Some(kept));
        assert_eq!(without_k3s(kept), None, "nothing is loaded again without need");
    }
    /// Of a published port, as the CNI plugin `portmap` makes them.
    fn ports(network: &str, chain: &str) -> [String; 3] {
        [
            format!(":{chain} - [0:0]\n"),
            format!(
                "-A CNI-HOSTPORT-DNAT -p tcp -m comment --comment \"dnat name: \\\"{network}\\\" id: \\\"1f\\\"\" -j {chain}\n"
            ),
            format!("-A {chain} -s 10.4.0.0/24 -p tcp -m tcp --dport 80 -j CNI-HOSTPORT-SETMARK\n"),
        ]
    }

    #[test]
    fn rules_of_other_cni_networks_stay() {
        let shared = ":CNI-HOSTPORT-DNAT - [0:0]\n:CNI-HOSTPORT-SETMARK - [0:0]\n";
        let [one, two, three] = ports("cbr0", "CNI-DN-0123");
        let [four, five, six] = ports("bridge", "CNI-DN-4567");
        let masquerade = "-A POSTROUTING -s 10.4.0.2/32 -m comment --comment \"name: \\\"bridge\\\" id: \\\"2e\\\"\" -j CNI-89ab\n";
        let both = format!("*nat\n{shared}{one}{four}{two}{five}{masquerade}{three}{six}COMMIT\n");
        let others = format!("*nat\n{shared}{four}{five}{masquerade}{six}COMMIT\n");
        assert_eq!(without_k3s(&both), Some(others.clone()));
        assert_eq!(without_k3s(&others), None);
        let only_k3s = format!("*nat\n{shared}{one}{two}{masquerade}{three}COMMIT\n");
        assert_eq!(without_k3s(&only_k3s), Some(format!("*nat\n{masquerade}COMMIT\n")));
    }
}
