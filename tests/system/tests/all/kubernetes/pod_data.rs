//! What Muster says about the data of pods before a drain, a taint, an upgrade, a reinstall and a removal.

use super::OLD;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::programs::KUBERNETES as NEW;
use serde_json::{Value, json};

const WORKER: &str = "mini-pc-4";
const VOLUME: &str = "/var/srv/db";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

#[test]
#[ignore = "soak: part of `make soak`"]
fn questions_name_the_data_that_pods_lose() {
    let cluster = Cluster::start(Mode::Full(OLD), Config::new(1, 1));
    let while_empty = cluster.provisioner.refused(&["node", "reinstall", WORKER]);
    start_pods(&cluster);
    let question = a_reinstall_lists_data_that_was_just_written(&cluster);
    a_daemon_set_s_pod_is_not_moved_away(&cluster);
    two_taints_with_one_key_and_effect_are_refused(&cluster);
    a_no_execute_taint_deletes_the_pods_that_the_plan_names(&cluster);
    the_advice_for_an_orphaned_claim_starts_the_stateful_set_again(&cluster, &question);
    a_dead_node_has_unknown_contents(&cluster);
    a_removed_node_s_pods_are_not_listed(&cluster);
    assert!(while_empty.contains("It has no local volumes"), "{while_empty}");
}

/// A StatefulSet with a local volume, and a DaemonSet with a `hostPath` that tolerates everything. Both have an `emptyDir`.
fn start_pods(cluster: &Cluster) {
    let workload = |kind: &str, name: &str, mib: u8| {
        let script = format!(
            "trap 'exit 0' TERM; dd if=/dev/zero of=/data/file bs=1M count={mib}; \
             dd if=/dev/zero of=/scratch/file bs=1M count=2; touch /scratch/done; sleep inf & wait"
        );
        let mut workload = json!({
            "apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": {"app": name}}, "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {
                    "nodeSelector": {"kubernetes.io/hostname": WORKER},
                    "volumes": [{"name": "scratch", "emptyDir": {}}],
                    "containers": [{
                        "name": name, "image": "muster.test/busybox:1", "command": ["sh", "-c", script],
                        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "scratch", "mountPath": "/scratch"}],
                        "readinessProbe": {"exec": {"command": ["ls", "/scratch/done"]}, "periodSeconds": 2, "timeoutSeconds": 20},
                    }],
                },
            }},
        });
        let spec = &mut workload["spec"];
        if kind == "StatefulSet" {
            let claim =
                json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            spec["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
        } else {
            let pod = &mut spec["template"]["spec"];
            pod["tolerations"] = json!([{"operator": "Exists"}]);
            let data =
                json!({"name": "data", "hostPath": {"path": "/var/lib/rook", "type": "DirectoryOrCreate"}});
            pod["volumes"].as_array_mut().unwrap().push(data);
        }
        cluster.apply(&workload.to_string());
    };
    create_volume(cluster);
    workload("StatefulSet", "db", 50);
    workload("DaemonSet", "logs", 5);
    wait_for_pods(cluster);
}

fn create_volume(cluster: &Cluster) {
    cluster.container(WORKER).run(&format!("mkdir -p {VOLUME}"));
    let rule = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [WORKER]});
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "by-hand"},
        "spec": {
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": VOLUME},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
        },
    });
    cluster.apply(&volume.to_string());
}

fn wait_for_pods(cluster: &Cluster) {
    let is_ready = |pod: &&Value| {
        pod["status"]["containerStatuses"][0]["ready"] == true
            && pod["metadata"]["deletionTimestamp"].is_null()
    };
    cluster.wait("both pods have written their data", || {
        cluster.get(&["pods"])["items"].as_array().into_iter().flatten().filter(is_ready).count() == 2
    });
}

/// The messages of a command that succeeds.
fn messages(cluster: &Cluster, args: &[&str]) -> String {
    let messages = cluster.provisioner.check(args, rig::wait::LIMIT).unwrap().stderr;
    cluster.note(&messages);
    messages
}

fn has_line(text: &str, words: &[&str]) -> bool {
    text.lines().any(|line| words.iter().all(|word| line.contains(word)))
}

fn upgrade_plan(cluster: &Cluster) -> String {
    cluster.provisioner.edit(|config| config.set("k3s", "version", NEW));
    let plan = messages(cluster, &["apply", "--plan"]);
    cluster.provisioner.edit(|config| config.set("k3s", "version", OLD));
    plan
}

fn set_taints(cluster: &Cluster, taints: &[&str]) {
    cluster
        .provisioner
        .edit(|config| drop(config.machine(WORKER).insert("taints".into(), taints.to_vec().into())));
}

fn a_reinstall_lists_data_that_was_just_written(cluster: &Cluster) -> String {
    // A directory of the root file system serves as a disk that is not declared.
    cluster.container(WORKER).run("mkdir -p /var/mnt/disk; mount --bind /usr/sbin /var/mnt/disk");
    let question = cluster.provisioner.refused(&["node", "reinstall", WORKER]);
    cluster.container(WORKER).run("umount /var/mnt/disk");
    cluster.note(&question);
    let (lost, unknown) = question.split_once("cannot tell whether this data survives").unwrap();
    for line in [
        ["default/data-db-0", "50.0 MiB", VOLUME],
        ["default/db-0", "2.0 MiB", "emptyDir"],
        ["default/logs-", "2.0 MiB", "emptyDir"],
        ["default/logs-", "5.0 MiB", "hostPath /var/lib/rook"],
    ] {
        assert!(has_line(lost, &line), "{line:?}: {question}");
    }
    assert!(unknown.contains("/var/mnt/disk") && !lost.contains("/var/mnt"), "{question}");
    assert!(unknown.contains("The claim default/data-db-0 will be orphaned,"), "{question}");
    question
}

