//! What an administrator does and sees on a running container, and what the stand-in for k3s records there.

use super::Container;
use muster_protocol::status::{State, Status};
use netns::{Netns, must};
use std::fs;
use std::process::Command;

impl Container {
    /// A command on the running machine.
    pub fn inside(&self, program: &str) -> Command {
        let init = find_init(&self.netns).unwrap_or_default();
        let mut command = self.command("nsenter");
        command
            .arg(format!("--target={init}"))
            .args(["--mount", "--uts", "--ipc", "--pid", "--root", program]);
        command.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command
    }

    /// Runs a shell script there, which must succeed.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        must(self.inside("sh").args(["-ec", script]))
    }

    /// `k3s kubectl` on this server. Returns its output if it succeeds.
    pub fn kubectl(&self, args: &[&str]) -> Option<String> {
        let output = self.inside("k3s").arg("kubectl").args(args).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// k3s takes a snapshot of etcd on this server. Returns its path there.
    pub fn take_snapshot(&self) -> String {
        self.run("k3s etcd-snapshot save --name kept");
        self.run("find /var/lib/rancher/k3s/server/db/snapshots -name 'kept*'").trim().to_owned()
    }

    /// The agent's own status, which needs no provisioner.
    pub fn status(&self) -> Option<Status> {
        let written = fs::read(self.path("run/muster/status")).ok()?;
        Some(serde_json::from_slice(&written).expect("the status is replaced as a whole"))
    }

    pub fn is_ready(&self) -> bool {
        self.status().is_some_and(|status| status.state == State::Ready)
    }

    /// Whether its agent gives this reason.
    pub fn says(&self, what: &str) -> bool {
        self.status().is_some_and(|status| status.reasons.iter().any(|reason| reason.contains(what)))
    }

    /// How often the installer has begun to write.
    pub fn installs(&self) -> usize {
        self.count("agent.log", "step choose done")
    }

    /// How often k3s was started.
    pub fn starts(&self) -> usize {
        self.count("starts", "\n")
    }

    /// How often the log of k3s's unit contains this.
    pub fn said(&self, what: &str) -> usize {
        self.count("k3s.log", what)
    }
}

/// The host's process ID of the systemd that runs in a machine's network.
pub fn find_init(netns: &Netns) -> Option<i32> {
    // A container in the machine's network has a PID 1 too, in a deeper namespace.
    let with_depth = |pid: i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let line = status.lines().find(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))?;
        Some((line.matches('\t').count(), pid))
    };
    netns.pids().ok()?.into_iter().filter_map(with_depth).min().map(|(_, pid)| pid)
}
