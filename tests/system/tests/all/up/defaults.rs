//! An ordinary user runs `sudo muster up` with systemd's service, and accepts every default. `sudo` and SSH are real.
//!
//! The demo checks what these defaults give. This test checks that the user can work with the result.

use super::{add_real_agent, operate, start_mirror, write_dist};
use rig::cluster::{Cluster, Mode};
use rig::container::Container;
use rig::downloads::MIRROR;
use rig::first_install::{ADOPTED, add_running_hosts, add_seven_machines, equip_adopted_hosts};
use rig::lan::address;
use rig::programs::KUBERNETES;
use rig::terminal::Terminal;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

const PROVISIONER_HOST: u8 = 8;

#[test]
#[ignore = "soak: part of `make soak`"]
fn under_sudo_the_user_gets_working_commands_and_keeps_the_home_directory() {
    let cluster = plug_in_machines();
    let host = cluster.machine(PROVISIONER_HOST);
    let _mirror = start_mirror(&cluster, &host.netns, KUBERNETES);

    // The stand-in has real Kubernetes only in this version.
    let line = format!("sudo muster up --k3s {KUBERNETES}");
    println!("$ {line}");
    let mut command = host.inside("setsid");
    command.args(["--ctty", "--wait", "runuser", "-u", "admin", "--", "sh", "-c", &format!("cd && {line}")]);
    let terminal = Terminal::start(command).unwrap();
    let logins = ADOPTED.map(|n| format!("admin@{}", address(n)));
    let answers = logins.each_ref().map(|login| ("SSH login", login.as_str()));
    assert_eq!(operate(&cluster, &terminal, &answers, |_| false), Some(0));

    let closing_line = terminal.lines().into_iter().rfind(|line| line.contains("is ready. Try")).unwrap();
    let commands: Vec<&str> = closing_line.split('`').skip(1).step_by(2).collect();
    assert_eq!(commands, ["sudo muster status", "sudo kubectl get nodes"]);
    commands.iter().for_each(|line| show_as_user(host, line));
    let labelled = netns::must(&mut as_user(
        host,
        "sudo kubectl get nodes -o name -l katacontainers.io/kata-runtime=true",
    ));
    assert_eq!(labelled.lines().count(), 6, "a PC of an unlisted model gets Kata, too: {labelled}");
    show_as_user(host, &format!("ssh -o StrictHostKeyChecking=no root@{} hostname", address(1)));
    show_as_user(host, "sudo cat /etc/muster/cluster.toml");
    assert_user_keeps_home(host);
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

/// The PCs are off. The other hosts run, and only the user, not root, can log in to them.
fn plug_in_machines() -> Cluster {
    let kubernetes = Mode::Full(KUBERNETES).requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_seven_machines(&mut cluster, kubernetes.as_ref());
    equip_adopted_hosts(&cluster);
    cluster.machine(4).put("sys/class/dmi/id/product_name", b"UNLISTED");
    add_running_hosts(&mut cluster, &[PROVISIONER_HOST], None);
    let host = cluster.machine(PROVISIONER_HOST);
    install_programs(host);
    let key = netns::must(&mut as_user(
        host,
        "mkdir -p .ssh && ssh-keygen -q -t ed25519 -N '' -C admin@pi -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub",
    ));
    for n in ADOPTED {
        cluster.machine(n).put("home/admin/.ssh/authorized_keys", key.as_bytes());
        netns::must(&mut as_user(host, &format!("ssh-keyscan -T 60 {} >>.ssh/known_hosts", address(n))));
    }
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
