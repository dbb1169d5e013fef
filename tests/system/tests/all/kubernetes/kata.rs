//! What sandbox nodes write and mount, and where Kata pods are scheduled. Kata is a stand-in that starts no guest, and
//! plain files stand in for `/dev/kvm` and `/dev/vhost-vsock`.

use super::OLD;
use rig::clients::kata::{with_most_of_the_memory, with_only_a_cpu_limit};
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::Container;
use rig::status::Machine;
use serde_json::{Value, json};

/// The server is installed, and the worker is adopted.
const SERVER: &str = "mini-pc-1";
const WORKER: &str = "mini-pc-4";
const DEVICES: &str = "touch /dev/kvm /dev/vhost-vsock";
const DROP_IN: &str = "/opt/kata/share/defaults/kata-containers/runtime-rs/config.d/50-muster.toml";
const KATA_DEPLOY: &str = "/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.d/kata-deploy.toml";
const IMAGE: &str = "muster.test/busybox:1";

#[test]
#[ignore = "soak: part of `make soak`"]
fn sandbox_nodes_are_prepared_and_get_kata_pods_only_with_kvm() {
    let mut config = Config::new(1, 1).with_kata();
    config.machine(WORKER).retain(|key, _| !["address", "install"].contains(&key));
    config.machine(WORKER).insert("os".into(), "keep".into());
    let cluster = Cluster::start(Mode::Full(OLD), config);
    let (server, worker) = (cluster.container(SERVER), cluster.container(WORKER));
    super::the_examples_of_the_workloads_page_are_accepted(&cluster);
    let shm_before = shm_holds_all_memory(&cluster, worker);

    an_adopted_worker_restarts_k3s_without_an_older_agent_s_annotations(&cluster, worker);

    // Both nodes have the label, and now only the server has KVM.
    assert!(has_label(&cluster, SERVER) && has_label(&cluster, WORKER));
    server.run(DEVICES);
    cluster.provisioner.edit(|config| {
        config.set("kata", "require", "kvm");
        config.set("kata", "hypervisor", toml::toml! { qemu = { default_memory = 4096 } });
    });
    cluster.provisioner.must(&["apply", "--yes"]);
    pods_are_scheduled_only_where_kvm_works(&cluster, worker);
    kata_deploy_is_noticed_and_its_damage_is_repaired(&cluster, worker);
    the_owner_s_runtime_class_stays(&cluster);
    super::the_device_plugin_gets_a_pod_despite_any_taint(&cluster, WORKER);

    cluster.provisioner.must(&["node", "remove", WORKER, "--wait", "--yes"]);
    assert_eq!(shm(worker), shm_before);
}

/// Its size in bytes, and the flags of its mount.
fn shm(machine: &Container) -> (u64, String) {
    let found = machine.run("findmnt -nbo SIZE,VFS-OPTIONS /dev/shm");
    let (size, flags) = found.trim().split_once(' ').unwrap();
    (size.parse().unwrap(), flags.into())
}

/// Returns what the worker's owner has set.
fn shm_holds_all_memory(cluster: &Cluster, worker: &Container) -> (u64, String) {
    let kib = worker.run("grep MemTotal /proc/meminfo | tr -dc 0-9");
    let memory = kib.parse::<u64>().unwrap() << 10;
    assert_eq!([shm(cluster.container(SERVER)).0, shm(worker).0], [memory; 2]);
    worker.run("systemctl stop muster-agent; mount -o remount,noexec,size=64m /dev/shm");
    let before = shm(worker);
    worker.run("systemctl start muster-agent");
    cluster.wait("/dev/shm is large again, and has its flags", || shm(worker) == (memory, before.1.clone()));
    before
}

fn an_adopted_worker_restarts_k3s_without_an_older_agent_s_annotations(
    cluster: &Cluster,
    worker: &Container,
) {
    let file = "/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.tmpl";
    let started = || worker.run("systemctl show -P ActiveEnterTimestampMonotonic k3s-agent");
    let before = started();
    let widen = r#"s/^pod_annotations.*/pod_annotations = ["io.katacontainers.*"]/"#;
    worker
        .run(&format!("systemctl stop muster-agent; sed -i '{widen}' {file}; systemctl start muster-agent"));
    cluster.wait("k3s has restarted", || started() != before);
    assert!(!worker.run(&format!("cat {file}")).contains('*'));
    cluster.settle();
}

