//! Adopts a Debian 13 with Docker, a firewall and its own network configuration. Its own systemd boots it in
//! systemd-nspawn. A user who is not root adopts it over SSH, its power is cut, it is upgraded and removed. Then every
//! file is as it was.

use netns::{must, said};
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::programs::strip;
use rig::wait::{LIMIT, clock_ms};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const NAME: &str = "mini-pc-4";
const ADMIN: &str = "admin@10.77.0.14";

/// Paths that change on a running system even without Muster.
const CHANGES: &[&str] = &[
    "var/log/",                 // logs
    "var/lib/systemd/",         // systemd's random seed, and times of its timers
    "var/lib/docker/",          // Docker's own state
    "var/lib/containerd/",      // and that of its containerd
    "var/lib/sudo/",            // when someone used sudo
    "var/lib/private/systemd/", // networkd's leases
    "etc/.updated",             // noted by systemd at its first start
    "var/.updated",
    "home/admin/.bash_history",
    "tmp/",
    "var/tmp/",
];

#[test]
#[ignore = "slow; needs machines"]
fn a_debian_with_docker_and_a_firewall_is_adopted_and_removed() {
    let mut config = Config::new(1, 1).with_kata();
    config.machine(NAME).retain(|key, _| !["address", "install"].contains(&key));
    config.machine(NAME).insert("os".into(), "keep".into());
    // The agent is given only the address of the API, and must learn this port.
    config.set("provisioner", "http_port", 7483);
    let cluster = Cluster::new(Mode::Seeded, config);
    cluster.provisioner.must(&["admission", "close"]);
    cluster.machine(1).power_on();
    let machine = cluster.container(NAME);
    let run = |script: &str| must(cluster.provisioner.command("ssh").args([ADMIN, script]));
    boot(&cluster);
    let firewall = run("sudo nft list table inet own");
    machine.put("usr/lib/os-release", b"ID=ubuntu\nVERSION_ID=26.04\nPRETTY_NAME=\"Ubuntu 26.04 LTS\"\n");
    let before = files(&machine.dir);

    cluster.wait_for(NAME, "it may be adopted", |it| it.says("muster adopt mini-pc-4 --ssh USER@HOST"));
    // The admission window admits its key before `muster adopt` does. For a server that is not enough.
    cluster.provisioner.must(&["admission", "open", "--for", "30m"]);
    machine.put("etc/cgroup.controllers", b"cpuset cpu io pids\n");
    let parts = prepare_parts(&cluster, "one");
    let refused = cluster.provisioner.refused(&[
        "adopt",
        NAME,
        "--ssh",
        ADMIN,
        "--yes",
        "--parts",
        parts.to_str().unwrap(),
    ]);
    assert!(
        refused.contains("cgroup_enable=memory") && !machine.path("var/lib/muster").exists(),
        "{refused}"
    );
    machine.put("etc/cgroup.controllers", b"cpuset cpu io memory pids\n");
    let only_plan = ["adopt", NAME, "--ssh", ADMIN, "--plan", "--yes", "--parts", parts.to_str().unwrap()];
    let list_paths = || cluster.provisioner.check(&only_plan, LIMIT).unwrap().stderr;
    assert!(list_paths().contains("/var/lib/kubelet") && !machine.path("var/lib/muster").exists());
    let told = adopt(&cluster, "one");
    assert!(told.contains("warning: Muster is not tested with Ubuntu 26.04 LTS"), "{told}");
    let log = cluster.provisioner.log();
    assert!(log.contains(" approved"), "{log}");
    let hosts = fs::read_to_string(machine.path("etc/hosts")).unwrap();
    assert!(hosts.contains("10.77.0.11 k3s.lab.muster\n") && hosts.ends_with("127.0.1.1 spark\n"), "{hosts}");
    assert_eq!(run("sudo nft list table inet own"), firewall);
    let told = adopt(&cluster, "one");
    assert!(told.contains("Nothing had to be changed"), "{told}");
    assert!(list_paths().contains("/var/lib/kubelet"), "`muster up` names this command for later");
    // The rule lasts until the power cut.
    run("sudo nft insert rule inet own input tcp dport 7481 accept");
    let log = cluster.provisioner.must(&["node", "logs", NAME]);
    assert!(log.contains(" muster-agent: "), "{log}");

    machine.power_off();
    crate::cluster::unpacked::truncate(&machine.dir, &["k3s"]);
    boot(&cluster);
    let since = clock_ms();
    cluster.wait_for(NAME, "it is ready after a power cut", |it| it.is_ready_since(since));

    adopt(&cluster, "two");
    let digest =
        |path: &Path| must(Command::new("sha256sum").arg(path)).split_once(' ').unwrap().0.to_owned();
    let runs = machine.path("var/lib/muster/bin/muster-agent");
    assert_eq!(digest(&runs), digest(&agent(&cluster, "two")));

    let refused = cluster.provisioner.refused(&["node", "reinstall", NAME, "--yes"]);
    assert!(refused.contains("keeps its own OS"), "{refused}");
    let plan = cluster.provisioner.refused(&["node", "remove", NAME]);
    assert!(plan.contains("uninstalling k3s and the agent"), "{plan}");

    // Make what k3s makes on a real node, beside the rules of Docker.
    run("sudo ip link add cni0 type bridge; sudo iptables -N KUBE-TEST; sudo iptables -N OTHER");
    run(OWN_DISK);
    cluster.provisioner.must(&["node", "remove", NAME, "--yes", "--wait"]);
    cluster.wait("the agent is gone", || {
        !machine.path("var/lib/muster").exists() && !run("systemctl list-units --all").contains("muster")
    });
    run("mountpoint /data/usb && sudo umount /data/usb && sudo rm -r /data");
    let left = run("ip -br link; sudo iptables -S; systemctl list-units --all; ps ax; ls /run");
    for gone in ["cni0", "KUBE-", "muster", "k3s", "kata-containers"] {
        assert!(!left.contains(gone), "{gone} is left: {left}");
    }
    assert!(left.contains("OTHER") && left.contains("docker"), "{left}");
    let after = files(&machine.dir);
    let differ: Vec<&String> = before.symmetric_difference(&after).collect();
    assert!(differ.is_empty(), "{differ:#?}");
    cluster.wait_for(NAME, "it may be adopted again", |it| it.says("muster adopt mini-pc-4"));
    adopt_undeclared(&cluster);
}

