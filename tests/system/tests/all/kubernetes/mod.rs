//! Everything that Muster does with Kubernetes, in the stand-in's full mode: the API server, controllers, kubelet,
//! containerd and pods are real. All checks share one cluster, because it takes a minute to create.

/// `muster alerts`, a power cut and an OS update. They have clusters of their own.
mod alerts;
/// Labels, taints, drains, and the removal of a node.
mod changes;
/// Requests that must get the same answers in the light mode.
pub(crate) mod contract;
/// A volume on a data disk. It has a cluster of its own.
pub(crate) mod data_disk;
/// Drains that wait or are cancelled, cordons, and the order in which pods end. It has a cluster of its own.
pub(crate) mod drains;
/// A proxy and a private CA.
mod image_pulls;
/// What sandbox nodes write and mount, and where Kata pods are scheduled.
mod kata;
/// `muster up` waits for images and GPUs. It has clusters of its own.
mod late_arrivals;
/// An application with data lives through an upgrade, OS updates and the replacement of a server.
mod lifecycle;
/// `[[manifests]]` brings a CNI plugin and an application. It has a cluster of its own.
mod manifests;
/// Clusters of earlier releases are upgraded.
mod old_release;
/// New k3s options reach one node at a time.
mod options;
/// What questions say about the data of pods. It has a cluster of its own.
mod pod_data;
/// The upgrade of k3s, and `muster cluster stop`.
mod restarts;
/// A rollout of settings that succeeds.
mod settings;
/// Full disks and other ordinary troubles. They have a cluster of their own.
mod troubles;
/// `muster upgrade`. It has a cluster of its own.
mod upgrade_command;

use rig::clients::web;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::lan::address;
use serde_json::Value;

const OLD: &str = "v1.33.4+k3s1";
const SERVERS: [&str; 3] = ["mini-pc-1", "mini-pc-2", "mini-pc-3"];
/// Both are adopted. The second has a taint, and leaves the cluster.
const WORKER: &str = "dgx-spark-1";
const GPU_HOST: &str = "rtx-host";

#[test]
#[ignore = "slow; needs kubernetes"]
fn muster_operates_a_real_kubernetes_cluster() {
    let config = Config::example(|name| SERVERS.contains(&name) || [WORKER, GPU_HOST].contains(&name));
    let cluster = Cluster::start(Mode::Full(OLD), config);
    nodes_have_their_roles(&cluster);
    a_spark_offers_twice_its_free_memory_less(&cluster);
    addons_are_applied(&cluster);
    the_device_plugin_gets_a_pod_despite_any_taint(&cluster, GPU_HOST);
    the_examples_of_the_workloads_page_are_accepted(&cluster);
    contract::check(cluster.container(SERVERS[0]), WORKER);
    cluster.apply(web::MANIFEST);
    changes::labels_and_taints_follow_the_file(&cluster, || {
        verify_passes(&cluster);
        if rig::is_soak() {
            verify_names_a_missing_dns_server(&cluster);
        }
        changes::a_drain_moves_pods_and_spares_those_without_a_controller(&cluster);
        changes::a_removed_node_leaves_no_pod_behind(&cluster);
    });
    restarts::an_upgrade_keeps_the_application_answering(&cluster);
    settings::an_option_reaches_one_node_at_a_time(&cluster);
    restarts::a_stopped_cluster_stays_off_and_starts_with_its_data(&cluster);
    // Beside other tests, a node can really be too slow.
    if rig::is_soak() {
        for machine in &cluster.containers {
            assert_eq!(machine.count("agent.log", "sickness: "), 0, "a false alarm on {}", machine.name);
        }
    }
}

fn nodes_have_their_roles(cluster: &Cluster) {
    for name in SERVERS.into_iter().chain([WORKER, GPU_HOST]) {
        let node = cluster.get(&["node", name]);
        let has = |label: &str| node["metadata"]["labels"][label] == "true";
        assert_eq!(node["status"]["nodeInfo"]["kubeletVersion"], OLD);
        assert_eq!(has("node-role.kubernetes.io/control-plane"), SERVERS.contains(&name), "{name}");
        assert_eq!(has("katacontainers.io/kata-runtime"), name != GPU_HOST, "{name}");
        assert_eq!(taints(&node).contains(&"nvidia.com/gpu"), name == GPU_HOST, "{name}");
    }
}

/// docs/hardware.md: the kubelet subtracts the amount twice, and the amount is at most an eighth of the memory.
fn a_spark_offers_twice_its_free_memory_less(cluster: &Cluster) {
    let status = cluster.get(&["node", WORKER])["status"].take();
    let mib = |of: &str| {
        status[of]["memory"].as_str()?.strip_suffix("Ki")?.parse::<u64>().ok().map(|kib| kib >> 10)
    };
    let (capacity, allocatable) = (mib("capacity").unwrap(), mib("allocatable").unwrap());
    assert_eq!(capacity - allocatable, 2 * (capacity / 8).min(4096), "{status:#}");
}

