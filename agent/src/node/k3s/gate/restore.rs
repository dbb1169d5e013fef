//! What a node knows about restores from a snapshot, and how a server with data from before one gives that data up.

use super::GRANT;
use super::archive::archive;
use super::record::{DB, GateState, RECOVERY, RESTORING};
use crate::node::k3s::units::{self, unit};
use crate::state::{HOME, Root, StateError};
use anyhow::Context;
use muster_protocol::etcd::GateRecord;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{Digest, Number, Role};
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust};
use muster_protocol::snapshot::{FromSnapshot, Restored};

/// The newest [`Restored`] that this node has heard.
pub(crate) const RESTORED: &str = "/var/lib/muster/restored";
/// The snapshot for k3s, decrypted.
pub(super) const PLAIN: &str = "/var/lib/muster/restore-snapshot";

/// Where the node service puts the encrypted snapshot of a grant, after it has checked its digest.
pub(crate) fn downloaded(from: &FromSnapshot) -> String {
    format!("/var/lib/muster/restore-{}", from.digest)
}

/// Deletes all snapshots that were [`downloaded`], also unfinished ones.
pub(crate) fn remove_downloads(root: &Root) -> Result<(), StateError> {
    let entries = std::fs::read_dir(root.path(HOME)).into_iter().flatten().flatten();
    let is_download = |name: &String| {
        let digest = name.trim_end_matches(".part").strip_prefix("restore-");
        digest.is_some_and(|digest| digest.parse::<Digest>().is_ok())
    };
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(is_download).try_for_each(|name| root.remove(&format!("{HOME}/{name}")))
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
pub(crate) fn failure(root: &Root) -> Option<Hinted> {
    let why = String::from_utf8(root.read(RESTORING).ok()??).ok().filter(|why| !why.is_empty())?;
    let hint = "k3s will retry; to use another server or snapshot, run muster cluster restore with --first or --from";
    Some(Hinted::new(format!("cannot start from the snapshot: {why}"), hint))
}

#[cfg(test)]
mod tests;
