//! A rollout of settings gives every kubelet a new limit of pods.

use super::SERVERS;
use rig::cluster::Cluster;
use std::time::Duration;

const MAX_PODS: &str = "77";

/// The order is not checked: on a busy host, a late report of the worker lets a server go first.
pub(super) fn an_option_reaches_one_node_at_a_time(cluster: &Cluster) {
    let client = super::web_client(cluster);
    start_rollout(cluster);
    let mut turns = Vec::new();
    for _ in 0..=SERVERS.len() {
        await_next_trial(cluster, &mut turns);
    }
    await_end_of_rollout(cluster, turns.len());
    let calls = client.end();
    assert!(calls.longest_gap < Duration::from_secs(30), "{calls:?}");
    cluster.note(&format!("rolled out to {turns:?}: {calls:?}"));
}

pub(super) fn start_rollout(cluster: &Cluster) {
    cluster.wait("no earlier trial runs", || find_node_on_trial(cluster).is_none());
    cluster.provisioner.edit(|config| {
        let mut extra = config.get("k3s", "extra").unwrap().as_table().unwrap().clone();
        extra.insert("kubelet-arg".into(), vec![format!("max-pods={MAX_PODS}")].into());
        config.set("k3s", "extra", extra);
    });
    cluster.provisioner.must(&["apply", "--yes"]);
}

/// Waits for the trial of a node that is not in `turns`, and adds it. A trial lasts at least 30 s.
pub(super) fn await_next_trial(cluster: &Cluster, turns: &mut Vec<String>) {
    let before = turns.len();
    cluster.wait("the next node tries the option", || {
        let next = find_node_on_trial(cluster).filter(|name| !turns.contains(name));
        turns.extend(next);
        turns.len() > before
    });
}

pub(super) fn await_end_of_rollout(cluster: &Cluster, nodes: usize) {
    cluster.wait("the last trial has passed, and every kubelet has the option", || {
        find_node_on_trial(cluster).is_none()
            && !cluster.provisioner.status_text().contains("kubelet-arg")
            && count_kubelets_with_option(cluster) == nodes
    });
}

/// Fails if a trial has failed, or if two run at the same time.
pub(super) fn find_node_on_trial(cluster: &Cluster) -> Option<String> {
    let machines = cluster.provisioner.status().machines;
    let with_verdict = |verdict: &str| -> Vec<&String> {
        machines.iter().filter(|it| it.evidence["settings"]["trial"] == verdict).map(|it| &it.name).collect()
    };
    let failed = with_verdict("failed");
    let mut trying = with_verdict("trying");
    assert!(failed.is_empty() && trying.len() <= 1, "failed: {failed:?}, on trial: {trying:?}");
    trying.pop().cloned()
}

pub(super) fn count_kubelets_with_option(cluster: &Cluster) -> usize {
    let nodes = cluster.get(&["nodes"]);
    let nodes = nodes["items"].as_array().into_iter().flatten();
    nodes.filter(|node| node["status"]["capacity"]["pods"] == MAX_PODS).count()
}
