//! A machine that keeps its own system: a copy of what `tests/system/machine.sh` builds. Its user `admin` logs in over SSH.

use super::Container;
use crate::lan::address;
use crate::programs::debian_machine;
use netns::must;
use std::fs;
use std::process::Command;

/// The address in the original's network configuration.
const ADDRESS: &str = "10.77.0.14/24";

/// Copies the current directory to `$0`. Large programs and libraries, which nothing changes in place, become hard links if
/// the file system allows that.
const COPY_SYSTEM: &str = r#"set -o pipefail; mkdir -p "$0"
    large=$(find ./usr -type f -size +512k)
    tar -c --numeric-owner --no-wildcards --exclude-from=<(echo "$large") . | tar -xpC "$0" --numeric-owner
    cp -al --parents $large "$0" 2>/dev/null || cp -a --remove-destination --parents $large "$0""#;

impl Container {
    pub(super) fn copy_debian(&self) {
        let original = debian_machine().expect("tests/system/machine.sh builds it");
        must(
            Command::new("bash")
                .args(["-ec", COPY_SYSTEM])
                .arg(std::path::absolute(&self.dir).unwrap())
                .current_dir(original),
        );
        let network = self.path("etc/systemd/network/lan.network");
        let text = fs::read_to_string(&network).unwrap();
        assert!(text.contains(ADDRESS), "{text}");
        fs::write(network, text.replace(ADDRESS, &format!("{}/24", address(self.n)))).unwrap();
        self.imitate_cgroup_controllers();
    }

    /// A container has only the cgroup controllers that its host passes on, often none. The stand-in for k3s needs none,
    /// but adoption checks for those of the real k3s. So the machine mounts a PC's list over its own when it boots.
    fn imitate_cgroup_controllers(&self) {
        self.put("etc/cgroup.controllers", b"cpuset cpu io memory pids\n");
        self.put(
            "etc/systemd/system/ssh.service.d/cgroup-controllers.conf",
            b"[Service]\nExecStartPre=mount --bind /etc/cgroup.controllers /sys/fs/cgroup/cgroup.controllers\n",
        );
        // The real kubelet refuses to read that file across a mount.
        for unit in ["k3s", "k3s-agent"] {
            self.put(
                &format!("usr/lib/systemd/system/{unit}.service.d/cgroup-controllers.conf"),
                b"[Service]\nExecStartPre=-sh -c 'while umount -q /sys/fs/cgroup/cgroup.controllers; do :; done'\n\
                  ExecStopPost=mount --bind /etc/cgroup.controllers /sys/fs/cgroup/cgroup.controllers\n",
            );
        }
    }

    /// Gives the running machine a DGX Spark's recorded hardware and architecture.
    pub fn mount_spark_hardware(&self, has_gpu: bool) {
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/../../agent/tests/fixtures");
        self.put("opt/spark/pose.sh", include_bytes!("../../pose-as-spark.sh"));
        for (from, to) in
            [("machines/dgx-spark", "opt/spark/machine"), ("gpu/dgx-spark-works", "opt/spark/gpu")]
        {
            must(Command::new("cp").arg("-R").arg(format!("{fixtures}/{from}")).arg(self.path(to)));
        }
        self.run(&format!(
            "chmod -R a+rX /opt/spark; sh /opt/spark/pose.sh {}",
            if has_gpu { "gpu" } else { "" }
        ));
    }

    /// Replaces its whole system with a new copy.
    pub fn install_fresh_os(&self) {
        assert!(!self.is_on(), "{} is on", self.name);
        must(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&self.dir));
        self.copy_debian();
    }

    pub(super) fn authorize(&self, public_key: &str) {
        self.put("home/admin/.ssh/authorized_keys", public_key.as_bytes());
        must(Command::new("chown").args(["-R", "1000:1000"]).arg(self.path("home/admin/.ssh")));
    }

    /// Its firewall lets only SSH in, so neither other nodes nor `muster status` without a provisioner reach it.
    pub fn disable_firewall(&self) {
        fs::remove_file(self.path("etc/systemd/system/sysinit.target.wants/nftables.service")).unwrap();
    }

    pub(super) fn journal(&self) -> String {
        let mut journalctl = Command::new("journalctl");
        journalctl.args(["--no-pager", "-n", "60", "-D"]).arg(self.path("var/log/journal"));
        netns::said(&mut journalctl).unwrap_or_default()
    }
}
