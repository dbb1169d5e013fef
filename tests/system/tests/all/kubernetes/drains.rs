//! Drains that wait or are cancelled, cordons, and the order in which pods end when the cluster stops.

use super::OLD;
use rig::child::Child;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::Container;
use rig::programs::KUBERNETES as NEW;
use serde_json::{Value, json};
use std::path::PathBuf;

const SERVER: &str = "mini-pc-1";
const WORKER: &str = "mini-pc-4";
const OTHER: &str = "mini-pc-5";
const WAITS: &str = "trap 'exit 0' TERM; sleep inf & wait";
const BUDGET: &str = "pod default/guarded-0 is protected by PodDisruptionBudget default/guarded";

#[test]
#[ignore = "soak: part of `make soak`"]
fn drains_say_what_they_wait_for_and_can_be_cancelled() {
    let cluster = Cluster::start(Mode::Full(OLD), Config::new(1, 2));
    run_controlled(&cluster, "guarded", WORKER, WAITS);
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "guarded"},
        "spec": {"maxUnavailable": 0, "selector": {"matchLabels": {"app": "guarded"}}}});
    cluster.apply(&budget.to_string());
    a_failed_drain_names_no_budget_of_another_node(&cluster);
    a_cordoned_node_is_shown(&cluster);
    a_drain_blocks_no_other_command_and_can_be_cancelled(&cluster);
    a_cancelled_reinstall_evicts_nothing_afterwards(&cluster);
    the_advice_for_a_stuck_drain_works(&cluster);
    an_upgrade_keeps_the_cordon_of_the_operator(&cluster, || a_slow_pod_is_named(&cluster));
    start_storage_and_its_user(&cluster, |_| {});
    assert_user_ends_before_its_storage(&cluster);
    a_dead_node_does_not_hold_a_drain(&cluster);
}

fn a_failed_drain_names_no_budget_of_another_node(cluster: &Cluster) {
    cluster.run_pod("bare", OTHER, WAITS);
    let said = cluster.provisioner.refused(&["node", "drain", OTHER]);
    assert!(said.contains("pod default/bare has no controller") && !said.contains("guarded"), "{said}");
    assert!(said.contains("hint: kubectl -n default delete pod bare"), "{said}");
    cluster.kubectl(&["-n", "default", "delete", "pod", "bare"]);
}

fn a_cordoned_node_is_shown(cluster: &Cluster) {
    let shown = |name| cluster.provisioner.json(&["node", "show", name, "-o", "json"])["cordoned"].take();
    cluster.wait("the cordon is reported", || shown(OTHER) == true);
    assert_eq!(shown(WORKER), false);
    assert!(cluster.provisioner.must(&["node", "show", OTHER]).contains("cordoned"));
    let status = cluster.provisioner.status_text();
    assert!(status.lines().any(|line| line.contains(OTHER) && line.contains("cordoned")), "{status}");
}

fn a_drain_blocks_no_other_command_and_can_be_cancelled(cluster: &Cluster) {
    let drain = Background::start(cluster, &["node", "drain", WORKER]);
    drain.wait_for(cluster, BUDGET);
    cluster.provisioner.must(&["node", "uncordon", OTHER]);
    assert!(!is_cordoned(cluster, OTHER) && drain.child.ended().is_none());
    cancel(cluster);
    assert_eq!(drain.code(), Some(1));
    drain.wait_for(cluster, "was cancelled");
    assert!(!is_cordoned(cluster, WORKER));
}

fn a_cancelled_reinstall_evicts_nothing_afterwards(cluster: &Cluster) {
    for by_operator in [true, false] {
        cluster.kubectl(&[if by_operator { "cordon" } else { "uncordon" }, WORKER]);
        cluster.provisioner.must(&["node", "reinstall", WORKER, "--yes"]);
        cluster.wait("the status names the budget", || cluster.provisioner.status_text().contains(BUDGET));
        cluster.provisioner.kill();
        cluster.provisioner.serve();
        cancel(cluster);
        cluster.wait("only the operator's cordon stays", || is_cordoned(cluster, WORKER) == by_operator);
    }
}

/// Cancels the drain of `WORKER`, which is waiting for the budget.
fn cancel(cluster: &Cluster) {
    let is_draining = || {
        let is_drain = |pid: &i32| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.contains("\0drain\0"))
        };
        cluster.container(SERVER).netns.pids().unwrap().iter().any(is_drain)
    };
    assert!(is_draining());
    cluster.provisioner.must(&["node", "cancel", WORKER]);
    assert!(!is_draining(), "kubectl would evict the pod as soon as the budget allows it");
}

