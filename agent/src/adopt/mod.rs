//! `muster-agent adopt` and `muster-agent leave`: a machine that keeps its own system (DGX OS, Ubuntu, Debian) becomes
//! a node of the cluster, and can leave it with its system as it was.
//!
//! Adopting looks at the machine, prints what it would change, and asks. Then it writes a journal, makes a few files,
//! and starts the same node service as on machines that Muster has installed.

/// Makes the planned files.
pub mod apply;
/// Everything that is going to change.
pub mod changes;
/// Looks at the machine.
pub mod facts;
/// Finds ports that Traefik would take.
mod ingress;
/// The first contact with the provisioner.
mod join;
/// Warns of an old NVIDIA container toolkit.
mod nvidia_toolkit;
/// Decides whether the machine can be adopted.
pub mod preflight;

use crate::console::ask_yes_or_no;
use crate::node::adopted::journal::{Journal, SERVICE};
use crate::node::adopted::{boot_record, leave};
use crate::node::k3s::gate::record::DB;
use crate::node::k3s::units::systemctl_blocking;
use crate::node::notify::notify;
use crate::node::run::service;
use crate::state::{BOOT, MANIFEST, Root, TRUST};
use anyhow::{Context, bail};
use facts::{MachineFacts, Membership};
use ingress::{Ingress, find_port_conflicts};
use muster_protocol::beacon::{DEFAULT_HTTP_PORT, PORT};
use muster_protocol::signed::Trust;
use muster_protocol::wire;
use std::io::BufRead;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Before leaving is tried again.
const AGAIN: Duration = Duration::from_secs(10);

/// The options of `muster-agent adopt`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptOptions {
    pub root: Root,
    /// The cluster's trust file. A machine that was adopted has it.
    pub trust: Option<PathBuf>,
    pub provisioner: Option<SocketAddr>,
    /// Of pods and Services.
    pub networks: Vec<String>,
    /// Only show what would change.
    pub only_plan: bool,
    pub yes: bool,
}

/// `muster-agent adopt`. Prints the machine's key.
pub fn adopt(options: &AdoptOptions) -> anyhow::Result<()> {
    let AdoptOptions { root, provisioner, .. } = options;
    let trust = trust(root, options.trust.as_deref())?;
    let mut facts = look(root, &trust, *provisioner)?;
    if matches!(&facts.membership, Membership::Adopted { journal, .. } if journal.leaving) {
        eprintln!("An earlier attempt to leave the cluster was interrupted. It has to finish first.");
        if options.only_plan {
            return Ok(());
        }
        leave::by_hand(root)?;
        facts = look(root, &trust, *provisioner)?;
    }
    // `muster up` sets it. It is no option, because an older agent would refuse that.
    let is_brief = std::env::var("MUSTER_BRIEF").is_ok_and(|value| value == "true");
    let mut confirmed = None;
    let plan = loop {
        let plan = changes::plan(&facts, &trust, *provisioner, |path| root.exists(path));
        let description = changes::describe(&plan, &facts, &trust, &options.networks);
        match confirmed.replace(description.clone()) {
            Some(before) if before == description => break plan,
            Some(_) => eprintln!("The machine has changed while the question was open.\n{description}"),
            None if is_brief => eprintln!("{}", changes::summarise(&facts, &trust, &options.networks)),
            None => eprintln!("{description}"),
        }
        if options.only_plan {
            return Ok(());
        }
        if options.yes {
            break plan;
        }
        confirm(false)?;
        // Leaving deletes what the plan calls new, so it must not include a file that has appeared meanwhile.
        facts = look(root, &trust, *provisioner)?;
    };
    let changed = apply::make_files(root, &plan, Path::new("/proc/self/exe"))?;
    systemctl_blocking(root, &["daemon-reload"])?;
    systemctl_blocking(root, &[if changed { "restart" } else { "start" }, SERVICE])?;
    if !changed {
        // The Ansible role `adopt` looks for these words.
        eprintln!("Nothing had to be changed.");
    }
    let key = root.key()?.context("the node key is missing")?.public().fingerprint();
    // `muster adopt` admits the key itself.
    if !root.exists(MANIFEST) && std::env::var_os("MUSTER_ADMITS").is_none() {
        eprintln!("The agent is running. Approve its key on the provisioner: muster node approve NAME {key}");
    }
    if !is_brief {
        println!("{key}");
    }
    Ok(())
}

