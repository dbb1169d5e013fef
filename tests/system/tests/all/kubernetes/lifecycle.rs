//! A web application and a StatefulSet with a local volume live through a k3s upgrade, a broken and a good OS update, and
//! the replacement of a server. A client counts the failed requests, and another one watches the disruption budget.

use super::OLD;
use crate::os_update::{changed_image, k3s_fails, register, versions};
use rig::clients::{api::Api, web};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::lan::address;
use rig::programs::{KUBERNETES as NEW, node_image};
use rig::wait::Repeating;
use serde_json::Value;
use std::time::Duration;

/// The volume is made by hand, as k3s's local-path provisioner makes it.
const DATABASE: &str = r#"---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: db}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  local: {path: /var/lib/rancher/k3s/storage/db_default_data-db-0},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [mini-pc-4]}]}]}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}},
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: db, image: "muster.test/busybox:1",
    command: [sh, -c, "trap exit TERM; sleep inf & wait"], volumeMounts: [{name: data, mountPath: /data}]}]}},
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}}
"#;

#[test]
#[ignore = "soak: part of `make soak`"]
fn an_application_keeps_its_data_and_its_budget_through_all_changes() {
    let mut config = Config::new(3, 1);
    config.set("k3s", "extra", toml::toml! { disable = ["coredns"] });
    let cluster = Cluster::start(Mode::Full(OLD), config);
    let muster = &cluster.provisioner;
    add_database(&cluster);
    cluster.apply(web::MANIFEST);
    let mut written = String::new();
    let mut during = |what: &str, change: &dyn Fn()| {
        written += &format!("{what}\n");
        in_database(&cluster, &format!("grep -qx '{what}' /data/log || echo '{what}' >>/data/log"));
        web::wait_for_replicas(cluster.lan.provisioner(), address(1));
        cluster.wait("all replicas are ready", || available(&cluster.get(&["pods", "-l", "app=web"])) == 6);
        let client = web::Client::start(cluster.lan.provisioner(), &[1, 2, 3, 4].map(address));
        let budget = watch_replicas(&cluster);
        change();
        cluster.settle();
        let (calls, counts) = (client.end(), budget.end());
        let fewest = counts.iter().min();
        cluster.note(&format!(
            "{what}: {calls:?}; at least {fewest:?} of 6 replicas in {} counts",
            counts.len()
        ));
        assert!(fewest >= Some(&5), "the budget allows one missing replica: {counts:?}");
        assert!(calls.longest_gap < Duration::from_secs(30), "{calls:?}");
        assert_eq!(in_database(&cluster, "cat /data/log"), written);
    };

    during("k3s upgrade", &|| {
        muster.edit(|config| config.set("k3s", "version", NEW));
        cluster.register_k3s(Mode::Full(NEW), NEW);
        muster.must(&["apply", "--yes"]);
        for node in (1..=4).map(name) {
            cluster
                .wait_for(&node, &format!("{node} is upgraded"), |it| it.evidence["k3s"]["version"] == NEW);
        }
    });
    let first = versions(&cluster);
    register(&cluster, "broken", &changed_image(&cluster.dir, &k3s_fails()));
    during("broken OS update", &|| {
        let told = muster.refused(&["apply", "--system", "--yes", "--wait", "--ready-within", "60"]);
        assert!(told.contains("mini-pc-1 did not become ready"), "{told}");
    });
    assert_eq!(versions(&cluster), first);
    register(&cluster, "second", &node_image().unwrap());
    during("OS update", &|| {
        muster.must(&["apply", "--system", "--yes"]);
        for node in (1..=4).map(name) {
            cluster.wait_for(&node, &format!("{node} is updated"), |it| {
                it.system.as_ref().is_some_and(|system| system.version == "second")
            });
        }
    });
    during("server replacement", &|| {
        muster.must(&["node", "reinstall", "mini-pc-2", "--yes"]);
        cluster.wait("it is installed again", || cluster.machine(2).installs() == 2);
    });
    // The stand-in runs CoreDNS all the same, so Muster's second replica would show.
    let dns = cluster.get(&["deployment", "coredns", "-n", "kube-system"]);
    assert_eq!(dns["spec"]["replicas"], 1, "a disabled CoreDNS is left alone");
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn kubeconfig_takes_a_live_server_right_after_the_leader_died() {
    let cluster = Cluster::start(Mode::Full(OLD), Config::new(3, 0));
    let context = || cluster.kubectl(&["config", "current-context"]);
    assert!(context().contains("mini-pc-1"));
    // It has made the cluster, so it leads etcd unless the host is very busy.
    cluster.note(&cluster.provisioner.status_text());
    cluster.machine(1).power_off();
    cluster.provisioner.must(&["kubeconfig"]);
    assert!(!context().contains("mini-pc-1"));
    cluster.wait("kubectl works", || cluster.get(&["node", "mini-pc-2"]).is_object());
}

/// Its volume is on machine 4.
pub(super) fn add_database(cluster: &Cluster) {
    cluster.machine(4).run("mkdir -p /var/lib/rancher/k3s/storage/db_default_data-db-0");
    cluster.apply(DATABASE);
}

/// Runs a script in the StatefulSet's pod, once that is there.
pub(super) fn in_database(cluster: &Cluster, script: &str) -> String {
    let mut printed = Vec::new();
    cluster.wait("the database answers", || {
        let output = cluster.kubectl_command(&["exec", "db-0", "--", "sh", "-c", script]).output().unwrap();
        printed = output.stdout;
        output.status.success()
    });
    String::from_utf8(printed).unwrap()
}

/// Counts the available replicas twice a second. A server that does not answer is skipped.
fn watch_replicas(cluster: &Cluster) -> Repeating<Vec<usize>> {
    let (api, mut servers) = (Api::new(&cluster.provisioner).unwrap(), [1, 2, 3].map(address));
    Repeating::start(cluster.lan.provisioner(), Duration::from_millis(500), Vec::new(), move |counts| {
        let path = "/api/v1/namespaces/default/pods?labelSelector=app%3Dweb";
        match api.get(servers[0], path, Duration::from_secs(2)) {
            Some(pods) => counts.push(available(&pods)),
            None => servers.rotate_left(1),
        }
    })
}

/// The pods that a disruption budget counts: those that are ready and not being deleted.
fn available(pods: &Value) -> usize {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default().into_iter();
    let is_ready = |pod: &Value| {
        items(&pod["status"]["conditions"]).any(|one| one["type"] == "Ready" && one["status"] == "True")
    };
    items(&pods["items"])
        .filter(|pod| is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null())
        .count()
}
