//! Makes the planned files. What is there already is left alone, so it can be repeated.

use super::changes::{AdoptPlan, NewContent, NewFile};
use crate::durable::{make_folder, switch_link};
use crate::node::adopted::journal::{AGENT, Journal, is_replaced};
use crate::state::{BOOT, KEY, Root};
use anyhow::Context;
use muster_protocol::keys::SecretKey;
use std::fs;
use std::path::Path;

/// Makes all files. Returns whether any was new or different. `program` is the agent that is to run.
pub fn make_files(root: &Root, plan: &AdoptPlan, program: &Path) -> anyhow::Result<bool> {
    let before = Journal::load(root)?.and_then(|journal| journal.provisioner);
    let mut changed = plan.journal.provisioner != before;
    if changed {
        // It has the old address. The service writes it again when it starts.
        root.remove(BOOT)?;
    }
    plan.journal.save(root)?;
    if root.key()?.is_none() {
        let mut seed = zeroize::Zeroizing::new([0; 32]);
        getrandom::fill(seed.as_mut()).context("cannot get random bytes from the kernel")?;
        root.write(KEY, SecretKey::from_seed(*seed).seed(), 0o600)?;
    }
    for NewFile { path, content } in plan.files.iter().filter(|file| !is_replaced(root, &file.path)) {
        changed |= match content {
            NewContent::Text(text) => root.write_if_other(path, text, 0o644)?,
            NewContent::Link(to) => link(root, path, to)?,
            NewContent::Program => {
                root.write_if_other(AGENT, &fs::read(program).context("reading the agent binary")?, 0o755)?
            }
        };
    }
    Ok(changed)
}

fn link(root: &Root, path: &str, to: &str) -> anyhow::Result<bool> {
    let link = root.path(path);
    let made = link.parent().map_or(Ok(()), make_folder).and_then(|()| switch_link(&link, Path::new(to)));
    made.with_context(|| format!("cannot write {}", link.display()))
}

#[cfg(test)]
mod tests {
    use super::super::changes::plan;
    use super::super::facts::MachineFacts;
    use super::*;
    use crate::node::adopted::journal::UNIT;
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
