//! A Debian machine runs the container image in its own containerd, with the settings of `compose.yaml`.

use super::{Site, mirror, packaged};
use rig::config::Declared;
use rig::container::{Container, Disk};
use rig::lan::{address, mac};
use rig::login::{quoted, write_script};
use rig::wait::clock_ms;
use rig::{or_panic, programs};
use std::fs;
use yaml_rust2::YamlLoader;

const HOST: &str = "nas";
const VOLUME: &str = "/srv/volume";
/// What `ctr run` gives to a container, unless it is dropped.
const DEFAULT_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW \
                                    SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
const EXEC: &str = "ctr task exec --exec-id";
/// The host is a container itself, and may not use the kernel's keyrings.
const RUNC: &str = r#"for word; do
    shift
    set -- "$@" "$word"
    [ "$word" != create ] || set -- "$@" --no-new-keyring
done
exec /usr/sbin/runc "$@""#;

#[test]
#[ignore = "soak: run `make package` first"]
fn the_container_image_installs_a_machine_and_keeps_its_state_in_one_volume() {
    let archive = packaged("muster-container_", "_amd64.tar");
    let kubernetes = programs::required_kubernetes().unwrap();
    let mut site = Site::new();
    let declared = Declared { mac: vec![mac(2).to_string()], ..Declared::new(HOST, "generic", "worker") };
    // With this, it may run runc.
    or_panic(site.cluster.add_container(&declared, Disk::Kept)).kubernetes = Some(kubernetes);
    let (cluster, muster) = (&site.cluster, &site.cluster.provisioner);
    let host = cluster.container(HOST);
    host.disable_firewall();
    or_panic(write_script(&host.path("usr/local/sbin/runc"), RUNC));
    fs::copy(archive, host.path("image.tar")).unwrap();
    host.trust(muster);
    host.power_on();
    cluster.wait("containerd runs", || succeeds(host, "ctr version"));
    host.run(&format!("ctr image import /image.tar; mkdir -m 700 {VOLUME}"));
    let enter = host.inside("sh");
    let enter = Vec::from_iter([enter.get_program()].into_iter().chain(enter.get_args()).map(quoted));
    site.reach_muster_with(&format!("{} -c 'exec {EXEC} $0 muster muster \"$@\"' $$", enter.join(" ")));
    let inside = |script: &str| host.run(&format!("{EXEC} test muster sh -ec '{script}' 2>&1"));

    start(host);
    cluster.wait("it waits for keys", || host.count("log", "no cluster yet") == 1);
    stop(host);

    // The container outlives a provisioner that cannot start, because the operator works in it.
    let mut wrong = site.config.clone();
    wrong.set("provisioner", "interface", "eth9");
    let file = host.path(VOLUME).join("cluster.toml");
    or_panic(wrong.write(&file));
    start(host);
    muster.must(&["init"]);
    muster.must(&["fetch", &mirror()]);
    cluster.wait("it fails again and again", || host.count("log", "no network interface") >= 2);
    or_panic(site.config.write(&file));
    muster.must(&["image", "build"]);
    site.install();
    let report = muster.json(&["doctor", "-o", "json"]);
    let checks = report["checks"].as_array().unwrap();
    for name in ["ports", "dhcp", "addresses", "user", "images"] {
        assert!(checks.iter().any(|it| it["check"] == name && it["result"] == "ok"), "{name}: {report:#}");
    }

    // For `muster adopt` and `muster fetch`.
    fs::copy(muster.dir.join("login"), host.path(VOLUME).join("home/key")).unwrap();
    inside(&format!("ssh -i ~/key -o StrictHostKeyChecking=accept-new admin@{} true", address(host.n)));
    assert!(host.path(VOLUME).join("home/.ssh/known_hosts").exists());
    inside("grep -q CERTIFICATE /etc/ssl/certs/ca-certificates.crt");
    inside("(true &)");
    cluster.wait("no zombie is left", || !inside("ps -o stat").contains('Z'));
    assert!(inside("ps -o user,comm").lines().any(|line| line.split_whitespace().eq(["muster", "muster"])));

    let clean_ends = host.count("log", "ending");
    stop(host);
    assert_eq!(host.count("log", "ending"), clean_ends + 1, "`muster serve` gets the signal");
    let machine = cluster.machine(1);
    machine.power_off();
    start(host);
    cluster.wait("a new container answers to the same operator key", || site.answers());
    let since = clock_ms();
    machine.power_on();
    cluster.wait_for(&machine.name, "the machine is ready again", |it| it.is_ready_since(since));
    assert_eq!(machine.installs(), 1);
    muster.kubeconfig(&[]).unwrap();
    assert!(host.path(VOLUME).join("home/.kube/config").exists());
}

/// Creates a container, and starts it. Its output is appended to `/log`.
fn start(host: &Container) {
    let compose = fs::read_to_string(packaged("compose.yaml", "")).unwrap();
    let compose = YamlLoader::load_from_str(&compose).unwrap().remove(0);
    let service = &compose["services"]["muster"];
    let kept = Vec::from_iter(service["cap_add"].as_vec().unwrap().iter().map(|it| it.as_str().unwrap()));
    let dropped = DEFAULT_CAPABILITIES.split(' ').filter(|it| !kept.contains(it));
    let dropped = Vec::from_iter(dropped.map(|it| format!("--cap-drop CAP_{it}"))).join(" ");
    // Not every host has the controller for CPU shares.
    host.run(&format!(
        "ctr run --detach --cpu-shares 0 --log-uri file:///log --net-host --read-only --seccomp {dropped} \
         --mount type=tmpfs,src=tmpfs,dst=/tmp --mount type=bind,src={VOLUME},dst=/data,options=rbind:rw {} muster",
        service["image"].as_str().unwrap()
    ));
}

/// Sends SIGTERM, as `docker stop` does, but no SIGKILL after it. Then deletes the container.
fn stop(host: &Container) {
    let began = clock_ms();
    host.run("ctr task kill muster");
    rig::wait::wait("the container stops", || host.run("ctr task list").contains("STOPPED"));
    println!("the container stopped in {} ms", clock_ms() - began);
    // This fails unless its exit code is 0.
    host.run("ctr task delete muster; ctr container delete muster");
}

fn succeeds(host: &Container, script: &str) -> bool {
    host.inside("sh").args(["-c", script]).output().is_ok_and(|done| done.status.success())
}
