//! `muster node`: shows machines, admits their keys and orders installs. `node_change` changes running nodes.

mod add;
mod change;
mod cordon;
mod erase;
mod logs;
mod power;
mod reinstall;
mod remove;
mod rollback;
mod show;

use crate::api::admission::{AcceptDisk, Approve};
use crate::api::history::UndeclaredPart;
use crate::api::install::Install;
use crate::api::node::{DismissRestarts, NodeAction};
use crate::api::routes;
use crate::api::status::MachinePart;
use crate::cli::clients::credential::Credential;
use crate::cli::clients::lan;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::image_build::gpu_drivers::warn_of_missing_driver;
use crate::cli::operations::install_plans::{PlanArgs, show_plans};
use crate::cli::options::{Common, Output, duration};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::{hardware, print};
use change::{ChangeArgs, DrainArgs};
use clap::Subcommand;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::PlanId;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the declared machines, or unknown ones that tried to boot
    List {
        /// List unknown machines that tried to boot, newest first
        #[arg(long)]
        seen: bool,
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Show everything about one machine
    Show(show::ShowArgs),
    /// Show each machine's disks and their plan IDs; the same as `muster plan`
    Disks(PlanArgs),
    /// Explain why a machine does not boot, and what to check
    Explain {
        name: NodeName,
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Print the log of a node's agent, k3s or kernel; works without the provisioner
    Logs(logs::LogsArgs),
    /// Print a node's metrics for Prometheus; works without the provisioner
    Metrics { name: NodeName },
    /// Add a machine from `muster discovery list` to cluster.toml, and admit it; an empty disk is installed at once
    Add(add::AddArgs),
    /// Admit a machine's key; first compare its fingerprint with the one on the machine's screen
    Approve {
        name: NodeName,
        /// The fingerprint on the machine's console: ABCD-EFGH-IJKL-MNOP
        fingerprint: Fingerprint,
        /// Replace the key of an installed machine that has not joined yet, or already runs as this node; for a
        /// replacement machine, use `muster node reinstall --key`
        #[arg(long)]
        replace_key: bool,
    },
    /// Let a node run after you moved its disk to another machine
    AcceptDisk {
        name: NodeName,
        /// The key of that machine; `muster status` shows it in the reason why k3s does not start
        fingerprint: Fingerprint,
    },
    /// Order an install; it replaces an earlier order
    Install {
        name: NodeName,
        /// Erase the disk with this plan ID; `muster plan` shows it, and it changes with the disk's content
        #[arg(long, value_name = "PLAN-ID")]
        wipe: Option<PlanId>,
    },
    /// Reinstall a node: also on a new disk or machine, or with its new name, role or address
    Reinstall(reinstall::ReinstallArgs),
    /// Remove a node from the cluster permanently
    Remove(remove::RemoveArgs),
    /// Erase a machine that another one has replaced; for a node, use `muster node remove --erase`
    Erase(erase::EraseArgs),
    /// Cancel a drain, reinstall, removal, erase, upgrade or rollout; k3s restarts if it was stopped
    Cancel(cordon::CancelArgs),
    /// Cordon a node and evict its pods
    Drain(DrainArgs),
    /// Allow pods to be scheduled on a node again
    Uncordon {
        name: NodeName,
        /// Stop waiting after this time
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_wait)]
        timeout: u64,
    },
    /// Reboot a machine
    Reboot {
        name: NodeName,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Roll a node back to the OS that it ran before `muster apply --system`
    Rollback(ChangeArgs),
    /// Hide the warning about unclean restarts until the next one, for example after a power cut
    DismissRestarts {
        /// Only on these nodes [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<NodeName>,
    },
    /// Power a machine on with Wake-on-LAN
    Wake { name: NodeName },
    /// Control a machine's power with your own command, for example through a smart plug
    Power(power::PowerArgs),
}

