//! The timers of `fast_failover` for etcd and Kubernetes. docs/cluster.md explains the values.
//!
//! A node counts as dead after 20 s. A healthy worker whose server has died must report sooner: its last heartbeat may be
//! 2.5 s old, it gives up the connection after 5 s, and k3s's load balancer dials the dead server for 10 s.
//!
//! The leases of Kubernetes' controllers keep their length, because k3s exits, with etcd, when it loses one.

use crate::state::{Root, StateError};
use muster_protocol::ids::Role;
use muster_protocol::k3s::options::argument_name;
use muster_protocol::k3s::plain;
use muster_protocol::manifest::Manifest;

/// k3s's options with their arguments. Those for etcd are its own defaults.
const SERVER_OPTIONS: [(&str, [&str; 2]); 2] = [
    ("etcd-arg", ["heartbeat-interval=100", "election-timeout=1000"]),
    ("kube-controller-manager-arg", ["node-monitor-period=1s", "node-monitor-grace-period=20s"]),
];

/// The kubelet reads this after k3s's defaults, and before the owner's `config`, which k3s copies to `10-cli-config.conf`.
const KUBELET_DROP_IN: &str = "/var/lib/rancher/k3s/agent/etc/kubelet.conf.d/05-muster-failover.conf";
/// The kubelet renews its lease four times in this period. There is no flag for it.
const KUBELET_CONFIG: &str =
    "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nnodeLeaseDurationSeconds: 10\n";

/// By default, a kubelet and kube-proxy keep their connection to a dead server for 45 s.
const WORKER_ENVIRONMENT: &str = "HTTP2_READ_IDLE_TIMEOUT_SECONDS=2\nHTTP2_PING_TIMEOUT_SECONDS=3\n";

/// Adds the timers to a server's options. The values of a pair depend on each other, so an owner who sets one gets neither.
pub(super) fn add_server_options(options: &mut Vec<(String, Vec<String>)>) {
    for (option, timers) in SERVER_OPTIONS {
        let mut written =
            options.iter().filter(|(key, _)| plain(key) == option).flat_map(|(_, values)| values);
        if written.any(|value| timers.map(argument_name).contains(&argument_name(value))) {
            continue;
        }
        let timers = timers.map(String::from);
        match options.iter_mut().find(|(key, _)| plain(key) == option) {
            Some((_, values)) => values.extend(timers),
            None => options.push((option.into(), timers.into())),
        }
    }
}

/// The lines for k3s's environment. A server needs none, because its kubelet talks to its own API server.
pub(super) fn format_environment(manifest: &Manifest) -> &'static str {
    if manifest.k3s.fast_failover && manifest.role == Role::Worker { WORKER_ENVIRONMENT } else { "" }
}

pub(super) fn write_kubelet_drop_in(root: &Root, manifest: &Manifest) -> Result<(), StateError> {
    if manifest.k3s.fast_failover {
        root.write_if_other(KUBELET_DROP_IN, KUBELET_CONFIG.as_bytes(), 0o600).map(drop)
    } else {
        root.remove(KUBELET_DROP_IN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, scratch};

    #[test]
    fn an_owners_timer_wins_and_other_arguments_stay() {
        for (key, argument, expected) in [
            ("etcd-arg", "--heartbeat-interval=500", "--heartbeat-interval=500"),
            ("etcd-arg+", "election-timeout=9000", "election-timeout=9000"),
            ("etcd-arg+", "log-level=warn", "log-level=warn heartbeat-interval=100 election-timeout=1000"),
        ] {
            let mut options = vec![(key.to_owned(), vec![argument.to_owned()])];
            add_server_options(&mut options);
            assert_eq!(options[0].1.join(" "), expected);
            assert_eq!(
                Vec::from_iter(options.iter().map(|(key, _)| key)),
                [key, "kube-controller-manager-arg"]
            );
        }
    }

    #[test]
    fn switching_them_off_leaves_nothing_on_a_worker() {
        let root = scratch();
        let mut manifest = Manifest { role: Role::Worker, ..Cluster::new().manifest(1) };
        for is_fast in [false, true, false] {
            manifest.k3s.fast_failover = is_fast;
            write_kubelet_drop_in(&root, &manifest).unwrap();
            assert_eq!(root.exists(KUBELET_DROP_IN), is_fast);
            assert_eq!(format_environment(&manifest).contains("HTTP2"), is_fast);
        }
    }
}
