//! Alerts from end to end. Kubernetes, VictoriaMetrics, vmalert and Alertmanager are real; the chat and kube-state-metrics
//! are not (`images/lab/alerting_images.py`).

use crate::os_update::{register, versions};
use netns::must;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::lan::{PROVISIONER, address};
use rig::programs::{KUBERNETES, node_image, required_kubernetes};
use rig::terminal::Terminal;
use rig::wait::LIMIT;
use rig::webhook::{MockWebhook, TOKEN};
use serde_json::Value;
use std::process::Command;
use std::time::{Duration, Instant};

const MODE: Mode = Mode::Full(KUBERNETES);
const KINDS: &str =
    "deployments,services,configmaps,secrets,serviceaccounts,clusterroles,clusterrolebindings";

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_power_cut_is_posted_within_three_minutes_and_an_os_update_is_not() {
    let cluster = build_cluster(3);
    cluster.bring_up(MODE);
    for n in 1..=3 {
        add_route_to_pods(&cluster, cluster.get(&["node", &name(n)])["spec"]["podCIDR"].as_str().unwrap(), n);
    }
    let chat = MockWebhook::on_host(cluster.lan.provisioner(), PROVISIONER);
    enable_with_url(&cluster, &chat.slack_url());
    assert_eq!(chat.bodies().len(), 2, "one test message each from the provisioner and from Alertmanager");

    register(&cluster, "second", &node_image().unwrap());
    run_muster(&cluster, "apply --system --yes --wait");
    assert_eq!(versions(&cluster), ["second"; 3]);
    cluster.settle();
    cluster.wait("all agents are scraped again", || count_series(&cluster, "muster_node_ready") == 3);
    assert_eq!(chat.bodies()[2..], [""; 0], "the OS update posts nothing");

    let pods = cluster.get(&[
        "pods",
        "-n",
        "alerting",
        "-l",
        "app=victoria-metrics",
        "--field-selector=status.phase=Running",
    ]);
    let node = pods["items"][0]["spec"]["nodeName"].as_str().unwrap();
    cluster.container(node).power_off();
    let cut = Instant::now();
    cluster.note(&format!("{node}, which runs VictoriaMetrics, has lost its power"));
    cluster.wait("a message arrives", || chat.bodies().len() > 2);
    let message = &chat.bodies()[2];
    println!("after {:?}: {message}", cut.elapsed());
    assert!(message.contains(&format!("PROBLEM: {node}: not seen")) && message.contains("2 of 3 servers"));
    assert!(cut.elapsed() < Duration::from_secs(180));

    cluster.provisioner.kill();
    cluster.provisioner.serve();
    cluster.provisioner.kubeconfig(&[]).unwrap();
    cluster.wait("VictoriaMetrics runs on another node", || count_series(&cluster, "vector(1)") == 1);
    cluster.container(node).power_on();
    cluster
        .wait("the end is posted", || chat.bodies().concat().contains(&format!("RESOLVED: {node} is back")));
    println!("{}", chat.bodies().join("\n"));
    assert_eq!(chat.bodies().len(), 4);
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn one_answer_installs_alerts_that_can_be_changed_and_removed() {
    let cluster = build_cluster(1);
    add_route_to_pods(&cluster, "10.42.0.0/16", 1);
    let chat = MockWebhook::on_host(cluster.lan.provisioner(), PROVISIONER);
    let terminal = Terminal::start(cluster.provisioner.muster(&["up", "--no-doctor"])).unwrap();
    for (question, answer) in [
        ("Keep them", ""),
        ("Open a discovery window", ""),
        ("SSH login", ""),
        ("webhook URL", &*chat.discord_url()),
    ] {
        cluster.wait(question, || terminal.raw().contains(question));
        terminal.enter(answer);
    }
    cluster.wait("it waits for the machine", || terminal.raw().contains("==> Waiting"));
    terminal.program.kill();
    println!("{}", terminal.lines().join("\n"));
    assert!(!terminal.raw().contains(TOKEN));
    cluster.power_on();
    run_muster(&cluster, "up --no-doctor");
    assert_eq!(chat.bodies().len(), 2, "the answer has survived the kill");

    cluster.run_pod(
        "vllm",
        &name(1),
        "echo vllm:num_requests_running 0 >/data/metrics; httpd -f -p 8000 -h /data",
    );
    let list_pods = || cluster.kubectl(&["get", "pods", "-n", "alerting", "-o", "name"]);
    let pods = list_pods();
    run_muster(&cluster, "alerts enable");
    assert_eq!(list_pods(), pods, "a second run restarts nothing");
    for metric in [
        "muster_node_ready",
        "kubelet_running_pods",
        "kube_node_status_condition",
        "vllm:num_requests_running",
    ] {
        cluster.wait(&format!("{metric} is scraped"), || count_series(&cluster, metric) == 1);
    }
    enable_with_url(&cluster, &chat.slack_url());
    assert!(chat.bodies().last().unwrap().contains("attachments"), "Alertmanager has changed to Slack");

    check_existing_victoria_metrics(&cluster);
    println!("{}", chat.bodies().join("\n"));
}

/// Without their label, the objects of VictoriaMetrics are the operator's own.
fn check_existing_victoria_metrics(cluster: &Cluster) {
    let foreign = ["deployment.apps/victoria-metrics", "service/victoria-metrics"];
    cluster.kubectl(&["label", "-n", "alerting", foreign[0], foreign[1], "app.kubernetes.io/managed-by-"]);
    assert!(cluster.provisioner.refused(&["alerts", "enable"]).contains("--provisioner-only"));
    run_muster(cluster, "alerts enable --victoria-metrics http://victoria-metrics.alerting:8428");
    let list_own = || {
        cluster.kubectl(&[
            "get",
            KINDS,
            "-A",
            "-o",
            "name",
            "-l",
            "app.kubernetes.io/managed-by=muster-alerts",
        ])
    };
    assert!(list_own().contains("vmalert") && !list_own().contains("kube-state-metrics"));
    run_muster(cluster, "alerts disable --yes");
    assert_eq!(list_own(), "");
    let left = cluster.kubectl(&["get", "deployments,services", "-n", "alerting", "-o", "name"]);
    assert_eq!(left.lines().collect::<Vec<_>>(), foreign);
}

/// The machines are off, and will import the images of the alerts.
fn build_cluster(servers: u8) -> Cluster {
    let mut cluster = Cluster::new(MODE, Config::new(servers, 0));
    let bundle = cluster.dir.join("kubernetes");
    let script = r#"cp -alT "$0" "$1" 2>/dev/null || cp -aT "$0" "$1"; python3 -B "$2" "$1/images""#;
    let builder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../images/lab/alerting_images.py");
    must(
        Command::new("sh")
            .args(["-ec", script])
            .arg(required_kubernetes().unwrap())
            .arg(&bundle)
            .arg(builder),
    );
    cluster.containers.iter_mut().for_each(|machine| machine.kubernetes = Some(bundle.clone()));
    cluster
}

/// Unlike Flannel, the stand-in does not masquerade, so the chat's host needs a route back to the pods.
fn add_route_to_pods(cluster: &Cluster, network: &str, n: u8) {
    cluster.lan.provisioner().ip(&["route", "add", network, "via", &address(n).to_string()]).unwrap();
}

fn enable_with_url(cluster: &Cluster, url: &str) {
    let file = cluster.dir.join("webhook");
    std::fs::write(&file, url).unwrap();
    run_muster(cluster, &format!("alerts enable --webhook-file {}", file.display()));
}

fn run_muster(cluster: &Cluster, line: &str) {
    let output = rig::or_panic(cluster.provisioner.check(&line.split(' ').collect::<Vec<_>>(), 3 * LIMIT));
    cluster.note(&format!("$ muster {line}\n{}{}", output.stdout, output.stderr));
}

/// Returns 0 while VictoriaMetrics does not answer.
fn count_series(cluster: &Cluster, query: &str) -> usize {
    let path = format!(
        "/api/v1/namespaces/alerting/services/victoria-metrics:http/proxy/api/v1/query?query={query}"
    );
    let output = cluster.kubectl_command(&["get", "--request-timeout=10s", "--raw", &path]).output().unwrap();
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    answer["data"]["result"].as_array().map_or(0, Vec::len)
}