pub(crate) fn run(common: &Common, command: &NodeCommand) -> Result<(), Failure> {
    let client = || Client::new(common);
    match command {
        NodeCommand::List { seen: true, output } => seen(&mut client()?, *output),
        NodeCommand::List { seen: false, output } => list_machines(&mut client()?, *output),
        NodeCommand::Disks(args) => show_plans(common, args),
        NodeCommand::Explain { name, output } => explain(&mut client()?, name, *output),
        // These work without the provisioner.
        NodeCommand::Show(args) => show::run(common, args),
        NodeCommand::Logs(args) => logs::run(common, args),
        NodeCommand::Metrics { name } => metrics(&Credential::load(common)?, name),
        NodeCommand::Add(args) => add::run(common, args),
        NodeCommand::Approve { name, fingerprint, replace_key } => {
            let client = &mut client()?;
            warn_of_missing_driver(client, name)?;
            client.call(routes::APPROVE.at(name), &Approve { key: *fingerprint, replace: *replace_key })?;
            print::note(&format!("key {fingerprint} is admitted as {name}"));
            Ok(())
        }
        NodeCommand::AcceptDisk { name, fingerprint } => {
            client()?.call(routes::ACCEPT_DISK.at(name), &AcceptDisk { machine: *fingerprint })?;
            print::note(&format!(
                "{name} may run in the machine with key {fingerprint}; k3s starts there within a minute"
            ));
            Ok(())
        }
        NodeCommand::Reinstall(args) => reinstall::run(common, args),
        NodeCommand::Remove(args) => remove::run(common, args),
        NodeCommand::Erase(args) => erase::run(common, args),
        NodeCommand::Cancel(args) => cordon::cancel(common, args),
        NodeCommand::Drain(args) => change::drain(common, args),
        NodeCommand::Uncordon { name, timeout } => {
            cordon::command(common, name, NodeAction::Uncordon, false, *timeout)
        }
        NodeCommand::Reboot { name, yes } => change::reboot(common, name, *yes),
        NodeCommand::Rollback(args) => rollback::run(common, args),
        NodeCommand::DismissRestarts { names } => dismiss_restarts(&mut client()?, names),
        NodeCommand::Wake { name } => power::wake(common, name),
        NodeCommand::Power(args) => power::switch(common, args),
        NodeCommand::Install { name, wipe } => install(&mut client()?, name, *wipe),
    }
}

fn dismiss_restarts(client: &mut Client, names: &[NodeName]) -> Result<(), Failure> {
    // After this check, "not found" can only mean the route itself.
    names.iter().try_for_each(|name| client.machine(name).map(drop))?;
    let dismissed = match client.call(routes::DISMISS_RESTARTS, &DismissRestarts { nodes: names.to_vec() }) {
        Err(failure) if failure.code == Code::NotFound => Err(Code::Failed.because(
            "the provisioner is too old to dismiss restarts\nhint: update muster there, and restart it",
        )),
        answer => answer,
    }?;
    let names = Vec::from_iter(dismissed.nodes.iter().map(NodeName::as_str));
    print::note(&match names.is_empty() {
        true => "no unclean restarts are reported".into(),
        false => format!("dismissed the unclean restarts of {}", names.join(", ")),
    });
    Ok(())
}

fn install(client: &mut Client, name: &NodeName, wipe: Option<PlanId>) -> Result<(), Failure> {
    let erased = match wipe {
        Some(plan) => disk_of(client, name, plan)?.map(|disk| format!(" erases {disk}")),
        None => None,
    };
    warn_of_missing_driver(client, name)?;
    let done = client.call(routes::INSTALL.at(name), &Install { plan: wipe })?;
    print::out(&format!("{}\n", done.order))?;
    print::note(&format!(
        "order {} for {name}{}: a waiting machine starts within seconds, any other at its next network boot",
        done.order,
        erased.unwrap_or_default()
    ));
    Ok(())
}

