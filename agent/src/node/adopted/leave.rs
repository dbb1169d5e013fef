//! Undoes adopting, from the journal: k3s with its pods and network, every created file, and the block in `/etc/hosts`.
//!
//! Every step can be repeated. The agent goes last, so that after a power cut its service goes on. Between the removal
//! of its unit and the end there is nothing that takes long, and `muster-agent adopt` completes that, too.

use super::journal::{AGENT, ENABLED, JOURNAL, Journal, SERVICE, UNIT, is_replaced};
use super::{firewall, hosts};
use crate::node::k3s::units::systemctl_blocking;
use crate::node::k3s::{hold, pods, sysctls, unmount};
use crate::node::kata::shm;
use crate::remove::{Mounted, remove_tree};
use crate::state::{HOME, MANIFEST, Root};
use crate::tasks::blocking;
use anyhow::{Context, ensure};
use muster_protocol::wire;
use std::fs;
use std::io;

const K3S_UNITS: [&str; 2] = ["k3s.service", "k3s-agent.service"];
/// What the agent needs until the end.
const OWN: [&str; 4] = [ENABLED, UNIT, "/run/muster", HOME];
/// Gigabytes in the agent's directory that it does not need itself.
const LARGE: [&str; 2] = ["/var/lib/muster/k3s", "/var/lib/muster/kata"];

const NOT_ADOPTED: &str = "this machine was not adopted, so there is nothing to undo";

/// From now on, leaving can only be completed, also after a restart.
pub(crate) fn begin(root: &Root) -> anyhow::Result<Journal> {
    let journal = Journal::load(root)?.context(NOT_ADOPTED)?;
    let journal = Journal { leaving: true, ..journal };
    root.write_or_remember(JOURNAL, &wire::encode(&journal))?;
    // The gate refuses to start k3s, also where systemd cannot be asked to stop it.
    hold::hold(root)?;
    Ok(journal)
}

/// Removes everything but the agent itself.
pub(crate) fn undo(root: &Root) -> anyhow::Result<()> {
    let journal = begin(root)?;
    for unit in K3S_UNITS.iter().filter(|unit| root.exists(&format!("/etc/systemd/system/{unit}"))) {
        if let Err(error) = systemctl_blocking(root, &["stop", unit]) {
            tracing::info!(%error, "cannot stop the unit; killing its processes instead");
        }
    }
    pods::kill_all(root)?;
    unmount::unmount_all(root)?;
    sysctls::apply(root, &Default::default());
    if let Err(error) = shm::restore(root) {
        tracing::warn!("/dev/shm keeps its size until the next reboot: {error:#}");
    }
    if root.is_system() {
        firewall::remove(root);
    }
    let created = journal.created.iter().map(String::as_str).filter(|path| !OWN.contains(path));
    for path in created.chain(LARGE) {
        remove(root, path)?;
        // On a full disk, `begin` is saved only once something was deleted.
        let _still_full = root.save_remembered();
    }
    Ok(hosts::write(root, "")?)
}

/// Removes the agent's unit and directory. Nothing is left then but this process.
pub(crate) fn finish(root: &Root) -> anyhow::Result<()> {
    let journal = Journal::load(root)?.unwrap_or_default();
    let is_needed = |path: &str| path == JOURNAL || AGENT.starts_with(path);
    for entry in fs::read_dir(root.path(HOME)).into_iter().flatten().flatten() {
        let path = format!("{HOME}/{}", entry.file_name().to_string_lossy());
        if !is_needed(&path) {
            remove(root, &path)?;
        }
    }
    for path in journal.created.iter().filter(|path| *path != HOME) {
        remove(root, path)?;
    }
    remove_if_empty(root, &journal.folders);
    // The journal is the last file.
    remove(root, AGENT)?;
    remove(root, HOME)?;
    nix::unistd::sync();
    systemctl_blocking(root, &["daemon-reload"])?;
    Ok(())
}

/// [`undo`] for the service, which must go on reporting meanwhile.
pub(crate) async fn undo_in_background(root: &Root) -> anyhow::Result<()> {
    let root = root.clone();
    blocking(move || undo(&root)).await
}

/// [`finish`] for the service. Its process should end afterwards.
pub(crate) async fn end_service(root: &Root) -> anyhow::Result<()> {
    let root = root.clone();
    let end = move || {
        finish(&root)?;
        // Otherwise systemd could start it again. This also ends `systemctl`, so there may be no answer.
        let _ended = systemctl_blocking(&root, &["stop", "--no-block", SERVICE]);
        Ok(())
    };
    blocking(end).await
}

/// `muster-agent leave`: everything at once, while the service is stopped.
pub(crate) fn by_hand(root: &Root) -> anyhow::Result<()> {
    if Journal::load(root)?.is_none() {
        // A run that was killed at its very end leaves the directory without a journal.
        ensure!(root.exists(HOME) && !root.exists(MANIFEST), NOT_ADOPTED);
        return finish(root);
    }
    if root.exists(UNIT) {
        systemctl_blocking(root, &["stop", SERVICE])?;
    }
    undo(root)?;
    finish(root)
}

/// Inner directories were noted last.
fn remove_if_empty(root: &Root, folders: &[String]) {
    for folder in folders.iter().rev() {
        let _in_use = fs::remove_dir(root.path(folder));
    }
}

fn remove(root: &Root, path: &str) -> anyhow::Result<()> {
    if is_replaced(root, path) {
        tracing::warn!("keeping {path} because it has been modified; delete it if you do not need it");
        return Ok(());
    }
    let path = root.path(path);
    // Of a link, only the link itself is removed.
    let mounted = if path.is_symlink() { None } else { unmount::first_in(&path)? };
    let removed = match mounted {
        Some(inner) => Err(io::Error::other(Mounted::Here(inner))),
        None => remove_tree(&path),
    };
    removed.with_context(|| format!("cannot remove {}", path.display()))
}