fn the_advice_for_a_stuck_drain_works(cluster: &Cluster) {
    let finalizers = |list: Value| {
        let patch = json!({"metadata": {"finalizers": list}}).to_string();
        cluster.kubectl(&["patch", "pod", "guarded-0", "--type=merge", "-p", &patch])
    };
    finalizers(json!(["example.com/keep"]));
    let drain = Background::start(cluster, &["node", "drain", WORKER, "--force"]);
    drain.wait_for(cluster, BUDGET);
    cluster.kubectl(&["patch", "pdb", "guarded", "-p", r#"{"spec": {"maxUnavailable": 1}}"#]);
    drain.wait_for(cluster, "pod default/guarded-0 is waiting for its finalizer example.com/keep");
    finalizers(Value::Null);
    assert_eq!(drain.code(), Some(0));
    cluster.kubectl(&["delete", "statefulset,pdb", "guarded"]);
}

/// `WORKER` is still cordoned from its drain.
fn an_upgrade_keeps_the_cordon_of_the_operator(cluster: &Cluster, meanwhile: impl FnOnce()) {
    run_controlled(cluster, "slow", OTHER, "until [ -e /tmp/end ]; do sleep 1; done");
    cluster.kubectl(&["cordon", SERVER]);
    cluster.provisioner.edit(|config| config.set("k3s", "version", NEW));
    cluster.register_k3s(Mode::Full(NEW), NEW);
    cluster.provisioner.must(&["apply", "--yes"]);
    meanwhile();
    for name in [SERVER, WORKER, OTHER] {
        cluster.wait_for(name, &format!("{name} is upgraded"), |it| it.evidence["k3s"]["version"] == NEW);
    }
    cluster.settle();
    assert_eq!([SERVER, WORKER, OTHER].map(|name| is_cordoned(cluster, name)), [true, true, false]);
    cluster.kubectl(&["uncordon", SERVER, WORKER]);
}

fn a_slow_pod_is_named(cluster: &Cluster) {
    let line = "pod default/slow-0 is terminating, with a grace period of 330 s";
    cluster.wait("the status names the slow pod", || cluster.provisioner.status_text().contains(line));
    cluster.kubectl(&["delete", "statefulset", "slow"]);
    // The pod may end before this command does.
    cluster.kubectl_command(&["exec", "slow-0", "--", "touch", "/tmp/end"]).output().unwrap();
}

/// The user is on the server, which goes off last. As it ends, it saves what a pod on a worker serves.
pub(crate) fn start_storage_and_its_user(cluster: &Cluster, edit_user: impl FnOnce(&mut Value)) {
    let serves = "echo served >/data/file; trap 'exit 0' TERM; httpd -f -p 8080 -h /data & wait";
    cluster.run_pod("storage", WORKER, serves);
    let address = cluster.get(&["pod", "storage"])["status"]["podIP"].take();
    let saves =
        format!("sleep 3; wget -qO /data/saved http://{}:8080/file; exit 0", address.as_str().unwrap());
    cluster.container(SERVER).run("mkdir /var/lib/volume");
    let on_server = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [SERVER]});
    let mut spec = pod_spec(SERVER, &format!("trap '{saves}' TERM; sleep inf & wait"));
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Mi"}));
    let volume = json!({"accessModes": modes, "capacity": size, "local": {"path": "/var/lib/volume"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_server]}]}}});
    let claim = json!({"accessModes": modes, "storageClassName": "", "resources": {"requests": size}});
    let object = |kind: &str, spec: Value| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "data"}, "spec": spec});
    let mut user = object("Pod", spec);
    edit_user(&mut user);
    for object in [object("PersistentVolume", volume), object("PersistentVolumeClaim", claim), user] {
        cluster.apply(&object.to_string());
    }
    cluster.wait("the user runs", || cluster.get(&["pod", "data"])["status"]["phase"] == "Running");
}

pub(crate) fn assert_user_ends_before_its_storage(cluster: &Cluster) {
    cluster.provisioner.must(&["cluster", "stop", "--yes"]);
    cluster.wait("all are off", || cluster.containers.iter().all(Container::went_off));
    cluster.containers.iter().for_each(Container::power_off);
    cluster.power_on();
    cluster.settle();
    assert_eq!(cluster.container(SERVER).run("cat /var/lib/volume/saved").trim(), "served");
}

fn a_dead_node_does_not_hold_a_drain(cluster: &Cluster) {
    run_controlled(cluster, "stranded", OTHER, WAITS);
    cluster.container(OTHER).power_off();
    let said = cluster.provisioner.refused(&["node", "drain", OTHER, "--timeout", "4m"]);
    assert!(said.contains("is not Ready, so these pods cannot terminate: default/stranded-0"), "{said}");
    cluster.note("the drain of the dead node has ended");
}

fn is_cordoned(cluster: &Cluster, name: &str) -> bool {
    cluster.get(&["node", name])["spec"]["unschedulable"] == true
}

fn pod_spec(node: &str, script: &str) -> Value {
    json!({"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 330,
        "containers": [{"name": "main", "image": "muster.test/busybox:1", "command": ["sh", "-c", script]}]})
}

/// Starts the pod `NAME-0` of a StatefulSet.
fn run_controlled(cluster: &Cluster, name: &str, node: &str, script: &str) {
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod_spec(node, script)});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": template}});
    cluster.apply(&set.to_string());
    cluster.wait(&format!("{name} runs"), || {
        cluster.get(&["statefulset", name])["status"]["readyReplicas"] == 1
    });
}

/// A `muster` command that runs while the test goes on.
struct Background {
    child: Child,
    log: PathBuf,
}

impl Background {
    fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        let log = cluster.dir.join(format!("{}.log", arguments.join("-")));
        Self { child: Child::start("muster", cluster.provisioner.muster(arguments), &log).unwrap(), log }
    }

    fn wait_for(&self, cluster: &Cluster, text: &str) {
        cluster.wait(text, || std::fs::read_to_string(&self.log).unwrap().contains(text));
    }

    fn code(&self) -> Option<i32> {
        self.child.wait(rig::wait::LIMIT).unwrap()?.code()
    }
}
