//! `muster-agent adopt` and `muster-agent leave`: a machine that keeps its own system (DGX OS, Ubuntu, Debian) becomes
//! a node of the cluster, and can leave it with its system as it was.
//!
//! Adopting looks at the machine, prints what it would change, and asks. Then it writes a journal, makes a few files,
//! and starts the same node service as on machines that Muster has installed.

/// Makes the planned files and starts the service.
pub mod apply;
/// Everything that is going to change.
pub mod changes;
/// Looks at the machine.
pub mod facts;
/// The first contact with the provisioner.
mod join;
/// Decides whether the machine can be adopted.
pub mod preflight;

use crate::node::adopted::journal::{JOURNAL, Journal};
use crate::node::adopted::{boot_record, leave, system};
use crate::node::k3s::gate::record::DB;
use crate::node::notify::notify;
use crate::state::{BOOT, MANIFEST, Root, TRUST};
use anyhow::{Context, bail};
use facts::{MachineFacts, Membership};
use muster_protocol::signed::Trust;
use muster_protocol::wire;
use std::io::{BufRead, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Before leaving is tried again.
const AGAIN: Duration = Duration::from_secs(10);

/// The options of `muster-agent adopt`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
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

pub fn is_adopted(root: &Root) -> bool {
    root.exists(JOURNAL)
}

/// `muster-agent adopt`. Prints the machine's key.
pub fn adopt(options: &Options) -> anyhow::Result<()> {
    let Options { root, provisioner, .. } = options;
    let trust = trust(root, options.trust.as_deref())?;
    let mut facts = look(root, &trust)?;
    if matches!(&facts.membership, Membership::Adopted { journal, .. } if journal.leaving) {
        eprintln!("Leaving the cluster was interrupted on this machine. That is completed first.");
        if options.only_plan {
            return Ok(());
        }
        leave::by_hand(root)?;
        facts = look(root, &trust)?;
    }
    let plan = changes::plan(&facts, &trust, *provisioner, |path| root.exists(path));
    eprintln!("{}", changes::describe(&plan, &facts, &trust, &options.networks));
    if options.only_plan {
        return Ok(());
    }
    confirm(options.yes)?;
    let changed = apply::make_files(root, &plan, Path::new("/proc/self/exe"))?;
    apply::start(root, changed)?;
    if !changed {
        eprintln!("Nothing had to be changed.");
    }
    let key = root.key()?.context("the node key is gone")?.public().fingerprint();
    if !root.exists(MANIFEST) {
        eprintln!("The agent runs. Admit its key on the provisioner: muster node approve NAME {key}");
    }
    println!("{key}");
    Ok(())
}

/// Fails if the machine cannot be adopted.
fn look(root: &Root, trust: &Trust) -> anyhow::Result<MachineFacts> {
    let facts = facts::look(root)?;
    let refusals: Vec<String> = preflight::refusals(&facts, trust).iter().map(ToString::to_string).collect();
    if !refusals.is_empty() {
        bail!("this machine cannot be adopted, and nothing was changed for that:\n{}", refusals.join("\n"));
    }
    Ok(facts)
}

/// `muster-agent leave`.
pub fn leave(root: &Root, yes: bool) -> anyhow::Result<()> {
    if let Some(journal) = Journal::load(root)? {
        eprintln!(
            "k3s, its pods and their local volumes, Kata Containers and the agent are removed. The machine's own system stays.\n\
             If the provisioner still runs, `muster node remove NAME` there does the same, and evicts the pods first."
        );
        if root.exists(DB) && !journal.leaving {
            confirm_server(&trust(root, None)?.cluster_name, std::io::stdin().lock())?;
        } else {
            confirm(yes)?;
        }
    }
    leave::by_hand(root)?;
    eprintln!("This machine is as it was before it was adopted.");
    Ok(())
}

fn trust(root: &Root, file: Option<&Path>) -> anyhow::Result<Trust> {
    let Some(file) = file else {
        let hint = "hint: --trust names a copy of the provisioner's `trust` file; muster adopt NAME --ssh USER@HOST brings it along";
        return root.trust()?.with_context(|| format!("{} is missing\n{hint}", root.path(TRUST).display()));
    };
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    wire::decode(&bytes).with_context(|| format!("{} is not a trust file", file.display()))
}

fn confirm(yes: bool) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    let mut typed = String::new();
    if std::io::stdin().is_terminal() {
        eprint!("Go on? [y/N] ");
        std::io::stderr().flush()?;
        std::io::stdin().lock().read_line(&mut typed)?;
    }
    if matches!(typed.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    bail!("not confirmed, and nothing was changed\nhint: --yes answers the question in scripts")
}

/// `--yes` is not enough for a server. Nothing checks here whether the others can go on without it.
fn confirm_server(cluster: &str, mut answer: impl BufRead) -> anyhow::Result<()> {
    eprint!(
        "\nThis machine is a server of the cluster `{cluster}`. Its copy of etcd, which holds the cluster's state, and its etcd \
         snapshots are deleted.\nIf it is the only server, the cluster is lost. If it is one of three, both others must run.\n\
         Type the name of the cluster to go on: "
    );
    let mut typed = String::new();
    answer.read_line(&mut typed)?;
    if typed.trim() == cluster {
        return Ok(());
    }
    bail!(
        "not confirmed, and nothing was changed\nhint: for a server, --yes is not enough; scripts write the cluster's name to the standard input"
    )
}

/// What an adopted machine needs before its node service can start: a manifest, and the record of this boot. Returns
/// false if the machine has left the cluster instead.
pub(crate) async fn before_service(root: &Root, given: Option<SocketAddr>) -> anyhow::Result<bool> {
    let Some(journal) = Journal::load(root)? else { return Ok(true) };
    if journal.leaving {
        tracing::info!("leaving the cluster was interrupted, and goes on");
        notify("READY=1\n");
        while let Err(error) = undo(root).await {
            tracing::error!("{error}");
            notify(&format!("STATUS=leaving the cluster: {}\nWATCHDOG=1\n", error.replace('\n', " ")));
            tokio::time::sleep(AGAIN).await;
        }
        end_service(root).await?;
        return Ok(false);
    }
    if !root.exists(MANIFEST) {
        join::join(root, &journal, given).await?;
    } else if !root.exists(BOOT) {
        let inventory = crate::detect::inventory(root.as_path());
        boot_record::save(root, &boot_record::record(None, &inventory, given.or(journal.provisioner), 80))?;
    }
    Ok(true)
}

/// From now on this machine only leaves the cluster, also after a restart.
pub(crate) fn begin_leaving(root: &Root) -> Result<(), leave::LeaveError> {
    leave::begin(root).map(drop)
}

/// Removes everything but the agent. It takes a while, so it has a thread of its own.
pub(crate) async fn undo(root: &Root) -> Result<(), String> {
    let root = root.clone();
    let done = tokio::task::spawn_blocking(move || leave::undo(&root)).await;
    match done {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(format!("{:#}", anyhow::Error::new(error))),
        Err(error) => Err(format!("bug: leaving the cluster panicked: {error}")),
    }
}

/// Removes the agent itself. Its process should end now.
pub(crate) async fn end_service(root: &Root) -> anyhow::Result<()> {
    let root = root.clone();
    tokio::task::spawn_blocking(move || {
        leave::finish(&root)?;
        // Otherwise systemd could start it again. This also ends `systemctl`, so there may be no answer.
        let _ended = system::systemctl(&root, &["stop", "--no-block", changes::SERVICE]);
        Ok(())
    })
    .await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_goes_only_with_the_name_of_its_cluster() {
        assert!(confirm_server("lab", &b"lab\n"[..]).is_ok());
        for other in ["", "\n", "y\n", "yes\n", "lab2\n"] {
            assert!(confirm_server("lab", other.as_bytes()).is_err(), "{other}");
        }
    }
}
