//! Replaces the running agents of Muster 0.1.0 before an OS update.
//!
//! The first of them cannot update the OS at all. The later ones can, but leave the trial's boot entry out of
//! `BootOrder`, and some firmware deletes such entries.

use super::adoption::agent_key;
use super::image_build::parts;
use crate::api::os_update::{NodeSystemPlan, SystemStep};
use crate::api::status::{ClusterStatus, MachinePart};
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::ssh::Remote;
use crate::cli::clock::pause;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use anyhow::{Context, ensure};
use muster_protocol::capability::Capability;
use muster_protocol::ids::NodeName;
use std::path::Path;
use std::time::{Duration, Instant};

/// The boot image puts the agent there, in memory.
const AGENT: &str = "/run/muster/bin/muster-agent";
/// An agent that has restarted reports within seconds.
const REPORTS: Duration = Duration::from_secs(120);

fn is_old(machine: &MachinePart) -> bool {
    machine.agent_lacks(Capability::TrialInBootOrder)
}

/// The nodes whose old agent will try a new boot image.
pub(crate) fn at_risk(plan: &[NodeSystemPlan], status: &ClusterStatus) -> Vec<NodeName> {
    let has_old_agent =
        |name: &NodeName| status.machines.iter().any(|it| it.name == name.as_str() && is_old(it));
    let tries = plan.iter().filter(|node| matches!(node.step, SystemStep::Restart | SystemStep::Downtime));
    tries.map(|node| node.name.clone()).filter(has_old_agent).collect()
}

/// What the plan says about the nodes [`at_risk`].
pub(crate) fn note(names: &[NodeName], ssh: bool) -> Option<String> {
    let names = names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| match ssh {
        true => format!("The current agent is first copied over SSH to {names}."),
        false => format!(
            "warning: the agent on {names} is from 0.1.0, whose OS updates roll back on some firmware \
             (hint: add --ssh)"
        ),
    })
}

/// Replaces the agent in the node's memory with the one in `dir`, and waits until it reports. k3s keeps running.
pub(crate) fn replace(client: &mut Client, dir: Option<&Path>, node: &NodeSystemPlan) -> Result<(), Failure> {
    let name = &node.name;
    match send(&client.machine(name)?, dir) {
        Ok(()) => {}
        Err(error) if node.step == SystemStep::OldAgent => return Err(error.into()),
        // Its own agent succeeds on most firmware, and otherwise rolls back.
        Err(error) => {
            print::note(&format!("warning: {name} updates with its old agent: {error:#}"));
            return Ok(());
        }
    }
    let until = Instant::now() + REPORTS;
    while is_old(&client.machine(name)?) {
        if Instant::now() > until {
            let hint = "hint: `systemctl status muster-agent` on the node shows why; a reboot restores the old agent";
            return Err(Code::TimedOut.because(format!("the new agent on {name} does not report\n{hint}")));
        }
        pause();
    }
    Ok(())
}

fn send(machine: &MachinePart, dir: Option<&Path>) -> anyhow::Result<()> {
    let name = &machine.name;
    let unknown = || {
        format!("the address or the architecture of `{name}` is not known\nhint: muster node explain {name}")
    };
    let address: std::net::IpAddr = machine.address.as_deref().with_context(unknown)?.parse()?;
    let path = parts::agent(dir, machine.architecture.as_deref().with_context(unknown)?.parse()?)?;
    let agent = std::fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
    let ssh = Remote::new(&format!("root@{address}"), None)?;
    // The node has said this address itself, and another machine may have it by now.
    ensure!(
        agent_key(&ssh, AGENT)?.is_some_and(|key| machine.key == Some(key)),
        "the machine at {address} does not have the key of `{name}`\nhint: muster node explain {name}"
    );
    print::note(&format!("sending the current agent to {name}"));
    let (new, length) = (format!("{AGENT}.new"), agent.len());
    let script = format!(
        "cat >{new} && test $(wc -c <{new}) = {length} && chmod 755 {new} && {new} version && mv {new} {AGENT} \
         && systemctl restart muster-agent"
    );
    ssh.send(&script, &agent).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_agent_that_tries_a_boot_image_is_at_risk() {
        let (mut plan, mut status) = (Vec::new(), ClusterStatus::default());
        for (name, agent, step) in [
            ("a", "0.1.0", SystemStep::Restart),
            ("b", "0.1.0", SystemStep::Downtime),
            ("c", "0.2.0", SystemStep::Restart),
            ("d", "0.1.0", SystemStep::Current),
            ("e", "0.1.0", SystemStep::OldAgent),
        ] {
            let mut machine = MachinePart { name: name.into(), ..MachinePart::default() };
            machine.versions.agent = Some(agent.into());
            status.machines.push(machine);
            plan.push(NodeSystemPlan {
                name: name.parse().unwrap(),
                from: String::new(),
                to: String::new(),
                from_built_at: None,
                to_built_at: None,
                image: muster_protocol::ids::Digest([1; 32]),
                step,
            });
        }
        let warning = note(&at_risk(&plan, &status), false).unwrap();
        assert!(warning.contains("the agent on a, b is") && warning.contains("--ssh"), "{warning}");
        assert_eq!(note(&[], false), None);
    }
}
