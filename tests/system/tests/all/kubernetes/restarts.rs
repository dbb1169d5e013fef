//! The upgrade of k3s from Kubernetes 1.33 to 1.34, and `muster cluster stop`.

use super::{Cluster, OLD, SERVERS, WORKER};
use rig::cluster::Mode;
use rig::container::Container;
use rig::programs::KUBERNETES as NEW;
use std::time::Duration;

const ALL: [&str; 4] = [SERVERS[0], SERVERS[1], SERVERS[2], WORKER];
/// What docs/power.md says is lost when the cluster stops.
const FORGETFUL: &str = r#"---
{apiVersion: v1, kind: Pod, metadata: {name: memory}, spec: {nodeName: NODE,
  volumes: [{name: data, emptyDir: {medium: Memory}}],
  containers: [{name: main, image: "muster.test/busybox:1", command: [sh, -c, "trap exit TERM; sleep inf & wait"],
    volumeMounts: [{name: data, mountPath: /data}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: once}, spec: {nodeName: NODE, restartPolicy: Never,
  containers: [{name: main, image: "muster.test/busybox:1", command: [sh, -c, "trap exit TERM; sleep inf & wait"]}]}}
"#;

pub(super) fn an_upgrade_keeps_the_application_answering(cluster: &Cluster) {
    let provisioner = &cluster.provisioner;
    let version = |name: &&str| cluster.get(&["node", name])["status"]["nodeInfo"]["kubeletVersion"].take();
    provisioner.edit(|config| config.set("k3s", "version", NEW));
    cluster.register_k3s(Mode::Full(NEW), NEW);
    // No pod of the application may be evicted.
    let allow = |pods: u8| {
        cluster.kubectl(&[
            "patch",
            "pdb",
            "web",
            "-p",
            &format!(r#"{{"spec": {{"maxUnavailable": {pods}}}}}"#),
        ])
    };
    allow(0);
    let client = super::web_client(cluster);
    provisioner.must(&["apply", "--yes"]);
    cluster.wait("the first server is cordoned", || {
        cluster.get(&["node", SERVERS[0]])["spec"]["unschedulable"] == true
    });
    assert!(ALL.iter().all(|name| version(name) == OLD), "the budget holds the upgrade");
    allow(3);

    for name in &ALL {
        cluster.wait_for(name, &format!("{name} is upgraded"), |it| {
            it.evidence["k3s"]["version"] == NEW && version(name) == NEW
        });
    }
    settle(cluster);
    let calls = client.end();
    assert!(calls.longest_gap < Duration::from_secs(30), "{calls:?}");
    for name in ALL {
        assert!(cluster.get(&["node", name])["spec"]["unschedulable"].is_null(), "{name} is uncordoned");
    }
    assert!(cluster.kubectl(&["get", "--raw", "/version"]).contains(NEW));
    cluster.note(&format!("upgraded: {calls:?}"));
}

pub(super) fn a_stopped_cluster_stays_off_and_starts_with_its_data(cluster: &Cluster) {
    let script =
        "echo start >>/data/log; trap 'sleep 1; echo saved >>/data/log; exit 0' TERM; sleep inf & wait";
    cluster.apply(&FORGETFUL.replace("NODE", SERVERS[1]));
    cluster.run_pod("keeper", SERVERS[1], script);
    let in_memory =
        |script| cluster.kubectl_command(&["exec", "memory", "--", "sh", "-c", script]).output().unwrap();
    cluster.wait("a file is in memory", || in_memory("touch /data/file").status.success());
    cluster.wait("all pods run", || cluster.get(&["pod", "once"])["status"]["phase"] == "Running");
    cluster.provisioner.must(&["cluster", "stop", "--yes", WORKER]);
    cluster.wait("the servers are off", || SERVERS.iter().all(|name| cluster.container(name).went_off()));

    cluster.containers.iter().for_each(Container::power_off);
    ALL.iter().for_each(|name| cluster.container(name).power_on());
    cluster.wait("the pod had time to save, and has started again", || {
        let log = cluster.kubectl_command(&["exec", "keeper", "--", "cat", "/data/log"]).output().unwrap();
        log.stdout == b"start\nsaved\nstart\n"
    });
    cluster.wait("the volume in memory is empty", || in_memory("test ! -e /data/file").status.success());
    cluster.wait("a pod that is never restarted has ended", || {
        matches!(cluster.get(&["pod", "once"])["status"]["phase"].as_str(), Some("Failed" | "Succeeded"))
    });
    settle(cluster);
}

/// The removed machine is still declared, and never ready.
fn settle(cluster: &Cluster) {
    cluster.wait("all are ready, and no change is under way", || {
        let mut status = cluster.provisioner.status();
        status.machines.retain(|machine| ALL.contains(&&*machine.name));
        status.is_settled()
    });
}
