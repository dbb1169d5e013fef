//! Adopts a Debian 13 with Docker, a firewall and its own network configuration. Its own systemd boots it in
//! systemd-nspawn. A user who is not root adopts it over SSH, its power is cut, it is upgraded and removed. Then every
//! file is as it was.

use super::site::{N, NAME, Site, is_ready, says};
use crate::kept::{Kept, Login};
use crate::lan::address;
use crate::programs::{debian_machine, strip};
use netns::{Netns, must, said};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// Paths that change on a running system even without Muster.
const CHANGES: &[&str] = &[
    "var/log/",                 // logs
    "var/lib/systemd/",         // systemd's random seed, and times of its timers
    "var/lib/docker/",          // Docker's own state
    "var/lib/containerd/",      // and that of its containerd
    "var/lib/sudo/",            // when somebody used sudo
    "var/lib/private/systemd/", // networkd's leases
    "etc/.updated",             // noted by systemd at its first start
    "var/.updated",
    "home/admin/.bash_history",
    "tmp/",
    "var/tmp/",
];

#[test]
fn a_debian_with_docker_and_a_firewall_is_adopted_and_removed() {
    let Some(original) = debian_machine().filter(|_| netns::able(&["ssh", "ssh-keygen", "strip"])) else {
        return;
    };
    let Some(site) = Site::new() else { return };
    let mut machine = Booted::new(&site, &original);
    machine.boot(&site);
    let firewall = machine.run("sudo nft list table inet own");
    let before = machine.files();

    site.wait("it may be adopted", &|part| says(part, "muster adopt mini-pc-4 --ssh USER@HOST"));
    // The admission window admits its key before `muster adopt` does. For a server that is not enough.
    site.provisioner.must(&["admission", "open", "--for", "30m"]);
    machine.adopt(&site, "one");
    let log = site.provisioner.log();
    assert!(log.contains(" approved"), "{log}");
    let hosts = fs::read_to_string(machine.kept.root.join("etc/hosts")).unwrap();
    assert!(hosts.contains("10.77.0.11 k3s.lab.muster\n") && hosts.ends_with("127.0.1.1 spark\n"), "{hosts}");
    assert_eq!(machine.run("sudo nft list table inet own"), firewall);
    let told = machine.adopt(&site, "one");
    assert!(told.contains("Nothing had to be changed"), "{told}");

    machine.kept.power_off();
    crate::cluster::unpacked::truncate(&machine.kept.root, &["k3s"]);
    machine.boot(&site);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let is_new = |part: &Value| part["last_seen_unix_ms"].as_u64().is_some_and(|at| u128::from(at) > since);
    site.wait("it is ready after a power cut", &|part| is_ready(part) && is_new(part));

    machine.adopt(&site, "two");
    let digest =
        |path: &Path| must(Command::new("sha256sum").arg(path)).split_once(' ').unwrap().0.to_owned();
    let runs = machine.kept.root.join("var/lib/muster/bin/muster-agent");
    assert_eq!(digest(&runs), digest(&machine.agent("two")));

    let refused = site.provisioner.refused(&["node", "reinstall", NAME, "--yes"]);
    assert!(refused.contains("keeps its own system"), "{refused}");
    let plan = site.provisioner.refused(&["node", "remove", NAME]);
    assert!(plan.contains("k3s, the agent and their files are removed"), "{plan}");

    // Make what k3s makes on a real node, beside the rules of Docker.
    machine.run("sudo ip link add cni0 type bridge; sudo iptables -N KUBE-TEST; sudo iptables -N OTHER");
    machine.run(OWN_DISK);
    site.provisioner.must(&["node", "remove", NAME, "--yes", "--wait"]);
    site.until("the agent is gone", &|| {
        !machine.kept.root.join("var/lib/muster").exists()
            && !machine.run("systemctl list-units --all").contains("muster")
    });
    machine.run("mountpoint /data/usb && sudo umount /data/usb && sudo rm -r /data");
    let left = machine.run("ip -br link; sudo iptables -S; systemctl list-units --all; ps ax; ls /run");
    for gone in ["cni0", "KUBE-", "muster", "k3s", "kata-containers"] {
        assert!(!left.contains(gone), "{gone} is left: {left}");
    }
    assert!(left.contains("OTHER") && left.contains("docker"), "{left}");
    let after = machine.files();
    let differ: Vec<&String> = before.symmetric_difference(&after).collect();
    assert!(differ.is_empty(), "{differ:#?}");
    site.wait("it may be adopted again", &|part| says(part, "muster adopt mini-pc-4"));
}

