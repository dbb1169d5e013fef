//! A cluster without Flannel gets its CNI plugin and an application from `[[manifests]]` alone.
//!
//! `MUSTER_INSTALL_FILES` names a directory with published install files, such as `argo-cd.yaml`, which are applied too.

use rig::clients::web;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::first_install::muster_command;
use rig::lan::address;
use rig::programs::KUBERNETES;
use rig::terminal::Terminal;
use rig::wait::LIMIT;
use std::fs;

const WIDGETS: &str = "# A CRD with its object.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.muster.test}
spec:
  group: muster.test
  names: {kind: Widget, plural: widgets}
  scope: Namespaced
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {size: {type: integer}}}}}
---
apiVersion: muster.test/v1
kind: Widget
metadata: {name: first}
";

#[test]
#[ignore = "soak: part of `make soak`"]
fn manifests_bring_the_network_and_an_application_and_are_never_reverted() {
    let mut config = Config::new(3, 0);
    config.set("k3s", "extra", toml::toml! { flannel-backend = "none" });
    let cluster = Cluster::build(Mode::Full(KUBERNETES), config);
    let muster = &cluster.provisioner;
    let write = |name: &str, text: &str| fs::write(muster.dir.join(name), text).unwrap();
    let write_widget =
        |size: &str| write("widgets.yaml", &format!("{WIDGETS}size: {size}\n").replace('\n', "\r\n"));
    let read_size = || cluster.get(&["widget", "first", "-n", "shop"])["size"].take();
    fs::create_dir(muster.dir.join("apps")).unwrap();
    write("apps/1-cni.yaml", include_str!("bridge_cni.yaml"));
    write("apps/2-web.yaml", web::MANIFEST);
    write("apps/3-later.yaml", "# Nothing yet.\n");
    write_widget("1");
    add_entry(&cluster, "path = 'apps'");
    add_entry(&cluster, "path = 'widgets.yaml'\nnamespace = 'shop'");
    muster.serve();

    run_up(&cluster);
    assert_eq!(read_size(), 1);
    let traefik = cluster.get(&["helmchartconfig", "traefik", "-n", "kube-system"]);
    assert!(traefik["spec"]["valuesContent"].as_str().unwrap().contains("replicas: 2"));
    web::wait_for_replicas(cluster.lan.provisioner(), address(1));

    // The first server has applied the first version.
    assert!(muster.events().iter().any(|event| event.contains("mini-pc-1 has applied")));
    cluster.machine(1).power_off();
    write_widget("2");
    fs::remove_file(muster.dir.join("apps/2-web.yaml")).unwrap();
    apply_and_wait(&cluster);
    cluster.wait_for("mini-pc-1", "the first server is missed", |it| !it.is_ready());
    cluster.machine(1).power_on();
    cluster.wait("its API answers again", || !read_size().is_null());
    cluster.settle();
    assert_eq!(read_size(), 2);

    write_widget("large");
    muster.must(&["apply", "--yes"]);
    cluster.wait("the refusal is shown", || muster.status_text().contains("cannot apply `widgets.yaml`"));
    cluster.note(&muster.status_text());
    muster.must(&["node", "drain", "mini-pc-3"]);
    muster.must(&["node", "uncordon", "mini-pc-3"]);
    assert_eq!(read_size(), 2);
    assert!(cluster.get(&["deployment", "web"]).is_object(), "nothing is deleted");

    write_widget("3");
    apply_install_files(&cluster);
    assert_eq!(read_size(), 3);
}

fn run_up(cluster: &Cluster) {
    let terminal = Terminal::start(muster_command(cluster, &["up", "--no-doctor", "--admit"])).unwrap();
    for question in ["Open a discovery window", "SSH login", "webhook URL"] {
        cluster.wait(question, || terminal.raw().contains(question) || terminal.is_closed());
        assert!(!terminal.is_closed(), "{}", terminal.raw());
        terminal.enter("");
    }
    cluster.power_on();
    let ended = terminal.program.wait(2 * LIMIT).unwrap();
    println!("{}", terminal.lines().join("\n"));
    assert!(ended.is_some_and(|status| status.success()));
}

fn apply_install_files(cluster: &Cluster) {
    let mut files = Vec::new();
    for entry in std::env::var_os("MUSTER_INSTALL_FILES").iter().flat_map(|dir| fs::read_dir(dir).unwrap()) {
        let path = entry.unwrap().path().display().to_string();
        let namespace = path.ends_with("argo-cd.yaml").then_some("argocd");
        let key = namespace.map(|name| format!("namespace = '{name}'")).unwrap_or_default();
        add_entry(cluster, &format!("path = '{path}'\napply = 'once'\n{key}"));
        files.push((path, namespace));
    }
    apply_and_wait(cluster);
    for (path, namespace) in files {
        // It fails if one of the file's objects is missing.
        let found = cluster.kubectl(&["get", "-o", "name", "-f", &path, "-n", namespace.unwrap_or_default()]);
        cluster.note(&format!("{path}: {} objects", found.lines().count()));
    }
}

fn add_entry(cluster: &Cluster, keys: &str) {
    let file = cluster.provisioner.config_file();
    fs::write(&file, format!("{}\n[[manifests]]\n{keys}\n", fs::read_to_string(&file).unwrap())).unwrap();
}

fn apply_and_wait(cluster: &Cluster) {
    cluster.note(&cluster.provisioner.must(&["apply", "--yes"]));
    cluster.wait("all manifests are applied", || {
        let status = cluster.provisioner.json(&["status", "-o", "json"]);
        status["source"] == "provisioner"
            && !status["cluster"]["conditions"].to_string().contains("\"manifests-")
    });
}
