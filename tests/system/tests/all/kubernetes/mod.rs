//! Everything that Muster does with Kubernetes, in the stand-in's full mode: the API server, controllers, kubelet,
//! containerd and pods are real. All checks share one cluster, because it takes a minute to create.

/// Labels, taints, drains, and the removal of a node.
mod changes;
/// Requests that must get the same answers in the light mode.
pub(crate) mod contract;
/// The upgrade of k3s, and `muster cluster stop`.
mod restarts;

use crate::lan::address;
use crate::machine::folder_for_disks;
use crate::programs;
use serde_json::Value;
use std::time::{Duration, Instant};
use system_tests::site::{EXAMPLE, Site};
use system_tests::web;
use tempfile::TempDir;

const OLD: &str = "v1.33.4+k3s1";
const SERVERS: [&str; 3] = ["mini-pc-1", "mini-pc-2", "mini-pc-3"];
/// Both are adopted. The second has a taint, and leaves the cluster.
const WORKER: &str = "dgx-spark-1";
const GPU_HOST: &str = "rtx-host";
/// The limit for each wait. Most take a small part of it.
const LIMIT: Duration = Duration::from_secs(400);

#[test]
fn muster_operates_a_real_kubernetes_cluster() {
    let Some(mut cluster) = Cluster::create() else { return };
    nodes_have_their_roles(&cluster);
    addons_are_applied(&cluster);
    contract::check(&cluster.site.container(SERVERS[0]).machine, WORKER);
    cluster.site.apply(web::MANIFEST);
    changes::labels_and_taints_follow_the_file(&cluster, || {
        verify_passes(&cluster);
        changes::a_drain_moves_pods_and_spares_those_without_a_controller(&cluster);
        changes::a_removed_node_leaves_no_pod_behind(&cluster);
    });
    restarts::an_upgrade_keeps_the_application_answering(&cluster);
    restarts::a_stopped_cluster_stays_off_and_starts_with_its_data(&mut cluster);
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

fn addons_are_applied(cluster: &Cluster) {
    cluster.wait("Kata has a RuntimeClass", || {
        cluster.get(&["runtimeclass", "kata-qemu-runtime-rs"]).is_object()
    });
    cluster.wait("two DNS servers run", || {
        cluster.get(&["deployment", "coredns", "-n", "kube-system"])["status"]["readyReplicas"] == 2
    });
    // Muster applies it only where a GPU works. The API server can judge it all the same.
    cluster.site.apply(include_str!("../../../../../images/addons/nvidia-device-plugin.yaml"));
}

fn verify_passes(cluster: &Cluster) {
    let verified = cluster.site.provisioner.json(&["verify", "-o", "json"]);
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

/// The fields are dropped from top to bottom.
struct Cluster {
    site: Site,
    folder: TempDir,
    began: Instant,
}

impl Cluster {
    /// `None` if the test must be skipped.
    fn create() -> Option<Self> {
        let tools = ["dnsmasq", "ethtool", "losetup", "mke2fs", "e2fsck", "ssh", "ssh-keygen", "strip"];
        let kubernetes = programs::kubernetes().filter(|_| netns::able(&tools));
        let kubernetes = programs::or_skip(kubernetes, "MUSTER_KUBERNETES=$(scripts/pods.sh 1.33.4 1.34.3)")?;
        let is_left_out =
            |part: &&str| ["\"mini-pc-4\"", "\"dgx-spark-2\""].iter().any(|name| part.contains(name));
        let config: Vec<&str> = EXAMPLE.split("[[machine]]").filter(|part| !is_left_out(part)).collect();
        let folder = folder_for_disks();
        let mut site = Site::build(folder.path(), &config.join("[[machine]]"), Some((&kubernetes, OLD)));
        site.provisioner.serve();
        site.provisioner.must(&["admission", "open", "--for", "30m"]);
        site.power_on();
        let cluster = Self { site, folder, began: Instant::now() };
        cluster.wait("the first server is ready", || cluster.status(SERVERS[0])["state"] == "ready");
        for (name, _, address) in &cluster.site.kept {
            cluster.site.adopt(name, *address);
        }
        cluster.settle(&[SERVERS[0], SERVERS[1], SERVERS[2], WORKER, GPU_HOST]);
        cluster.site.provisioner.must(&["kubeconfig"]);
        Some(cluster)
    }

    /// Prints the progress, for a run with `--nocapture`.
    fn note(&self, what: &str) {
        println!("{:>5.1} s  {what}", self.began.elapsed().as_secs_f32());
    }

    fn wait(&self, what: &str, is_so: impl Fn() -> bool) {
        let end = Instant::now() + LIMIT;
        while !is_so() {
            assert!(Instant::now() < end, "waited {LIMIT:?} until {what}");
            // There is no event to wait for.
            let _timeout = nix::poll::poll(&mut [], 1000_u16);
        }
        self.note(what);
    }

    /// A machine's part of `muster status`.
    fn status(&self, name: &str) -> Value {
        let status = self.site.provisioner.json(&["status", "-o", "json"]);
        status["machines"].as_array().unwrap().iter().find(|one| one["name"] == name).unwrap().clone()
    }

    fn settle(&self, names: &[&str]) {
        self.wait("all are ready, and no change is under way", || {
            let is_settled = |part: Value| part["state"] == "ready" && part["change"].is_null();
            names.iter().all(|name| is_settled(self.status(name))) && self.site.provisioner.lock().is_none()
        });
    }

    /// `kubectl get`. `Null` if that fails.
    fn get(&self, args: &[&str]) -> Value {
        let output = self.site.kubectl_command(&[&["get", "-o", "json"], args].concat()).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Starts a pod without a controller on this node, with a volume `emptyDir` at `/data`.
    fn run_pod(&self, name: &str, node: &str, script: &str) {
        let pod = serde_json::json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {
                "nodeName": node,
                "volumes": [{"name": "data", "emptyDir": {}}],
                "containers": [{
                    "name": name, "image": "muster.test/busybox:1", "command": ["sh", "-c", script],
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
                }],
            },
        });
        self.site.apply(&pod.to_string());
        self.wait(&format!("pod {name} runs"), || self.get(&["pod", name])["status"]["phase"] == "Running");
    }

    /// Starts a client of the web application, once all replicas answer.
    fn client(&self) -> web::Client {
        web::wait_for_replicas(self.site.lan.provisioner(), address(1), LIMIT);
        web::Client::start(self.site.lan.provisioner(), address(1))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (_, container) in &self.site.blank {
                eprintln!(
                    "{}{}",
                    container.machine.log("agent.log", 25),
                    container.machine.log("k3s.log", 25)
                );
            }
            eprintln!("{}", self.site.provisioner.log());
            self.folder.disable_cleanup(true);
            eprintln!("kept: {}", self.folder.path().display());
        }
    }
}
