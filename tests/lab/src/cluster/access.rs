//! Checks a cluster with a real k3s as an operator would: with `muster verify`, `muster kubeconfig` and `kubectl`.

use super::Run;
use crate::say;
use anyhow::{Context, Result, bail, ensure};
use rig::provisioner::Output;
use rig::vip::VIP;
use rig::wait::poll;
use rig::{programs, status};
use std::path::PathBuf;
use std::time::Duration;

/// The `--timeout` of `muster verify`, because pods start slowly in emulated guests. The command itself takes a little
/// longer.
pub(super) const VERIFY: &str = "15m";
pub(super) const VERIFY_LIMIT: Duration = Duration::from_secs(20 * 60);
const KUBECTL: Duration = Duration::from_secs(120);
/// How long the API may take to answer after a server was switched off.
const SETTLE: Duration = Duration::from_secs(600);

impl Run<'_> {
    pub(super) fn verify(&self) -> Result<Vec<String>> {
        say("muster verify");
        let Output { code, stdout, stderr } =
            self.site.provisioner.run(&["verify", "--timeout", VERIFY], VERIFY_LIMIT)?;
        print!("{stdout}");
        if code == Some(0) {
            return Ok(Vec::new());
        }
        Ok(vec![format!("`muster verify` exited with {code:?}: {}", stderr.trim())])
    }

    /// Runs `muster kubeconfig` and `kubectl`, then both again without the server that the kubeconfig named.
    pub(super) fn kubeconfig(&mut self) -> Result<Vec<String>> {
        let mut complaints = self.all_nodes_by_kubectl()?;
        if complaints.is_empty() {
            say("muster kubeconfig: kubectl lists all nodes");
        }
        let servers = self.site.declared.iter().filter(|machine| machine.role == "server").count();
        if servers < 3 || !complaints.is_empty() {
            return Ok(complaints);
        }
        if self.asked.up_defaults {
            return self.cut_power_of_vip_holder();
        }
        let Some(server) = self.current_server()? else {
            return Ok(vec!["the kubeconfig points to none of the servers".into()]);
        };
        self.site.guest(&server)?.power_cut(0x6b75_6265)?;
        say(&format!("powered off {server}, the server that kubectl was using"));
        complaints.extend(self.all_nodes_by_kubectl()?);
        if self.current_server()?.as_ref() == Some(&server) {
            complaints.push(format!("`muster kubeconfig` still chooses {server}, which is off"));
        }
        Ok(complaints)
    }

    /// The kubeconfig must name the virtual IP, and keep working unchanged.
    fn cut_power_of_vip_holder(&mut self) -> Result<Vec<String>> {
        let url = self.current_url()?;
        ensure!(url.contains(&format!("//{VIP}:")), "the kubeconfig points to {url}, not to the virtual IP");
        let mut holders = Vec::new();
        for server in self.named_by_role("server") {
            if self.run_on(&server, "ip address")?.contains(&format!("inet {VIP}/")) {
                holders.push(server);
            }
        }
        let [holder] = &holders[..] else { bail!("the virtual IP is on {holders:?}, not on one server") };
        self.site.guest(holder)?.power_cut(0x6b75_6265)?;
        say(&format!("powered off {holder}, which had the virtual IP"));
        poll(SETTLE, || self.find_unlisted_nodes(), Vec::is_empty)
    }

    /// Asks until the API answers, because etcd may just be choosing a leader.
    fn all_nodes_by_kubectl(&self) -> Result<Vec<String>> {
        poll(SETTLE, || self.nodes_by_kubectl(), Vec::is_empty)
    }

    fn nodes_by_kubectl(&self) -> Result<Vec<String>> {
        let Output { code, stderr, .. } = self.site.provisioner.run(&["kubeconfig"], KUBECTL)?;
        if code != Some(0) {
            return Ok(vec![format!("`muster kubeconfig` exited with {code:?}: {}", stderr.trim())]);
        }
        self.find_unlisted_nodes()
    }

    fn find_unlisted_nodes(&self) -> Result<Vec<String>> {
        let nodes = self.kubectl(&["get", "nodes", "-o", "name"])?;
        let missing = self.site.declared.iter().filter(|machine| {
            let node = format!("node/{}", machine.name);
            !nodes.lines().any(|line| line == node)
        });
        Ok(missing.map(|machine| format!("`kubectl get nodes` does not list {}", machine.name)).collect())
    }

    fn current_url(&self) -> Result<String> {
        self.kubectl(&["config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}"])
    }

    /// The server in the kubeconfig's current context.
    fn current_server(&self) -> Result<Option<String>> {
        let url = self.current_url()?;
        let asked = |machine: &&status::Machine| {
            machine.host().is_some_and(|host| url.contains(&format!("//{host}:")))
        };
        Ok(self.site.last.machines.iter().find(asked).map(|machine| machine.name.clone()))
    }

    pub(super) fn kubectl(&self, args: &[&str]) -> Result<String> {
        let mut command = self.site.provisioner.command(kubectl()?);
        command.arg("--request-timeout=30s").args(args);
        Ok(self.site.provisioner.finish("kubectl", command, KUBECTL)?.stdout)
    }
}

/// Debian 13's `kubectl`, which scripts/kubectl.sh has unpacked.
pub(super) fn kubectl() -> Result<PathBuf> {
    let file = programs::cache().join("kubectl/usr/bin/kubectl");
    file.is_file().then_some(file).context("kubectl not found\nhint: scripts/kubectl.sh")
}
