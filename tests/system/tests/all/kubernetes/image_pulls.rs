//! The kubelet and containerd pull from a registry with a private CA, which only a proxy can reach.

use crate::cluster::registries::{IMAGE, store_image};
use netns::{Netns, must};
use rig::child::Child;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::lan::listens;
use serde_json::json;
use std::fs;
use std::path::Path;

/// The two addresses of the host with the proxy and the registry.
const IN_LAN: &str = "10.77.0.5";
const BEHIND_PROXY: &str = "192.0.2.5";

#[test]
#[ignore = "soak: each change has a trial; needs tinyproxy and openssl"]
fn containerd_pulls_through_a_proxy_from_a_registry_with_a_private_ca() {
    netns::require(&["tinyproxy", "openssl"]);
    let cluster = Cluster::start(Mode::Full(super::OLD), Config::new(1, 0));
    let directory = cluster.dir.join("registry");
    let host = cluster.lan.host("proxy", IN_LAN.parse().unwrap()).unwrap();
    host.ip(&["address", "add", BEHIND_PROXY, "dev", "lo"]).unwrap();
    must(host.command("sysctl").arg("net.ipv4.conf.all.arp_ignore=1"));
    let _servers = [start_registry(&host, &directory), start_proxy(&host, &directory)];
    expect_pull(&cluster, "direct", BEHIND_PROXY, "dial tcp");

    apply(&cluster, "proxy", format!("http://{IN_LAN}:3128"));
    expect_pull(&cluster, "untrusted", BEHIND_PROXY, "unknown authority");

    apply(&cluster, "ca", fs::read_to_string(directory.join("ca.crt")).unwrap());
    expect_pull(&cluster, "proxied", BEHIND_PROXY, "Successfully pulled");
    expect_pull(&cluster, "local", IN_LAN, "Successfully pulled");

    let log = fs::read_to_string(directory.join("proxy.log")).unwrap();
    let requests: Vec<&str> = log.lines().filter(|line| line.contains("Request (")).collect();
    println!("{}\n{}", requests.join("\n"), cluster.machine(1).run("cat /run/muster/k3s.env"));
    assert!(!requests.is_empty() && requests.iter().all(|line| line.contains(BEHIND_PROXY)));
}

fn apply(cluster: &Cluster, key: &str, value: String) {
    cluster.provisioner.edit(|config| config.set("image_pulls", key, value));
    println!("{}", cluster.provisioner.must(&["apply", "--yes"]));
    for verdict in ["trying", "passed"] {
        cluster.wait_for(&name(1), verdict, |it| it.evidence["settings"]["trial"] == verdict);
    }
}

/// Creates a pod, and waits for an event with these words.
fn expect_pull(cluster: &Cluster, pod: &str, registry: &str, words: &str) {
    cluster.wait("pods can be created", || !cluster.get(&["serviceaccount", "default"]).is_null());
    cluster.kubectl(&["run", pod, &format!("--image={registry}/{IMAGE}:1"), "--image-pull-policy=Always"]);
    cluster.wait(&format!("{pod}: {words}"), || {
        let events = cluster.get(&["events", &format!("--field-selector=involvedObject.name={pod}")]);
        let mut messages =
            events["items"].as_array().into_iter().flatten().filter_map(|it| it["message"].as_str());
        messages.find(|message| message.contains(words)).inspect(|message| println!("{message}")).is_some()
    });
    cluster.kubectl(&["delete", "pod", pod, "--wait=false"]);
}

fn start_registry(host: &Netns, directory: &Path) -> Child {
    store_image(directory);
    let signed = format!("-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:{IN_LAN},IP:{BEHIND_PROXY}");
    for (name, more) in [("ca", ""), ("registry", &signed)] {
        let options = format!(
            "req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
        );
        must(host.command("openssl").args(options.split_whitespace()).current_dir(directory));
    }
    let config = json!({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": directory}},
        "http": {"addr": ":443", "tls": {"certificate": "registry.crt", "key": "registry.key"}},
    });
    fs::write(directory.join("config.yaml"), config.to_string()).unwrap();
    let mut command = host.command(rig::programs::containerd().unwrap().join("docker-registry"));
    command.args(["serve", "config.yaml"]).current_dir(directory);
    Child::start_server("registry", command, &directory.join("registry.log"), || listens(host, 443)).unwrap()
}

fn start_proxy(host: &Netns, directory: &Path) -> Child {
    let config = directory.join("proxy.conf");
    fs::write(&config, "Port 3128\nTimeout 60\nLogLevel Connect\n").unwrap();
    let mut command = host.command("tinyproxy");
    command.args(["-d", "-c"]).arg(config);
    Child::start_server("tinyproxy", command, &directory.join("proxy.log"), || listens(host, 3128)).unwrap()
}
