//! After all servers were lost: one server starts from a snapshot, and servers with older data give that up.
//!
//! The first runs `k3s server --cluster-reset` in the gate. A file marks that from its first step to its last. While it is
//! there, the datastore counts as empty, and the same grant begins again. So it may be killed at any point.

use super::archive::archive;
use super::config::Datastore;
use super::local::LocalState;
use super::record::{DB, GateState, RECOVERY, RESTORING};
use super::{GRANT, reset, write_with};
use crate::durable::{create_private, remove_if_there};
use crate::node::k3s::program;
use crate::node::k3s::token::Token;
use crate::node::k3s::token_store::system_rng;
use crate::node::k3s::units::{self, unit};
use crate::remove::remove_tree;
use crate::state::{Root, StateError};
use anyhow::{Context, ensure};
use muster_protocol::etcd::GateRecord;
use muster_protocol::ids::{ClusterId, Number, Role};
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust};
use muster_protocol::snapshot::{FromSnapshot, Restored, SignedSnapshot, SnapshotKeys, read_box};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The newest [`Restored`] that this node has heard.
pub(crate) const RESTORED: &str = "/var/lib/muster/restored";
/// The snapshot for k3s, decrypted.
const PLAIN: &str = "/var/lib/muster/restore-snapshot";
/// For a database of some GiB on a slow disk.
const RESET_LIMIT_S: u64 = 1800;

/// Where the node service puts the encrypted snapshot of a grant, after it has checked its digest.
pub(crate) fn downloaded(from: &FromSnapshot) -> String {
    format!("/var/lib/muster/restore-{}", from.digest)
}

/// Whether this disk is from before the restore with this fence.
pub fn is_old(saved: &GateState, restored: Number) -> bool {
    saved.fence < restored
}

/// The record of a server that has given up its old data. Grants from before the restore are stale for it.
pub fn retired(restored: Number) -> GateState {
    GateState { fence: restored, ..GateState::default() }
}

/// Stops k3s and moves the old datastore aside, so that this server can join the restored cluster.
pub(crate) async fn retire(root: &Root, restored: Number) -> anyhow::Result<()> {
    // Before k3s's first start, its unit may not exist.
    if GateState::load(root)?.started {
        units::stop(unit(Role::Server)).await.context("stopping k3s")?;
    }
    Ok(move_aside(root, restored)?)
}

fn move_aside(root: &Root, restored: Number) -> Result<(), StateError> {
    // Data that Muster did not make stays, and the gate goes on refusing it.
    if GateState::load(root)?.record != GateRecord::Fresh && root.exists(DB) {
        tracing::warn!("the cluster was restored from a snapshot; moving the old datastore aside");
        archive(root, restored)?;
    }
    [RESTORING, RECOVERY, PLAIN, GRANT].iter().try_for_each(|path| root.remove(path))?;
    retired(restored).save(root)
}

/// The statement on the disk, and its fence. A damaged one counts as none: the provisioner and the nodes send it again.
pub(crate) fn known(root: &Root, trust: &Trust) -> Option<(Signed<Restored>, Number)> {
    let signed = root.load(RESTORED).ok()??;
    let (fence, _) = check(&signed, trust, 0)?;
    Some((signed, fence))
}

/// The fence of the last restore. Zero if there was none.
pub(crate) fn fence(root: &Root, trust: &Trust) -> Number {
    known(root, trust).map(|(_, fence)| fence).unwrap_or_default()
}

/// Keeps a statement from the provisioner or from another node. Returns whether it is news.
pub(crate) fn receive(root: &Root, trust: &Trust, signed: &Signed<Restored>) -> Result<bool, StateError> {
    let kept = root.load::<Signed<Restored>>(RESTORED).ok().flatten();
    if kept.as_ref() == Some(signed) {
        return Ok(false);
    }
    let new = check(signed, trust, root.numbers()?.delegation);
    if new <= kept.and_then(|kept| check(&kept, trust, 0)) {
        return Ok(false);
    }
    root.save(RESTORED, signed).map(|()| true)
}

/// Its fence, and the delegation of the key that signed it.
fn check(signed: &Signed<Restored>, trust: &Trust, delegation: u32) -> Option<(Number, u32)> {
    let recipient = Recipient { delegation, ..Recipient::default() };
    let verified = signed.verify(SignedBy::Online(trust), &recipient).ok()?;
    let (fence, delegation) = (verified.get().fence, verified.delegation());
    // Otherwise a stolen key could name a fence that the key after it never reaches.
    (fence.delegation <= delegation).then_some((fence, delegation))
}

/// Why the last attempt to start from a snapshot failed.
pub(crate) fn failure(root: &Root) -> Option<String> {
    let why = String::from_utf8(root.read(RESTORING).ok()??).ok().filter(|why| !why.is_empty())?;
    let hint =
        "k3s tries again; muster cluster restore with --first or --from takes another server or snapshot";
    Some(format!("cannot start from the snapshot: {why} (hint: {hint})"))
}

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
    let keys = SnapshotKeys::open(&from.keys, cluster, &local.key).context("opening its keys")?;
    let (server, agent) = (Token::parse(&keys.server_token)?, Token::parse(&keys.agent_token)?);
    let plain = root.path(PLAIN);
    decrypt(cluster, &keys, &root.path(&downloaded(from)), &plain).context("decrypting it")?;
    local.tokens(root).replace(&server, &agent, &mut system_rng())?;
    // Only an interrupted attempt can have left a database here.
    remove_tree(&root.path(DB).join("etcd")).context("removing what the last attempt has left")?;
    // k3s makes a CA of its own before it reads the one in the snapshot. So the token must not name a CA.
    write_with(root, local, Datastore::Resume(None), (&Token::parse(server.password())?, &agent))?;
    program::run(&mut reset::command(root, Some(&plain))?, None, RESET_LIMIT_S).await.map(drop)
}

pub(crate) fn decrypt(cluster: ClusterId, keys: &SnapshotKeys, from: &Path, to: &Path) -> anyhow::Result<()> {
    let (file, key) = (File::open(from)?, keys.chunk_key());
    let read_at = |into: &mut [u8], at| file.read_exact_at(into, at);
    let signed = SignedSnapshot::read(file.metadata()?.len(), read_at)?.context("it has no signature")?;
    let bytes = signed.verify(cluster)?.bytes;
    remove_if_there(to)?;
    let mut plain = create_private(to)?;
    let mut offset = 0;
    while offset < bytes {
        let (sealed, next) = read_box(offset, bytes, read_at)?.context("it is damaged")?;
        // The first box has the keys.
        if offset > 0 {
            plain.write_all(&sealed.open(cluster, &key)?)?;
        }
        offset = next;
    }
    ensure!(plain.metadata()?.len() > 0, "it is empty");
    Ok(())
}

#[cfg(test)]
mod tests;