/// The disk that a plan ID names.
fn disk_of(client: &mut Client, name: &NodeName, plan: PlanId) -> Result<Option<String>, Failure> {
    let machines = client.get(routes::PLAN)?;
    let machine = machines.iter().find(|machine| machine.name == name.as_str());
    let mut disks = machine.into_iter().flat_map(|machine| &machine.disks);
    let id = Some(plan.to_string());
    Ok(disks.find(|disk| disk.plan_id == id).map(hardware::describe_disk))
}

fn seen(client: &mut Client, output: Output) -> Result<(), Failure> {
    let machines = client.get(routes::SEEN)?;
    if output == Output::Json {
        return Ok(print::json(&machines)?);
    }
    let now = now_unix_ms();
    let row = |part: &UndeclaredPart| {
        [part.mac.clone(), part.firmware.clone(), part.times.to_string(), print::ago(now, part.last_unix_ms)]
    };
    Ok(print::out(&print::table(&["MAC", "FIRMWARE", "TIMES", "LAST"], machines.iter().map(row)))?)
}

fn list_machines(client: &mut Client, output: Output) -> Result<(), Failure> {
    let status = client.get(routes::STATUS)?;
    if output == Output::Json {
        return Ok(print::json(&status.machines)?);
    }
    let now = now_unix_ms();
    let mut rows = Vec::new();
    for machine in &status.machines {
        let seen = machine.last_seen_unix_ms.map_or_else(|| "never".into(), |at| print::ago(now, at));
        let key = print::or_dash(machine.key.as_ref());
        rows.push([machine.name.clone(), show::state(machine), key, admission(machine).into(), seen]);
        for pending in machine.pending.iter().filter(|pending| Some(&pending.key) != machine.key.as_ref()) {
            let seen = print::ago(now, pending.last_unix_ms);
            rows.push([machine.name.clone(), String::new(), pending.key.clone(), "pending".into(), seen]);
        }
    }
    Ok(print::out(&print::table(&["NAME", "STATE", "KEY", "", "SEEN"], &rows))?)
}

fn admission(machine: &MachinePart) -> &'static str {
    match &machine.key {
        None => "-",
        Some(_) if machine.is_admitted => "admitted",
        Some(_) => "not admitted",
    }
}

fn metrics(credential: &Credential, name: &NodeName) -> Result<(), Failure> {
    let roster = credential.known_roster()?;
    let Some(member) = roster.nodes.iter().find(|member| member.name == *name) else {
        return Err(Code::NotFound.because(format!(
            "no node `{name}` is in the roster that this host keeps\nhint: a node is in it once its key is admitted; `muster node list` asks the provisioner"
        )));
    };
    let Some(response) = lan::get(credential, &roster, member, "/metrics", lan::FULL)? else {
        return Err(Code::TimedOut.because(format!(
            "the agent of `{name}` does not answer on this LAN\nhint: `muster status --lan` shows which nodes do"
        )));
    };
    let text = String::from_utf8_lossy(&response.body);
    if response.status != 200 {
        return Err(anyhow::anyhow!("the agent of `{name}` says: {}", print::clean(text.trim_end())).into());
    }
    Ok(print::out(&format!("{}\n", print::clean_lines(&text)))?)
}

/// Exits with 6 if there is a reason why the machine does not boot.
fn explain(client: &mut Client, name: &NodeName, output: Output) -> Result<(), Failure> {
    let answer = client.get(routes::EXPLAIN.at(name))?;
    if output == Output::Json {
        print::json(&answer)?;
    } else {
        let mut text = format!("{}: {}\n", answer.name, print::clean(&answer.verdict));
        answer.next.iter().for_each(|next| text.push_str(&format!("  - {}\n", print::clean(next))));
        text.push_str(&print::events(&answer.events));
        print::out(&text)?;
    }
    if answer.has_findings() { Err(Failure::findings()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_was_only_heard_is_not_listed_as_admitted() {
        let heard = MachinePart { key: Some("ABCD".into()), ..MachinePart::default() };
        assert_eq!(admission(&heard), "not admitted");
        assert_eq!(admission(&MachinePart { is_admitted: true, ..heard }), "admitted");
    }
}
