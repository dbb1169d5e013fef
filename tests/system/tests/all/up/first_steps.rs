//! Types the README's first steps on a clean Debian with its own systemd. `scripts/first-steps.sh` provides that system and the
//! package, or the program of `cargo install`.

use super::{Answers, TABLE, add_machines, is_question, operate};
use netns::must;
use rig::child::Child;
use rig::cluster::{Cluster, Mode};
use rig::config::Declared;
use rig::container::{Container, Disk};
use rig::downloads::{MIRROR, serve_k3s_release};
use rig::lan::{PROVISIONER, address, mac, set_address};
use rig::programs::KUBERNETES;
use rig::terminal::Terminal;
use std::env::var_os;
use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

/// The stand-in has real Kubernetes only in this version, and runs no Kata pods.
pub(crate) const STAND_IN_ANSWERS: Answers<'static> =
    &[("Use these settings", "n"), ("Install Kata", "n"), ("k3s [", KUBERNETES)];

/// How long the operator thinks about the table of machines, while they wait in the boot image.
const PAUSE: Duration = Duration::from_secs(120);
const HOST: u8 = 8;
const ADOPTED: u8 = 9;

#[test]
#[ignore = "soak: scripts/first-steps.sh runs it"]
fn the_readmes_first_steps_end_with_running_pods() {
    let (cluster, _mirror) = start_site();
    let (host, kept) = (cluster.machine(HOST), cluster.machine(ADOPTED));
    must(Command::new("cp").arg(var_os("MUSTER_PACKAGE").unwrap()).arg(host.path("root")));
    let typed = |line: &str, answers| {
        assert_eq!(operate(&cluster, &type_command(host, line), answers, |_| false), Some(0));
    };

    let readme = include_str!("../../../../../README.md").split_once("## First steps").unwrap().1;
    let steps: Vec<&str> =
        readme.split("```\n").find(|block| block.starts_with("apt install")).unwrap().lines().collect();
    let [install, up] = steps[..] else { panic!("{steps:?} are not two commands") };
    typed(install, &[]);
    let mut has_paused = false;
    let code = operate(&cluster, &type_command(host, up), STAND_IN_ANSWERS, |line| {
        if !has_paused && line.starts_with(TABLE) && is_question(line) {
            cluster.note(&format!("pausing for {PAUSE:?} at: {line}"));
            netns::stop::pause(PAUSE).unwrap();
            has_paused = true;
        }
        false
    });
    assert_eq!(code, Some(0));
    assert!(has_paused, "`muster up` did not ask: {TABLE}");
    assert_eq!(host.run("systemctl is-enabled muster"), "enabled\n");
    assert!((1..=4).all(|n| cluster.machine(n).installs() == 1));
    host.run(&format!("ssh -o StrictHostKeyChecking=no root@{} true", address(1)));

    kept.put("home/admin/.ssh/authorized_keys", host.run("cat /root/.ssh/id_ed25519.pub").as_bytes());
    kept.disable_firewall();
    kept.power_on();
    let login = format!("admin@{}", address(kept.n));
    let scan = format!("ssh-keyscan {} >>/root/.ssh/known_hosts", address(kept.n));
    cluster.wait("its SSH server runs", || host.inside("sh").args(["-c", &scan]).status().unwrap().success());
    typed(up, &[("SSH login", &login)]);
    assert!(host.run("HOME=/root muster status").lines().filter(|line| line.contains(" ready")).count() >= 5);
}

#[test]
#[ignore = "soak: scripts/first-steps.sh runs it"]
fn after_cargo_install_the_hint_leads_to_running_pods() {
    const BUILD: &str = "muster image build --parts DIR";
    let (cluster, _mirror) = start_site();
    let host = cluster.machine(HOST);
    fs::copy(var_os("MUSTER_PROGRAM").unwrap(), host.path("usr/local/bin/muster")).unwrap();
    must(Command::new("cp").arg("-rHT").arg(var_os("MUSTER_DIST").unwrap()).arg(host.path("root/DIR")));

    let first = type_command(host, "muster up");
    assert_eq!(operate(&cluster, &first, STAND_IN_ANSWERS, |_| false), Some(1));
    cluster.wait("the hint names the next command", || first.raw().contains(BUILD));
    assert!(include_str!("../../../../../docs/provisioner.md").contains(BUILD));
    for line in [BUILD, "muster up"] {
        assert_eq!(operate(&cluster, &type_command(host, line), &[], |_| false), Some(0));
    }
    assert!((1..=4).all(|n| cluster.machine(n).installs() == 1));
}

/// A LAN with four machines to install, one to adopt, and a running clean Debian. Also returns the mirror of k3s.
fn start_site() -> (Cluster, Child) {
    let kubernetes = Mode::Full(KUBERNETES).requirements().unwrap().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, Some(&kubernetes));
    for (name, n) in [("host", HOST), ("gpu", ADOPTED)] {
        let declared =
            Declared { mac: vec![mac(n).to_string()], ..Declared::new(&format!("mini-pc-{n}"), name, "") };
        cluster.add_container(&declared, Disk::Kept).unwrap();
    }
    cluster.containers[5].kubernetes = Some(kubernetes);
    let host = cluster.machine(HOST);
    boot_clean_debian(&cluster, host);
    let mirror = serve_k3s_release(&host.netns, &cluster.dir.join("releases"), KUBERNETES);
    (cluster, mirror)
}

/// Runs a command line on a terminal, in root's home directory.
pub(crate) fn type_command(host: &Container, line: &str) -> Terminal {
    println!("# {line}");
    let mut command = host.inside("setsid");
    command.args(["--ctty", "--wait", "bash", "-c", &format!("cd && {line}")]);
    command.env("HOME", "/root").env("MUSTER_RELEASES", MIRROR);
    Terminal::start(command).unwrap()
}

/// Replaces the machine's system, and gives it what an operator has before the first step.
pub(super) fn boot_clean_debian(cluster: &Cluster, host: &Container) {
    fs::remove_dir_all(&host.dir).unwrap();
    must(Command::new("cp").arg("-aT").arg(var_os("MUSTER_CLEAN_DEBIAN").unwrap()).arg(&host.dir));
    // The clock and the kernel are not this machine's to change, and nobody sits at its console.
    for unit in [
        "systemd-timesyncd",
        "systemd-modules-load",
        "systemd-sysctl",
        "systemd-udevd",
        "console-getty",
        "systemd-firstboot",
    ] {
        std::os::unix::fs::symlink("/dev/null", host.path(&format!("etc/systemd/system/{unit}.service")))
            .unwrap();
    }
    host.put("etc/resolv.conf", format!("nameserver {PROVISIONER}\n").as_bytes());
    set_address(&host.netns, Ipv4Addr::new(10, 77, 0, 5)).unwrap();
    host.netns.ip(&["route", "add", "default", "via", &PROVISIONER.to_string()]).unwrap();
    host.power_on();
    let has_booted =
        || host.inside("systemctl").args(["is-active", "--quiet", "multi-user.target"]).output().unwrap();
    cluster.wait("the clean Debian runs", || has_booted().status.success());
    host.run(
        "mkdir -p /root/.ssh && ssh-keygen -q -t ed25519 -N '' -C alice@laptop -f /root/.ssh/id_ed25519",
    );
}
