//! Labels, taints, drains, and the removal of a node.

use super::{Cluster, GPU_HOST, WORKER, taints};
use std::time::Duration;

const WAITS: &str = "trap 'exit 0' TERM; sleep inf & wait";

/// Muster changes a Node's labels at most once a minute, so other checks run `meanwhile`.
pub(super) fn labels_and_taints_follow_the_file(cluster: &Cluster, meanwhile: impl FnOnce()) {
    let provisioner = &cluster.provisioner;
    // A kubelet may not set the first label by itself.
    let declared = toml::toml! {
        labels = { "node-role.kubernetes.io/worker" = "true", zone = "a" }
        taints = ["dedicated=ml:PreferNoSchedule"]
    };
    let marks = || {
        let node = cluster.get(&["node", WORKER]);
        let has = |label: &str| node["metadata"]["labels"][label].is_string();
        [
            has("node-role.kubernetes.io/worker"),
            has("zone"),
            taints(&node).contains(&"dedicated"),
            has("mine"),
        ]
    };
    cluster.kubectl(&["label", "node", WORKER, "mine=yes"]);
    provisioner.edit(|config| config.machine(WORKER).extend(declared.clone()));
    provisioner.must(&["apply", "--yes"]);
    cluster.wait("the Node has the file's labels and taint", || marks() == [true; 4]);
    provisioner.edit(|config| config.machine(WORKER).retain(|key, _| !declared.contains_key(key)));
    provisioner.must(&["apply", "--yes"]);
    meanwhile();
    cluster.wait("only the operator's own label is left", || marks() == [false, false, false, true]);
}

pub(super) fn a_drain_moves_pods_and_spares_those_without_a_controller(cluster: &Cluster) {
    let provisioner = &cluster.provisioner;
    let on_worker = format!("--field-selector=spec.nodeName={WORKER}");
    let pods = || cluster.get(&["pods", &on_worker])["items"].as_array().unwrap().len();
    let is_cordoned = || cluster.get(&["node", WORKER])["spec"]["unschedulable"] == true;
    cluster.run_pod("bare", WORKER, WAITS);
    let client = super::web_client(cluster);
    let before = pods();
    assert!(before > 1, "a replica runs there, too");

    let refusal = provisioner.refused(&["node", "drain", WORKER]);
    assert!(refusal.contains("default/bare"), "{refusal}");
    assert_eq!(pods(), before);

    provisioner.must(&["node", "drain", WORKER, "--force"]);
    assert!(is_cordoned());
    assert_eq!(pods(), 0);
    cluster.wait("all replicas run on other nodes", || {
        cluster.get(&["deployment", "web"])["status"]["readyReplicas"] == 6
    });
    let calls = client.end();
    assert!(calls.longest_gap < Duration::from_secs(30), "{calls:?}");
    provisioner.must(&["node", "uncordon", WORKER]);
    assert!(!is_cordoned());
    cluster.note(&format!("drained: {calls:?}"));
}

pub(super) fn a_removed_node_leaves_no_pod_behind(cluster: &Cluster) {
    let machine = cluster.container(GPU_HOST);
    let shims = || {
        let program = |pid: &i32| std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        let is_shim = |pid: &i32| program(pid).to_string_lossy().contains("containerd-shim");
        machine.netns.pids().unwrap().into_iter().filter(is_shim).count()
    };
    // A drain leaves the pods of a DaemonSet running.
    cluster.apply(&format!(
        "apiVersion: apps/v1\nkind: DaemonSet\nmetadata: {{name: stays}}\nspec:\n  selector: {{matchLabels: {{app: stays}}}}\n  \
         template:\n    metadata: {{labels: {{app: stays}}}}\n    spec:\n      tolerations: [{{operator: Exists}}]\n      \
         nodeSelector: {{kubernetes.io/hostname: {GPU_HOST}}}\n      \
         containers: [{{name: stays, image: 'muster.test/busybox:1', command: [sleep, inf]}}]\n"
    ));
    cluster.kubectl(&["create", "service", "clusterip", "stays", "--tcp=80"]);
    cluster.wait("a Service uses the DaemonSet's pod", || {
        let slices = cluster.get(&["endpointslices", "-l", "kubernetes.io/service-name=stays"]);
        slices["items"][0]["endpoints"][0]["conditions"]["ready"] == true
    });
    assert!(shims() > 0);

    cluster.provisioner.must(&["node", "remove", GPU_HOST, "--wait", "--yes"]);
    let nodes = cluster.kubectl(&["get", "nodes", "-o", "name"]);
    assert!(nodes.contains(WORKER) && !nodes.contains(GPU_HOST), "{nodes}");
    assert_eq!(shims(), 0);
    let readiness = "-o=jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}";
    let ready = cluster.kubectl(&["get", "pods", "-l", "app=stays", readiness]);
    assert!(!ready.contains("True"), "the Service still uses a pod of the deleted Node");
    assert!(!machine.path("var/lib/kubelet").exists());
    assert!(machine.netns.ip(&["link", "show", "cni0"]).is_err(), "the pods' bridge is gone");
    let shown = cluster.provisioner.json(&["node", "show", GPU_HOST, "-o", "json"]);
    assert_eq!(shown["activity"]["name"], "removed", "{shown:#}");
    let again = cluster.provisioner.refused(&["node", "remove", GPU_HOST, "--yes"]);
    assert!(again.contains("is not in the cluster"), "{again}");
    cluster.note("removed");
}