fn addons_are_applied(cluster: &Cluster) {
    cluster.wait("Kata has a RuntimeClass", || {
        cluster.get(&["runtimeclass", "kata-qemu-runtime-rs"]).is_object()
    });
    cluster.wait("two DNS servers run", || {
        cluster.get(&["deployment", "coredns", "-n", "kube-system"])["status"]["readyReplicas"] == 2
    });
    let pods = cluster.get(&["pods", "-n", "kube-system", "-l", "k8s-app=kube-dns"]);
    assert_ne!(pods["items"][0]["spec"]["nodeName"], pods["items"][1]["spec"]["nodeName"], "{pods:#}");
}

/// The pod cannot start here, because its image cannot be pulled.
fn the_device_plugin_gets_a_pod_despite_any_taint(cluster: &Cluster, node: &str) {
    // Muster applies it only where a GPU works. The API server can judge it all the same.
    cluster.apply(include_str!("../../../../../images/addons/nvidia-device-plugin.yaml"));
    cluster.kubectl(&["taint", "node", node, "dedicated=ml:NoSchedule", "dedicated=ml:NoExecute"]);
    cluster.kubectl(&["label", "node", node, "--overwrite", "nvidia.com/gpu.present=true"]);
    cluster.wait("the device plugin has a pod on the GPU host", || {
        let pods =
            cluster.get(&["pods", "-n", "kube-system", "-l", "app.kubernetes.io/name=nvidia-device-plugin"]);
        pods["items"].as_array().into_iter().flatten().any(|pod| pod["spec"]["nodeName"] == node)
    });
    cluster.kubectl(&["label", "node", node, "nvidia.com/gpu.present-"]);
    cluster.kubectl(&["taint", "node", node, "dedicated-"]);
}

/// None of their pods starts here: there is no Kata guest, no GPU and no provisioner of volumes.
fn the_examples_of_the_workloads_page_are_accepted(cluster: &Cluster) {
    cluster.wait("the RuntimeClass `kata` exists", || cluster.get(&["runtimeclass", "kata"]).is_object());
    let blocks = include_str!("../../../../../docs/workloads.md").split("```yaml\n").skip(1);
    let examples: Vec<&str> = blocks.map(|rest| rest.split_once("```").unwrap().0).collect();
    assert!(examples.len() >= 4, "{examples:?}");
    let all = examples.join("---\n");
    // The server refuses unknown fields.
    for line in ["apply --server-side --validate=strict -f -", "delete --force --wait=false -f -"] {
        let mut kubectl = cluster.kubectl_command(&line.split(' ').collect::<Vec<_>>());
        netns::must(kubectl.stdin(rig::child::input(&all)));
    }
    cluster.note("the examples were applied");
}

/// The pods give up after a fifth of the timeout.
fn verify_names_a_missing_dns_server(cluster: &Cluster) {
    let scale =
        |replicas| cluster.kubectl(&["scale", "deployment", "coredns", "-n", "kube-system", replicas]);
    scale("--replicas=0");
    cluster.wait("no DNS server is running", || {
        cluster.get(&["pods", "-n", "kube-system", "-l", "k8s-app=kube-dns"])["items"]
            .as_array()
            .is_some_and(Vec::is_empty)
    });
    let output =
        cluster.provisioner.run(&["verify", "--timeout", "5m", "-o", "json"], rig::wait::LIMIT).unwrap();
    scale("--replicas=2");
    assert_eq!(output.code, Some(1), "{output:?}");
    let verified: Value = serde_json::from_str(&output.stdout).unwrap();
    let failed = verified["checks"].as_array().unwrap().iter().filter(|check| check["result"] == "failed");
    let failed: Vec<&Value> = failed.map(|check| &check["detail"]).collect();
    assert_eq!(failed, ["no DNS server is running"; 5], "{verified:#}");
    cluster.wait("two DNS servers run again", || {
        cluster.get(&["deployment", "coredns", "-n", "kube-system"])["status"]["readyReplicas"] == 2
    });
    cluster.note("verified without DNS");
}

fn verify_passes(cluster: &Cluster) {
    let verified = cluster.provisioner.json(&["verify", "-o", "json"]);
    let passed = verified["checks"].as_array().unwrap().iter().filter(|check| check["result"] == "passed");
    assert_eq!(passed.count(), 5 * 4, "pod, DNS, network and Service on each node: {verified:#}");
    cluster.note("verified");
}

fn taints(node: &Value) -> Vec<&str> {
    node["spec"]["taints"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|taint| taint["key"].as_str())
        .collect()
}

/// Starts a client of the web application, once all replicas answer.
fn web_client(cluster: &Cluster) -> web::Client {
    web::wait_for_replicas(cluster.lan.provisioner(), address(1));
    web::Client::start(cluster.lan.provisioner(), &[address(1)])
}
