//! `--fetch`: gets k3s and Kata Containers as an operator does, and demands that both run pods.

use super::Run;
use super::access::{VERIFY, VERIFY_LIMIT};
use crate::say;
use anyhow::{Context, Result, ensure};
use rig::config::Declared;
use rig::provisioner::{Output, Provisioner};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

const DOWNLOAD: Duration = Duration::from_mins(30);

/// What `muster verify -o json` prints.
#[derive(Debug, Deserialize)]
struct Verified {
    checks: Vec<Check>,
}

#[derive(Debug, Deserialize)]
struct Check {
    node: String,
    check: String,
    result: String,
    detail: String,
}

/// Runs `muster fetch` in the host's network, because the lab's LAN has no internet.
pub(super) fn fetch(provisioner: &Provisioner) -> Result<()> {
    provisioner.try_stop()?;
    say("muster fetch");
    let (mut command, operator) =
        (Command::new(provisioner.programs().join("muster")), provisioner.command("env"));
    command.arg("fetch").envs(operator.get_envs().filter_map(|(name, value)| Some((name, value?))));
    // In the host's network, the provisioner's address may be someone else's.
    command.env_remove("MUSTER_SERVER").stdin(Stdio::null());
    let Output { code, stdout, stderr } = provisioner.finish("muster fetch", command, DOWNLOAD)?;
    print!("{stdout}");
    ensure!(code == Some(0), "`muster fetch` exited with {code:?}: {}", stderr.trim());
    provisioner.try_serve()
}

impl Run<'_> {
    /// The exit code of `muster verify` is not enough: it is also 0 if the Kata pod was skipped.
    pub(super) fn verify_fetched(&mut self) -> Result<Vec<String>> {
        say("muster verify");
        let output =
            self.site.provisioner.run(&["verify", "--timeout", VERIFY, "-o", "json"], VERIFY_LIMIT)?;
        let no_result = || format!("`muster verify` printed no result: {}", output.stderr.trim());
        let Verified { checks } = serde_json::from_str(&output.stdout).with_context(no_result)?;
        for Check { node, check, result, detail } in &checks {
            println!("  {node:12} {check:8} {result:8} {detail}");
        }
        let skipped = checks.iter().filter(|check| check.result == "skipped");
        for check in skipped.map(|check| &check.check).collect::<BTreeSet<_>>() {
            let left_out = format!("the check `{check}` of `muster verify`");
            if !self.left_out.contains(&left_out) {
                self.left_out.push(left_out);
            }
        }
        let must_run_pods = if self.real_k3s { &self.site.declared[..] } else { &[] };
        let mut complaints = complaints(&checks, must_run_pods);
        // A server needs more of its memory for itself.
        for worker in must_run_pods.iter().filter(|machine| machine.role == "worker") {
            let passed = |check: &str| {
                checks
                    .iter()
                    .find(|one| one.node == worker.name && one.check == check && one.result == "passed")
            };
            // The detail of the check `pod` is its image.
            if let (Some(pod), Some(_)) = (passed("pod"), passed("kata")) {
                complaints.extend(self.kata_pods(&worker.name, &pod.detail)?);
            }
        }
        Ok(complaints)
    }
}

/// No check may fail. These machines must run a pod, and a Kata pod if they are sandbox nodes.
fn complaints(checks: &[Check], machines: &[Declared]) -> Vec<String> {
    let failed = checks.iter().filter(|check| check.result == "failed");
    let mut complaints: Vec<String> =
        failed.map(|one| format!("{}: the check `{}` failed: {}", one.node, one.check, one.detail)).collect();
    for machine in machines {
        let is_sandbox = machine.sandbox.unwrap_or(machine.class != "rtx-host");
        for wanted in ["pod"].into_iter().chain(is_sandbox.then_some("kata")) {
            let found = checks.iter().find(|check| check.node == machine.name && check.check == wanted);
            if found.is_none_or(|check| check.result == "skipped") {
                complaints.push(format!("{}: the check `{wanted}` did not run", machine.name));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sandbox_node_must_run_its_kata_pod() {
        let machines = [Declared::new("a", "mini-pc", "server"), Declared::new("g", "rtx-host", "worker")];
        let with_kata = |result, machines| {
            let checks = [
                ("a", "pod", "passed"),
                ("a", "kata", result),
                ("g", "pod", "passed"),
                ("g", "kata", "skipped"),
            ];
            let checks = checks.map(|(node, check, result)| Check {
                node: node.into(),
                check: check.into(),
                result: result.into(),
                detail: "why".into(),
            });
            complaints(&checks, machines)
        };
        assert_eq!(with_kata("passed", &machines), [""; 0]);
        assert_eq!(with_kata("skipped", &machines), ["a: the check `kata` did not run"]);
        assert_eq!(with_kata("skipped", &[]), [""; 0]);
        assert_eq!(with_kata("failed", &[]), ["a: the check `kata` failed: why"]);
    }
}
