//! An ordinary user runs `sudo muster up` for four PCs and three hosts that keep their OS, and accepts every default.
//!
//! Kubernetes, `sudo` and SSH are real. Files stand in for Kata, `/dev/kvm` and the GPU, so `muster verify` is left out.
//! The two DGX Sparks are generic hosts of this host's architecture.

use super::{POWER_ON, add_machines, add_real_agent, operate, start_mirror, write_dist};
use rig::cluster::{Cluster, Mode};
use rig::config::{Declared, name};
use rig::container::{Container, Disk};
use rig::downloads::MIRROR;
use rig::lan::{address, mac};
use rig::programs::KUBERNETES;
use rig::terminal::Terminal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const ADOPTED: [u8; 3] = [5, 6, 7];
const RTX_HOST: u8 = 7;
const PROVISIONER_HOST: u8 = 8;
const MAX_PROMPTS: usize = 12;

/// These mounts exist only in the container.
const ADD_GPU: &str = "for d in /sys/bus /sys/module /proc/driver; do mount -t tmpfs tmpfs $d; done
    mkdir -p /sys/bus/pci/devices/0000:01:00.0 /sys/module/nvidia /proc/driver/nvidia/gpus/0000:01:00.0
    cd /sys/bus/pci/devices/0000:01:00.0; echo 0x10de >vendor; echo 0x2684 >device; echo 0x030000 >class
    touch /proc/driver/nvidia/gpus/0000:01:00.0/information /usr/bin/nvidia-container-runtime";
/// What KVM's modules and the released k3s would add to a running node.
const ADD_DEVICES: &str = r#"touch /dev/kvm /dev/vhost-vsock
    config=/var/lib/rancher/k3s/agent/etc/containerd/config.toml runtime=/usr/bin/nvidia-container-runtime
    if test -e $runtime -a -e $config && ! grep -q $runtime $config; then echo "BinaryName = \"$runtime\"" >>$config; fi"#;

#[test]
#[ignore = "soak: part of `make soak`"]
fn the_defaults_give_kata_on_six_nodes_and_an_api_that_survives_a_server() {
    let cluster = plug_in_machines();
    let host = cluster.machine(PROVISIONER_HOST);
    let _mirror = start_mirror(&cluster, &host.netns, KUBERNETES);

    // The stand-in has real Kubernetes only in this version.
    let line = format!("sudo muster up --no-verify --k3s {KUBERNETES}");
    println!("$ {line}");
    let mut command = host.inside("setsid");
    command.args(["--ctty", "--wait", "runuser", "-u", "admin", "--", "sh", "-c", &format!("cd && {line}")]);
    let terminal = Terminal::start(command).unwrap();
    let prompts = answer_with_defaults(&cluster, &terminal);
    cluster.note(&format!("prompts besides three SSH logins and one erase: {prompts}"));
    assert!(prompts <= MAX_PROMPTS);

    let closing_line = terminal.lines().into_iter().rfind(|line| line.contains("is ready. Try")).unwrap();
    let commands: Vec<&str> = closing_line.split('`').skip(1).step_by(2).collect();
    assert_eq!(commands, ["sudo muster status", "sudo kubectl get nodes"]);
    commands.iter().for_each(|line| show_as_user(host, line));
    assert_roles(host);
    show_as_user(host, &format!("ssh -o StrictHostKeyChecking=no root@{} hostname", address(1)));
    show_as_user(host, "sudo cat /etc/muster/cluster.toml");
    assert_user_keeps_home(host);

    cluster.machine(1).power_off();
    cluster.note("the first server has lost its power");
    let list_nodes = "sudo kubectl --request-timeout=5s get nodes -L katacontainers.io/kata-runtime";
    cluster.wait("kubectl works", || as_user(host, list_nodes).output().unwrap().status.success());
    show_as_user(host, list_nodes);
}

/// Returns the number of prompts, without the answered SSH logins and `erase`.
fn answer_with_defaults(cluster: &Cluster, terminal: &Terminal) -> usize {
    let logins = ADOPTED.map(|n| format!("admin@{}", address(n)));
    let answers = logins.each_ref().map(|login| ("SSH login", login.as_str()));
    std::thread::scope(|scope| {
        let (_until_dropped, stop) = channel::<()>();
        let machines = &cluster.containers;
        scope.spawn(move || {
            while stop.recv_timeout(Duration::from_secs(2)) == Err(RecvTimeoutError::Timeout) {
                // Only a machine whose agent reports has surely entered its own root directory.
                for machine in machines.iter().filter(|it| it.n == RTX_HOST || it.says("/dev/kvm is missing"))
                {
                    machine.run(ADD_DEVICES);
                }
            }
        });
        assert_eq!(operate(cluster, terminal, &answers, |_| false), Some(0));
    });
    let is_prompt =
        |line: &&String| ["]: ", "[y/N] ", "100-199: ", POWER_ON].iter().any(|mark| line.contains(mark));
    terminal.lines().iter().filter(is_prompt).count() - logins.len()
}

