//! Starts one server from a snapshot after all servers were lost, with `k3s server --cluster-reset` in the gate.
//!
//! A file marks the restore from its first step to its last. While that file exists, the datastore counts as empty and
//! the same grant starts the restore again. So it may be killed at any point.

use super::config::Datastore;
use super::local::LocalState;
use super::record::{DB, GateState, RESTORING};
use super::restore::{PLAIN, downloaded};
use super::{reset, write_with};
use crate::durable::{create_private, remove_if_there};
use crate::node::k3s::program;
use crate::node::k3s::token::Token;
use crate::node::k3s::token_store::system_rng;
use crate::remove::remove_tree;
use crate::state::Root;
use anyhow::{Context, ensure};
use muster_protocol::ids::ClusterId;
use muster_protocol::snapshot::{FromSnapshot, SignedSnapshot, SnapshotKeys, read_box};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Makes the datastore from the snapshot. `to_save` is the gate's new record.
pub(super) async fn run(
    root: &Root,
    local: &LocalState,
    from: &FromSnapshot,
    to_save: &GateState,
) -> anyhow::Result<()> {
    if !root.exists(RESTORING) {
        root.write(RESTORING, b"", 0o600)?;
    }
    to_save.save(root)?;
    let done = reset(root, local, from).await;
    root.remove(PLAIN)?;
    if let Err(error) = done {
        root.write(RESTORING, format!("{error:#}").replace('\n', " ").as_bytes(), 0o600)?;
        return Err(error);
    }
    nix::unistd::sync();
    root.remove(RESTORING)?;
    Ok(root.remove(&downloaded(from))?)
}

async fn reset(root: &Root, local: &LocalState, from: &FromSnapshot) -> anyhow::Result<()> {
    let cluster = local.trust.cluster;
    let keys =
        SnapshotKeys::open(&from.keys, cluster, &local.key).context("decrypting the snapshot's keys")?;
    let (server, agent) = (Token::parse(&keys.server_token)?, Token::parse(&keys.agent_token)?);
    let plain = root.path(PLAIN);
    decrypt(cluster, &keys, &root.path(&downloaded(from)), &plain).context("decrypting the snapshot")?;
    local.tokens(root).replace(&server, &agent, &mut system_rng())?;
    // Only an interrupted attempt can have left a database here.
    remove_tree(&root.path(DB).join("etcd")).context("cleaning up after the last attempt")?;
    // k3s makes a CA of its own before it reads the one in the snapshot. So the token must not name a CA.
    write_with(root, local, Datastore::Resume(None), (&Token::parse(server.password())?, &agent))?;
    program::run_subcommand(&mut reset::command(root, Some(&plain))?, "server").await.map(drop)
}

pub(crate) fn decrypt(cluster: ClusterId, keys: &SnapshotKeys, from: &Path, to: &Path) -> anyhow::Result<()> {
    let (file, key) = (File::open(from)?, keys.chunk_key());
    let read_at = |into: &mut [u8], at| file.read_exact_at(into, at);
    let signed =
        SignedSnapshot::read(file.metadata()?.len(), read_at)?.context("the snapshot has no signature")?;
    let bytes = signed.verify(cluster)?.bytes;
    remove_if_there(to)?;
    let mut plain = create_private(to)?;
    let mut offset = 0;
    while offset < bytes {
        let (sealed, next) = read_box(offset, bytes, read_at)?.context("the snapshot is damaged")?;
        // The first box has the keys.
        if offset > 0 {
            plain.write_all(&sealed.open(cluster, &key)?)?;
        }
        offset = next;
    }
    ensure!(plain.metadata()?.len() > 0, "the snapshot is empty");
    Ok(())
}

#[cfg(test)]
mod tests;
