//! `muster upgrade` takes a patch release of k3s and a new OS image, and is killed once on the way.
//!
//! Both releases run the same Kubernetes. Two small scripts stand in for apt and for the build of the image's parts.

use netns::must;
use rig::clients::web;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::downloads::serve_k3s_release;
use rig::first_install::muster_command;
use rig::lan::address;
use rig::programs::{KUBERNETES as NEW, built, node_image, required_kubernetes};
use rig::terminal::Terminal;
use rig::wait::LIMIT;
use serde_json::{Value, json};
use std::env::consts::ARCH;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

const OLD: &str = "v1.34.2+k3s1";
/// It is adopted, so it is the "other node" of every reboot.
const ENTRY: u8 = 4;

#[test]
#[ignore = "soak: part of `make soak`"]
fn an_interrupted_upgrade_of_k3s_and_the_os_loses_no_request() {
    let cluster = start_cluster();
    let muster = &cluster.provisioner;
    cluster.apply(web::MANIFEST);
    let releases = cluster.dir.join("releases");
    let _mirror = serve_k3s_release(&muster.netns, &releases, NEW);
    fs::create_dir(releases.join("v1-release")).unwrap();
    let channels =
        json!({"data": [{"id": "v1.34", "latest": NEW}, {"id": "v1.35", "latest": "v1.35.1+k3s1"}]});
    fs::write(releases.join("v1-release/channels"), channels.to_string()).unwrap();
    publish_debian(&cluster, 2);
    let run = |args: &[&str], code| {
        let output = muster.finish("muster upgrade", muster_command(&cluster, args), 4 * LIMIT).unwrap();
        cluster.note(&format!("muster {}\n{}{}", args.join(" "), output.stdout, output.stderr));
        assert_eq!(output.code, Some(code));
        output
    };
    run(&["upgrade", "--check"], 6);
    web::wait_for_replicas(cluster.lan.provisioner(), address(ENTRY));
    let client = web::Client::start(cluster.lan.provisioner(), &[address(ENTRY)]);

    let terminal = Terminal::start(muster_command(&cluster, &["upgrade"])).unwrap();
    cluster.wait("it asks", || terminal.raw().contains("Continue?") || terminal.is_closed());
    terminal.enter("y");
    cluster.wait("a server has the new k3s", || {
        assert!(!terminal.is_closed(), "{}", terminal.raw());
        muster.status().machines.iter().any(|it| it.versions["k3s"] == NEW)
    });
    terminal.program.kill();
    cluster.note(&terminal.lines().join("\n"));
    let resumed = run(&["upgrade", "--yes"], 0).stderr;
    let calls = client.end();
    cluster.note(&format!("{calls:?}"));

    assert!(
        resumed.contains("(muster verify)")
            && !resumed.contains("==> Building")
            && !resumed.contains("==> Downloading")
    );
    let report: Value = serde_json::from_str(&run(&["upgrade", "--check", "-o", "json"], 0).stdout).unwrap();
    assert_eq!(report["k3s"]["running"], json!([NEW]));
    assert_eq!(report["os"][ARCH]["running"], json!(["debian-2"]));
    assert_eq!(Config::read(&muster.config_file()).unwrap().text("k3s", "version").unwrap(), NEW);
    assert!(run(&["upgrade"], 0).stderr.contains("nothing to do"));
    assert_eq!(calls.failed, 0, "{calls:?}");
}

fn start_cluster() -> Cluster {
    let mode = Mode::Full(OLD);
    let mut cluster = Cluster::temporary();
    let mut config = Config::new(3, 1);
    config.set("k3s", "version", OLD);
    config.machine(&name(ENTRY)).insert("os".into(), "keep".into());
    config.machine(&name(ENTRY)).remove("install");
    let dist = cluster.dir.join("dist");
    rig::images::small_parts(&dist);
    fs::hard_link(built("muster"), dist.join("muster")).unwrap();
    symlink(node_image().unwrap(), dist.join(format!("node-{ARCH}/root.erofs"))).unwrap();
    publish_debian(&cluster, 1);
    let muster = &cluster.provisioner;
    muster.use_program(&dist.join("muster")).unwrap();
    muster.allow_login(&mut config).unwrap();
    muster.init(&config).unwrap();
    muster.must(&["image", "build", "--fresh"]);
    cluster.register_downloads(mode);

    let kubernetes = cluster.dir.join("kubernetes");
    let copy = r#"cp -alT "$0" "$1" 2>/dev/null || cp -aT "$0" "$1""#;
    must(Command::new("sh").args(["-c", copy]).arg(required_kubernetes().unwrap()).arg(&kubernetes));
    symlink(NEW.trim_end_matches("+k3s1"), kubernetes.join(OLD.trim_end_matches("+k3s1"))).unwrap();
    cluster.add_containers(mode, Some(kubernetes));
    cluster.provisioner.serve();
    cluster.admit().unwrap();
    cluster.bring_up(mode);
    cluster
}

/// From now on, Debian has this version of bash, and a build gives an image with it.
fn publish_debian(cluster: &Cluster, version: u8) {
    let dist = cluster.dir.join("dist");
    let path = dist.join(format!("node-{ARCH}/manifest.json"));
    let mut manifest: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    manifest["version"] = format!("debian-{version}").into();
    manifest["packages"] = json!({"bash": version.to_string()});
    fs::write(path, manifest.to_string()).unwrap();
    let scripts = dist.join("recipes/scripts");
    fs::create_dir_all(&scripts).unwrap();
    let build = format!("[ $1 = --check ] || printf '%s\\n' '{}'/{{netboot,node}}-{ARCH}", dist.display());
    fs::write(scripts.join("fresh-images.sh"), build).unwrap();
    fs::write(scripts.join("debian13.sh"), format!("[ $3 = bash={version} ] || echo ${{3/=/ }} {version}"))
        .unwrap();
}