/// With `sudo -E`, root writes into the user's home directory.
fn assert_user_keeps_home(host: &Container) {
    for line in [
        "sudo -E muster init --new-cluster --name other --config /tmp/other.toml --state /tmp/other",
        "sudo muster kubeconfig --merge ~/.kube/config",
        "test -r .local/state/muster/other/operator.key && kubectl get --raw /readyz",
    ] {
        show_as_user(host, line);
    }
    assert_eq!(host.run("find /home/admin ! -user admin"), "");
}

fn assert_roles(host: &Container) {
    let nodes: Value =
        serde_json::from_str(&netns::must(&mut as_user(host, "sudo kubectl get nodes -o json"))).unwrap();
    let nodes = nodes["items"].as_array().unwrap();
    assert_eq!(nodes.len(), 7);
    for node in nodes {
        let is_rtx_host = node["metadata"]["name"] == "rtx-host-1";
        assert_eq!(
            node["metadata"]["labels"]["katacontainers.io/kata-runtime"] == "true",
            !is_rtx_host,
            "{node}"
        );
        assert_eq!(node["spec"]["taints"].to_string().contains("nvidia.com/gpu"), is_rtx_host, "{node}");
    }
    assert!(nodes.iter().any(|node| node["metadata"]["name"] == "rtx-host-1"));
}

/// The PCs are off. The other hosts run, and only the user, not root, can log in to them.
fn plug_in_machines() -> Cluster {
    let kubernetes = Mode::Full(KUBERNETES).requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, kubernetes.as_ref());
    cluster.containers.iter().for_each(|pc| pc.put("dev/kvm", b""));
    cluster.machine(4).put("sys/class/dmi/id/product_name", b"UNLISTED");
    for n in ADOPTED.into_iter().chain([PROVISIONER_HOST]) {
        let declared = Declared { mac: vec![mac(n).to_string()], ..Declared::new(&name(n), "", "") };
        let machine = cluster.add_container(&declared, Disk::Kept).unwrap();
        machine.kubernetes.clone_from(&kubernetes);
        machine.disable_firewall();
        machine.power_on();
    }
    for machine in cluster.kept() {
        let has_booted =
            || machine.inside("systemctl").args(["is-active", "ssh"]).output().unwrap().status.success();
        cluster.wait(&format!("{} runs", address(machine.n)), has_booted);
    }
    let host = cluster.machine(PROVISIONER_HOST);
    install_programs(host);
    let key = netns::must(&mut as_user(
        host,
        "mkdir -p .ssh && ssh-keygen -q -t ed25519 -N '' -C admin@pi -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub",
    ));
    for n in ADOPTED {
        cluster.machine(n).run(ADD_DEVICES);
        cluster.machine(n).put("home/admin/.ssh/authorized_keys", key.as_bytes());
        netns::must(&mut as_user(host, &format!("ssh-keyscan -T 60 {} >>.ssh/known_hosts", address(n))));
    }
    cluster.machine(RTX_HOST).run(ADD_GPU);
    cluster
}

/// Installs Muster with its user and service, and kubectl.
fn install_programs(host: &Container) {
    let dist = host.path("usr/local/lib/muster");
    write_dist(&dist);
    add_real_agent(&dist);
    symlink("../lib/muster/muster", host.path("usr/local/bin/muster")).unwrap();
    fs::copy(rig::clients::kubectl::program().unwrap(), host.path("usr/local/bin/kubectl")).unwrap();
    let package = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packages/muster");
    for file in ["usr/lib/systemd/system/muster.service", "usr/lib/sysusers.d/muster.conf"] {
        fs::copy(format!("{package}/{file}"), host.path(file)).unwrap();
    }
    host.put("etc/muster-mirror", format!("MUSTER_RELEASES={MIRROR}\n").as_bytes());
    host.put("etc/sudoers.d/mirror", b"Defaults env_file=/etc/muster-mirror\nDefaults !fqdn\n");
    host.run("rm -f /etc/resolv.conf; systemd-sysusers; systemctl daemon-reload");
}

fn as_user(host: &Container, line: &str) -> Command {
    let mut command = host.inside("runuser");
    command.args(["-u", "admin", "--", "sh", "-c", &format!("cd && {line}")]);
    command
}

fn show_as_user(host: &Container, line: &str) {
    println!("$ {line}\n{}", netns::must(&mut as_user(host, line)));
}