/// Fails if the machine cannot be adopted.
fn look(root: &Root, trust: &Trust, provisioner: Option<SocketAddr>) -> anyhow::Result<MachineFacts> {
    let facts = facts::look(root)?;
    let mut refusals: Vec<String> =
        preflight::refusals(&facts, trust).iter().map(ToString::to_string).collect();
    let ingress = Ingress::parse(&std::env::var("MUSTER_INGRESS").unwrap_or_default());
    for conflict in find_port_conflicts(&facts, ingress, provisioner.map_or(PORT, |at| at.port())) {
        match conflict.is_refusal {
            true => refusals.push(conflict.message),
            false => eprintln!("warning: {}", conflict.message),
        }
    }
    if !refusals.is_empty() {
        bail!("this machine cannot be adopted; nothing was changed:\n{}", refusals.join("\n"));
    }
    let untested = preflight::describe_untested_system(&facts.system);
    for warning in untested.into_iter().chain(nvidia_toolkit::describe_old_toolkit(root)) {
        eprintln!("warning: {warning}");
    }
    // A machine that is adopted already must still get a new agent.
    for path in &facts.changed_units {
        eprintln!("warning: {}", preflight::AdoptRefusal::ChangedUnit { path });
    }
    Ok(facts)
}

/// `muster-agent leave`.
pub fn leave(root: &Root, yes: bool) -> anyhow::Result<()> {
    if let Some(journal) = Journal::load(root)? {
        eprintln!(
            "This removes k3s, its pods and their local volumes, Kata Containers and the agent. The machine \
             keeps its OS.\n\
             If the provisioner is still running, `muster node remove NAME` there does the same and evicts \
             the pods first."
        );
        if root.exists(DB) && !journal.leaving {
            confirm_server(&trust(root, None)?.cluster_name, std::io::stdin().lock())?;
        } else {
            confirm(yes)?;
        }
    }
    leave::by_hand(root)?;
    match &facts::look(root)?.changed_units[..] {
        [] => eprintln!("Muster has been removed from this machine."),
        kept => eprintln!("Muster has been removed, except for the files you modified: {}", kept.join(", ")),
    }
    Ok(())
}

fn trust(root: &Root, file: Option<&Path>) -> anyhow::Result<Trust> {
    let Some(file) = file else {
        let hint = "hint: pass a copy of the provisioner's `trust` file with --trust, or run muster adopt NAME --ssh USER@HOST, which copies it";
        return root.trust()?.with_context(|| format!("{} is missing\n{hint}", root.path(TRUST).display()));
    };
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    wire::decode(&bytes).with_context(|| format!("{} is not a trust file", file.display()))
}

fn confirm(yes: bool) -> anyhow::Result<()> {
    if yes || ask_yes_or_no("Continue?")? {
        return Ok(());
    }
    bail!("not confirmed; nothing was changed\nhint: in scripts, use --yes")
}

/// `--yes` is not enough for a server. Nothing checks here whether the others can go on without it.
fn confirm_server(cluster: &str, mut answer: impl BufRead) -> anyhow::Result<()> {
    eprint!(
        "\nThis machine is a server of the cluster `{cluster}`. Its etcd data, which holds the cluster's \
         state, and its etcd snapshots will be deleted.\n\
         If it is the only server, the cluster will be lost. If it is one of three, both others must be \
         running.\n\
         Type the cluster's name to continue: "
    );
    let mut typed = String::new();
    answer.read_line(&mut typed)?;
    if typed.trim() == cluster {
        return Ok(());
    }
    bail!(
        "not confirmed; nothing was changed\nhint: --yes is not enough for a server; in scripts, pass the cluster's name on standard input"
    )
}

/// `muster-agent node`. An adopted machine first needs a manifest and the record of this boot. If it was leaving the
/// cluster, it completes that instead.
pub async fn run_service(options: service::ServiceOptions) -> anyhow::Result<()> {
    let (root, given) = (&options.root, options.provisioner);
    let Some(journal) = Journal::load(root)? else { return service::run(options).await };
    if journal.leaving {
        tracing::info!("resuming an interrupted attempt to leave the cluster");
        notify("READY=1\n");
        while let Err(error) = leave::undo_in_background(root).await {
            let error = format!("{error:#}");
            tracing::error!("{error}");
            notify(&format!("STATUS=leaving the cluster: {}\nWATCHDOG=1\n", error.replace('\n', " ")));
            tokio::time::sleep(AGAIN).await;
        }
        return leave::end_service(root).await;
    }
    if !root.exists(MANIFEST) {
        join::join(root, &journal, given).await?;
    } else if !root.exists(BOOT) {
        let inventory = crate::detect::inventory(root.as_path());
        boot_record::save(
            root,
            &boot_record::record(None, &inventory, given.or(journal.provisioner), DEFAULT_HTTP_PORT),
        )?;
    }
    service::run(options).await
}

#[cfg(test)]
mod tests;