fn has_label(cluster: &Cluster, node: &str) -> bool {
    cluster.get(&["node", node])["metadata"]["labels"]["katacontainers.io/kata-runtime"] == "true"
}

fn pods_are_scheduled_only_where_kvm_works(cluster: &Cluster, worker: &Container) {
    cluster.wait_for(WORKER, "the worker has no KVM", |it| it.says("/dev/kvm is missing"));
    cluster.wait("the worker has lost the label", || !has_label(cluster, WORKER));
    cluster.apply(&with_most_of_the_memory(SERVER, IMAGE, 1024).to_string());
    cluster.apply(&with_only_a_cpu_limit(WORKER, IMAGE).to_string());
    let pod = |name: &str, node: &str| cluster.get(&["pod", &format!("{name}-{node}")]);
    cluster.wait("the server gets its pod", || pod("most-memory", SERVER)["spec"]["nodeName"] == SERVER);
    let is_refused = || pod("cpu-limit", WORKER)["status"]["conditions"][0]["reason"] == "Unschedulable";
    cluster.wait("the scheduler refuses the worker's pod", is_refused);
    assert_eq!(pod("cpu-limit", WORKER)["spec"]["overhead"]["memory"], "544Mi");

    worker.run("touch /dev/kvm");
    cluster.wait_for(WORKER, "KVM is not enough", |it| it.says("/dev/vhost-vsock is missing"));
    assert!(is_refused());
    worker.run(DEVICES);
    cluster.wait("the worker gets its pod", || pod("cpu-limit", WORKER)["spec"]["nodeName"] == WORKER);
    cluster.kubectl(&["delete", "pods", "--all", "--force"]);
}

fn assert_settings(machine: &Container) {
    let written: toml::Table = machine.run(&format!("cat {DROP_IN}")).parse().unwrap();
    let number = |key: &str| written["hypervisor"]["qemu"][key].as_integer();
    assert_eq!(["overhead_memory", "default_memory"].map(number), [Some(256), Some(4096)]);
    machine.run("test -e /opt/kata/bin/qemu-system; test ! -e /opt/kata/bin/cloud-hypervisor");
}

fn kata_deploy_is_noticed_and_its_damage_is_repaired(cluster: &Cluster, worker: &Container) {
    cluster.containers.iter().for_each(assert_settings);
    let pods = json!({
        "metadata": {"labels": {"name": "kata-deploy"}},
        "spec": {"nodeSelector": {"runs": "nowhere"}, "containers": [{"name": "kube-kata", "image": IMAGE}]},
    });
    let daemon_set = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "kata-deploy", "namespace": "kube-system"},
        "spec": {"selector": {"matchLabels": {"name": "kata-deploy"}}, "template": pods},
    });
    cluster.apply(&daemon_set.to_string());
    worker.run(&format!("mkdir -p $(dirname {KATA_DEPLOY}); touch {KATA_DEPLOY}"));
    cluster.wait("muster status names both", || {
        let status = cluster.provisioner.status_text();
        status.contains(KATA_DEPLOY) && status.contains("DaemonSet kube-system/kata-deploy")
    });

    // What kata-deploy does when it is uninstalled.
    worker.run("rm -r /opt/kata/*");
    cluster.wait_for(WORKER, "the damage is noticed", |it| {
        it.state.as_deref() == Some("degraded") && it.says("were modified")
    });
    worker.run(&format!("rm {KATA_DEPLOY}"));
    cluster.kubectl(&["delete", "daemonset", "kata-deploy", "-n", "kube-system"]);
    cluster.wait_for(WORKER, "the worker is repaired", Machine::is_ready);
    assert_settings(worker);
}

fn the_owner_s_runtime_class_stays(cluster: &Cluster) {
    let class = |name: &str| -> Value { cluster.get(&["runtimeclass", name]) };
    assert_eq!(class("kata")["handler"], "kata-qemu-runtime-rs");
    let own = "apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {name: kata}\nhandler: own\n";
    netns::must(cluster.kubectl_command(&["replace", "--force", "-f", "-"]).stdin(rig::child::input(own)));
    let before = class("kata");
    cluster.kubectl(&["delete", "runtimeclass", "kata-qemu-runtime-rs"]);
    cluster.wait("Muster has restored its own class", || class("kata-qemu-runtime-rs").is_object());
    assert_eq!((&class("kata"), &before["handler"]), (&before, &json!("own")));
}
