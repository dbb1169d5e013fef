//! Makes the planned files and starts the node's service. What is there already is left alone, so it can be repeated.

use super::changes::{AGENT, Content, NewFile, Plan, SERVICE};
use crate::durable::{make_folder, switch_link, write_whole};
use crate::node::adopted::journal::{Journal, is_replaced};
use crate::node::adopted::system::{SystemdError, systemctl};
use crate::state::{BOOT, KEY, Root, StateError};
use muster_protocol::keys::SecretKey;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error(transparent)]
    State(#[from] StateError),
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("the system gives no random bytes")]
    Random,
    #[error(transparent)]
    Systemd(#[from] SystemdError),
}

/// Makes all files. Returns whether any was new or different. `program` is the agent that is to run.
pub fn make_files(root: &Root, plan: &Plan, program: &Path) -> Result<bool, ApplyError> {
    let before = Journal::load(root)?.and_then(|journal| journal.provisioner);
    let mut changed = plan.journal.provisioner != before;
    if changed {
        // It has the old address. The service writes it anew when it starts.
        root.remove(BOOT)?;
    }
    plan.journal.save(root)?;
    if root.key()?.is_none() {
        let mut seed = zeroize::Zeroizing::new([0; 32]);
        getrandom::fill(seed.as_mut()).map_err(|_| ApplyError::Random)?;
        root.write(KEY, SecretKey::from_seed(*seed).seed(), 0o600)?;
    }
    for NewFile { path, content } in &plan.files {
        changed |= match content {
            Content::Text(text) => root.write_if_other(path, text, 0o644)?,
            Content::Link(_) if is_replaced(root, path) => false,
            Content::Link(to) => link(root, path, to)?,
            Content::Program => copy(root, program)?,
        };
    }
    Ok(changed)
}

/// Starts the service at once, or again if its files have changed.
pub fn start(root: &Root, changed: bool) -> Result<(), ApplyError> {
    systemctl(root, &["daemon-reload"])?;
    systemctl(root, &[if changed { "restart" } else { "start" }, SERVICE])?;
    Ok(())
}

fn link(root: &Root, path: &str, to: &str) -> Result<bool, ApplyError> {
    let link = root.path(path);
    let made = link.parent().map_or(Ok(()), make_folder).and_then(|()| switch_link(&link, Path::new(to)));
    made.map_err(|source| ApplyError::Write { path: link, source })
}

/// Copies the program, unless the same bytes are there.
fn copy(root: &Root, program: &Path) -> Result<bool, ApplyError> {
    let to = root.path(AGENT);
    let is_same = || -> io::Result<bool> {
        let is_program = fs::metadata(&to)?.permissions().mode() & 0o7777 == 0o755;
        Ok(is_program && fs::metadata(&to)?.len() == fs::metadata(program)?.len() && same(&to, program)?)
    };
    if is_same().unwrap_or(false) {
        return Ok(false);
    }
    let copied = fs::read(program).and_then(|bytes| write_whole(&to, &bytes, 0o755));
    copied.map(|()| true).map_err(|source| ApplyError::Write { path: to, source })
}

fn same(one: &Path, other: &Path) -> io::Result<bool> {
    let digest = |path: &Path| crate::node::artifacts::download::digest_of(path);
    Ok(digest(one)? == digest(other)?)
}

#[cfg(test)]
mod tests {
    use super::super::changes::{UNIT, plan};
    use super::super::facts::MachineFacts;
    use super::*;
    use crate::testing::{Cluster, scratch};

    #[test]
    fn a_second_run_changes_nothing_and_a_new_program_is_taken() {
        let root = scratch();
        let program = root.path("/tmp/agent");
        root.write("/tmp/agent", b"one", 0o755).unwrap();
        let planned = plan(&MachineFacts::default(), &Cluster::new().trust, None, |path| root.exists(path));
        assert!(make_files(&root, &planned, &program).unwrap());
        let key = root.read(KEY).unwrap();
        assert!(!make_files(&root, &planned, &program).unwrap());
        assert_eq!(root.read(KEY).unwrap(), key);
        root.write("/tmp/agent", b"two", 0o755).unwrap();
        assert!(make_files(&root, &planned, &program).unwrap());
        assert_eq!(root.read(AGENT).unwrap().unwrap(), b"two");
        assert!(root.exists(UNIT));
    }

    #[test]
    fn a_new_address_of_the_provisioner_counts_at_once() {
        let root = scratch();
        root.write("/tmp/agent", b"one", 0o755).unwrap();
        let adopt = |provisioner: [u8; 4]| {
            let at = Some((provisioner, 7480).into());
            let planned = plan(&MachineFacts::default(), &Cluster::new().trust, at, |path| root.exists(path));
            make_files(&root, &planned, &root.path("/tmp/agent")).unwrap()
        };
        assert!(adopt([10, 0, 0, 1]));
        root.write(BOOT, b"", 0o644).unwrap();
        assert!(!adopt([10, 0, 0, 1]) && root.exists(BOOT));
        assert!(adopt([10, 0, 0, 2]) && !root.exists(BOOT));
    }
}