fn a_daemon_set_s_pod_is_not_moved_away(cluster: &Cluster) {
    cluster.provisioner.edit(|config| config.set("k3s", "version", NEW));
    cluster.register_k3s(Mode::Full(NEW), NEW);
    for plan in [messages(cluster, &["node", "drain", WORKER, "--plan"]), upgrade_plan(cluster)] {
        assert!(has_line(&plan, &["default/db-0", "2.0 MiB"]) && !plan.contains("logs-"), "{plan}");
    }
}

fn two_taints_with_one_key_and_effect_are_refused(cluster: &Cluster) {
    set_taints(cluster, &["a=1:NoSchedule", "a=2:NoSchedule"]);
    let refusal = cluster.provisioner.refused(&["check"]);
    assert!(refusal.contains("the same key and effect"), "{refusal}");
    let taints = ["1", "2"].map(|value| json!({"key": "a", "value": value, "effect": "NoSchedule"}));
    let patch = json!({"spec": {"taints": taints}}).to_string();
    let output =
        cluster.kubectl_command(&["patch", "node", WORKER, "--type=merge", "-p", &patch]).output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("must be unique by key and effect"),
        "{output:?}"
    );
}

fn a_no_execute_taint_deletes_the_pods_that_the_plan_names(cluster: &Cluster) {
    let uid = |app: &str| {
        cluster.get(&["pods", "-l", &format!("app={app}")])["items"][0]["metadata"]["uid"].clone()
    };
    let (db, logs) = (uid("db"), uid("logs"));
    set_taints(cluster, &["a=1:NoExecute"]);
    let plan = messages(cluster, &["apply", "--yes"]);
    assert!(plan.contains("despite any PodDisruptionBudget"), "{plan}");
    assert!(has_line(&plan, &["default/db-0", "loses 2.0 MiB"]) && !plan.contains("logs-"), "{plan}");
    cluster.wait("the taint has deleted the pod", || ![&db, &Value::Null].contains(&&uid("db")));
    assert_eq!(uid("logs"), logs);
    set_taints(cluster, &[]);
    cluster.provisioner.must(&["apply", "--yes"]);
}

fn the_advice_for_an_orphaned_claim_starts_the_stateful_set_again(cluster: &Cluster, question: &str) {
    let commands = |text: &str| -> Vec<String> {
        text.lines().filter_map(|line| line.trim().strip_prefix("kubectl ")).map(Into::into).collect()
    };
    let done = messages(cluster, &["node", "reinstall", WORKER, "--yes"]);
    assert_eq!(commands(&done), commands(question), "also for a pod that waits without a node");
    cluster.wait("it is installed again", || cluster.container(WORKER).installs() == 2);
    cluster.settle();
    cluster.wait("the pod misses its volume", || {
        cluster.get(&["events", "--field-selector=reason=FailedMount"]).to_string().contains("does not exist")
    });
    for command in commands(question) {
        cluster.kubectl(&command.split(' ').collect::<Vec<_>>());
    }
    cluster.wait("the old volume is gone", || cluster.get(&["pv"])["items"] == json!([]));
    create_volume(cluster);
    wait_for_pods(cluster);
}

fn a_dead_node_has_unknown_contents(cluster: &Cluster) {
    // An agent measures for its status when it starts.
    cluster.container(WORKER).run("systemctl restart muster-agent");
    cluster.wait("the provisioner has a list", || {
        cluster.provisioner.json(&["node", "show", WORKER, "-o", "json"])["pod_data"]
            .to_string()
            .contains("/var/srv")
    });
    cluster.container(WORKER).power_off();
    cluster.wait_for(WORKER, "it is silent", |it| it.state.as_deref() == Some("silent"));
    cluster.wait("Kubernetes has noticed", || {
        super::taints(&cluster.get(&["node", WORKER])).contains(&UNREACHABLE)
    });
    let question = cluster.provisioner.refused(&["node", "remove", WORKER]);
    cluster.note(&question);
    assert!(
        question.contains("is unknown: it does not answer") && question.contains("It last reported this"),
        "{question}"
    );
    assert!(
        has_line(&question, &["/var/srv", "50.0 MiB"]) && question.contains("delete pv by-hand"),
        "{question}"
    );
}

fn a_removed_node_s_pods_are_not_listed(cluster: &Cluster) {
    assert!(upgrade_plan(cluster).contains("default/db-0"));
    cluster.provisioner.must(&["node", "remove", WORKER, "--yes"]);
    cluster.wait("it is removed", || {
        cluster.provisioner.json(&["node", "show", WORKER, "-o", "json"])["activity"]["name"] == "removed"
    });
    let plan = upgrade_plan(cluster);
    assert!(!plan.contains("default/") && !plan.contains(WORKER), "{plan}");
}
