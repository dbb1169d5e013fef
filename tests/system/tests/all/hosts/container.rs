//! A Debian machine runs the container image in its own containerd, with the settings of `compose.yaml`. The operator
//! types the manual's `muster up` in it.

use super::{packaged, provisioner_answers};
use crate::up::first_steps::{STAND_IN_ANSWERS, type_command};
use crate::up::{add_machines, operate};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, Declared};
use rig::container::{Container, Disk};
use rig::downloads::{MIRROR, serve_k3s_release};
use rig::lan::{PROVISIONER, address, mac};
use rig::login::{quoted, write_script};
use rig::or_panic;
use rig::programs::KUBERNETES;
use rig::wait::clock_ms;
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
fn the_container_image_installs_a_cluster_and_keeps_its_state_in_one_volume() {
    let kubernetes = Mode::Full(KUBERNETES).requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, kubernetes.as_ref());
    let declared = Declared { mac: vec![mac(5).to_string()], ..Declared::new(HOST, "generic", "worker") };
    // With this, it may run runc.
    or_panic(cluster.add_container(&declared, Disk::Kept)).kubernetes = kubernetes;
    let muster = &cluster.provisioner;
    let host = cluster.container(HOST);
    boot_with_image(&cluster, host);
    let _mirror = serve_k3s_release(&host.netns, &cluster.dir.join("releases"), KUBERNETES);
    let inside = |script: &str| host.run(&format!("{EXEC} test muster sh -ec '{script}' 2>&1"));

    start(host);
    cluster.wait("it waits for keys", || host.count("log", "no cluster yet") == 1);
    stop(host);

    start(host);
    let manual = include_str!("../../../../../docs/provisioner.md");
    let arguments = manual.lines().find_map(|line| line.strip_prefix("docker compose exec ")).unwrap();
    assert_eq!(arguments, "muster muster up");
    let terminal = type_command(host, &format!("{EXEC} operator --tty {arguments}"));
    assert_eq!(operate(&cluster, &terminal, STAND_IN_ANSWERS, |_| false), Some(0));
    let kubeconfig = host.path(VOLUME).join("home/.kube/config");
    fs::remove_file(&kubeconfig).expect("`muster up` has written it");
    inside("cd /usr/share/doc/muster/docs; test -s provisioner.md; test -s ../provisioner/src/api/status.rs");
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

    // The container outlives a provisioner that cannot start, because the operator works in it.
    let file = host.path(VOLUME).join("cluster.toml");
    fs::copy(&file, file.with_extension("good")).unwrap();
    let mut wrong = or_panic(Config::read(&file));
    wrong.set("provisioner", "interface", "eth9");
    or_panic(wrong.write(&file));
    start(host);
    cluster.wait("it fails again and again", || host.count("log", "no network interface") >= 2);
    inside("mv cluster.good cluster.toml");
    cluster.wait("a new container answers to the same operator key", || provisioner_answers(&cluster));
    let since = clock_ms();
    machine.power_on();
    cluster.wait_for(&machine.name, "the machine is ready again", |it| it.is_ready_since(since));
    assert!((1..=4).all(|n| cluster.machine(n).installs() == 1));
    muster.kubeconfig(&[]).unwrap();
    assert!(kubeconfig.exists());
}

/// Boots the host and imports the image. From then on, the rig runs its `muster` commands in the container.
fn boot_with_image(cluster: &Cluster, host: &Container) {
    let muster = &cluster.provisioner;
    host.disable_firewall();
    or_panic(write_script(&host.path("usr/local/sbin/runc"), RUNC));
    fs::copy(packaged("muster-container_", "_amd64.tar"), host.path("image.tar")).unwrap();
    or_panic(muster.allow_login(&mut Config::new(1, 0)));
    host.trust(muster);
    host.power_on();
    cluster.wait("containerd runs", || succeeds(host, "ctr version"));
    // The start of SSH mounts an imitated list of controllers, which runc refuses.
    host.run("systemctl start ssh; umount /sys/fs/cgroup/cgroup.controllers");
    // Otherwise `muster up` would propose the name servers of the host that has built this system.
    host.run(&format!("rm -f /etc/resolv.conf; echo nameserver {PROVISIONER} >/etc/resolv.conf"));
    host.run(&format!("ctr image import /image.tar; mkdir -m 700 {VOLUME}"));
    let enter = host.inside("sh");
    let enter = Vec::from_iter([enter.get_program()].into_iter().chain(enter.get_args()).map(quoted));
    let script = format!(r#"exec {} -c 'exec {EXEC} $0 muster muster "$@"' $$ "$@""#, enter.join(" "));
    let program = cluster.dir.join("muster");
    or_panic(write_script(&program, &script));
    or_panic(muster.use_program(&program));
}

/// Creates a container, and starts it. Its output is appended to `/log`.
fn start(host: &Container) {
    let compose = fs::read_to_string(packaged("compose.yaml", "")).unwrap();
    let compose = YamlLoader::load_from_str(&compose).unwrap().remove(0);
    let service = &compose["services"]["muster"];
    let kept = Vec::from_iter(service["cap_add"].as_vec().unwrap().iter().map(|it| it.as_str().unwrap()));
    let dropped = DEFAULT_CAPABILITIES.split(' ').filter(|it| !kept.contains(it));
    let dropped = Vec::from_iter(dropped.map(|it| format!("--cap-drop CAP_{it}"))).join(" ");
    // Not every host has the controller for CPU shares. Docker sets TERM for a command on a terminal, and `ctr` does not.
    host.run(&format!(
        "ctr run --detach --cpu-shares 0 --log-uri file:///log --net-host --read-only --seccomp {dropped} \
         --env TERM=xterm --env MUSTER_RELEASES={MIRROR} \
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