/// Pods use a folder of the machine's owner, who then mounts a disk in it. It appears below the pods' folders, too.
const OWN_DISK: &str = "set -e; sudo mkdir -p /data/usb
for folder in /var/lib/kubelet/pods/1/volumes/data /run/kata-containers/shared/data; do
    sudo mkdir -p $folder
    sudo mount --bind /data $folder
done
sudo mount -t tmpfs usb /data/usb
mountpoint /var/lib/kubelet/pods/1/volumes/data/usb
mountpoint /run/kata-containers/shared/data/usb";

struct Booted {
    kept: Kept,
    /// The network of the operator.
    provisioner: Netns,
    /// A folder with an `ssh` that uses the test's key.
    programs: PathBuf,
    folder: PathBuf,
}

impl Booted {
    fn new(site: &Site, original: &Path) -> Self {
        let folder = site.folder.path().join("debian");
        let login = Login::make(folder.clone());
        let netns = site.lan.blank_machine(N);
        let kept = Kept::new("spark", original, folder.join("root"), netns, address(N), &login);
        Self { kept, provisioner: site.lan.provisioner().clone(), programs: login.programs(), folder }
    }

    /// The agent of a release. The agents of the two releases differ only in one word at the end.
    fn agent(&self, release: &str) -> PathBuf {
        self.folder.join(release).join(format!("muster-agent-{}", std::env::consts::ARCH))
    }

    /// Runs `muster adopt` until the machine is ready. The first attempts are killed halfway.
    fn adopt(&self, site: &Site, release: &str) -> String {
        let (agent, parts) = (self.agent(release), self.folder.join(release));
        if !parts.exists() {
            fs::create_dir(&parts).unwrap();
            strip("muster-agent", &agent);
            File::options().append(true).open(&agent).unwrap().write_all(release.as_bytes()).unwrap();
        }
        let parts = parts.to_str().unwrap();
        let args = ["adopt", NAME, "--ssh", "admin@10.77.0.14", "--yes", "--parts", parts];
        for seconds in ["0.6", "1.2", "2.4"] {
            site.provisioner.killed_after(seconds, &self.programs, &args);
        }
        let told = site.provisioner.must_with(&self.programs, &args);
        assert!(told.contains("mini-pc-4 is ready"), "{told}");
        told
    }

    /// Returns when its own systemd has started everything.
    fn boot(&mut self, site: &Site) {
        self.kept.power_on(&self.folder.join("console"));
        site.until("it has booted", &|| said(&mut self.ssh("systemctl is-system-running --wait")).is_ok());
    }

    fn ssh(&self, script: &str) -> Command {
        let mut ssh = self.provisioner.command(self.programs.join("ssh"));
        ssh.args(["admin@10.77.0.14", script]);
        ssh
    }

    fn run(&self, script: &str) -> String {
        must(&mut self.ssh(script))
    }

    /// A line for each path with its mode, owner and target, and one for the contents of each file.
    fn files(&self) -> BTreeSet<String> {
        let list = "find . -printf '%P %M %U:%G %l\\n'; find . -type f -exec sha256sum {} + | sed 's/^\\([^ ]*\\)  [.].\\(.*\\)/\\2 \\1/'";
        let said = must(Command::new("sh").args(["-c", list]).current_dir(&self.kept.root));
        let is_kept = |line: &&str| !CHANGES.iter().any(|path| line.starts_with(path));
        said.lines().filter(is_kept).map(str::to_owned).collect()
    }
}

impl Drop for Booted {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let journal = self.kept.root.join("var/log/journal");
            let said =
                Command::new("journalctl").args(["--no-pager", "-n", "80", "-D"]).arg(journal).output();
            eprintln!("{}", String::from_utf8_lossy(&said.map(|said| said.stdout).unwrap_or_default()));
        }
    }
}