/// `muster adopt` adds the entry, and applies no other edit.
fn adopt_undeclared(cluster: &Cluster) {
    let muster = &cluster.provisioner;
    let file = || fs::read_to_string(muster.config_file()).unwrap();
    muster.edit(|config| config.machines().truncate(1));
    muster.must(&["apply", "--yes"]);
    muster.edit(|config| config.set("k3s", "workers_at_once", 2));
    let (before, parts) = (file(), cluster.dir.join("two"));
    let args = ["adopt", NAME, "--ssh", ADMIN, "--parts", parts.to_str().unwrap()];
    let refused = muster.refused(&[&args[..], &["--yes"]].concat());
    assert!(refused.contains("other changes that are not applied\nhint: muster apply"), "{refused}");
    muster.must(&["apply", "--yes"]);
    let unconfirmed = muster.refused(&args);
    assert!(unconfirmed.contains("[[machine]]") && file() == before, "{unconfirmed}");

    let entry = unconfirmed.split("\n\n").find(|part| part.contains("[[machine]]")).unwrap();
    let after = format!("{before}\n{entry}\n");
    assert!(entry.contains(&rig::lan::mac(4).to_string()) && entry.ends_with("os = \"keep\""), "{entry}");
    adopt(cluster, "two");
    assert_eq!(file(), after);
}

/// Pods use a directory of the machine's owner, who then mounts a disk in it. It appears below the pods' directories, too.
const OWN_DISK: &str = "set -e; sudo mkdir -p /data/usb
for folder in /var/lib/kubelet/pods/1/volumes/data /run/kata-containers/shared/data; do
    sudo mkdir -p $folder
    sudo mount --bind /data $folder
done
sudo mount -t tmpfs usb /data/usb
mountpoint /var/lib/kubelet/pods/1/volumes/data/usb
mountpoint /run/kata-containers/shared/data/usb";

/// The agent of a release. The agents of the two releases differ only in one word at the end.
fn agent(cluster: &Cluster, release: &str) -> PathBuf {
    cluster.dir.join(release).join(format!("muster-agent-{}", std::env::consts::ARCH))
}

/// Returns a directory with an agent that differs for each `release`.
fn prepare_parts(cluster: &Cluster, release: &str) -> PathBuf {
    let (agent, parts) = (agent(cluster, release), cluster.dir.join(release));
    if !parts.exists() {
        fs::create_dir(&parts).unwrap();
        strip("muster-agent", &agent);
        File::options().append(true).open(&agent).unwrap().write_all(release.as_bytes()).unwrap();
    }
    parts
}

/// Runs `muster adopt` until the machine is ready. The first attempts are killed halfway.
fn adopt(cluster: &Cluster, release: &str) -> String {
    let parts = prepare_parts(cluster, release);
    let args = ["adopt", NAME, "--ssh", ADMIN, "--yes", "--parts", parts.to_str().unwrap()];
    for ms in [600, 1200, 2400] {
        let _killed = cluster.provisioner.run(&args, Duration::from_millis(ms));
    }
    let output = cluster.provisioner.check(&args, LIMIT).unwrap();
    let told = output.stdout + &output.stderr;
    assert!(told.contains("mini-pc-4 is ready"), "{told}");
    told
}

/// Returns when its own systemd has started everything.
fn boot(cluster: &Cluster) {
    cluster.container(NAME).power_on();
    let is_running = [ADMIN, "systemctl is-system-running --wait"];
    cluster.wait("it has booted", || said(cluster.provisioner.command("ssh").args(is_running)).is_ok());
}

/// A line for each path with its mode, owner and target, and one for the contents of each file.
fn files(root: &Path) -> BTreeSet<String> {
    let list = "find . -printf '%P %M %U:%G %l\\n'; find . -type f -exec sha256sum {} + | sed 's/^\\([^ ]*\\)  [.].\\(.*\\)/\\2 \\1/'";
    let said = must(Command::new("sh").args(["-c", list]).current_dir(root));
    let is_kept = |line: &&str| !CHANGES.iter().any(|path| line.starts_with(path));
    said.lines().filter(is_kept).map(str::to_owned).collect()
}
