//! Finds etcd's snapshots on the nodes, and fetches the newest one.

use crate::cli::clients::lan::with_broadcasts;
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::print;
use crate::recovery::snapshot::{self, FoundSnapshot};
use crate::recovery::snapshot_copies::{Copies, Fetched};
use crate::store::state_dir::StateDir;
use anyhow::Context;
use muster_protocol::ids::ClusterId;
use muster_protocol::keys::Fingerprint;
use std::net::Ipv4Addr;

/// So many snapshots of unknown signers are named.
const MAX_SHOWN: usize = 4;

pub(crate) fn local_copies(state: &StateDir, cluster: ClusterId) -> Copies {
    Copies { artifacts: state.artifacts(), cluster, now_unix: now_unix_ms() / 1000 }
}

/// The snapshots that one of `signers` has signed, and the one that was saved here before. Its signer was checked then, and
/// may have been replaced since.
pub(crate) fn find_on_lan(
    copies: &Copies,
    nodes: &[Ipv4Addr],
    signers: &[Fingerprint],
) -> anyhow::Result<Vec<FoundSnapshot>> {
    let (saved, mut found) = (copies.saved(), copies.others());
    found.extend(snapshot::ask(&with_broadcasts(nodes), copies.cluster).context("cannot query the nodes")?);
    let is_saved =
        |found: &FoundSnapshot| saved.as_ref().is_some_and(|saved| saved.snapshot == found.snapshot);
    let same: Vec<_> = found.extract_if(.., |found| is_saved(found)).collect();
    Ok(saved.into_iter().chain(same).chain(keep_signed(found, signers)).collect())
}

pub(crate) fn keep_signed(found: Vec<FoundSnapshot>, signers: &[Fingerprint]) -> Vec<FoundSnapshot> {
    let (signed, others): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|found| signers.contains(&found.signer()));
    for other in others.iter().take(MAX_SHOWN) {
        print::note(&format!(
            "the snapshot at {} of {} (UTC) is not used: {key} signed it, which is not a server's key\nhint: only if you know that it was a server's key: muster cluster restore --signed-by {key}",
            other.place,
            print::date(other.snapshot.taken_at.saturating_mul(1000)),
            key = other.signer()
        ));
    }
    signed
}

/// Fetches the newest one into the state directory, and says which it is.
pub(crate) fn fetch_newest(copies: &Copies, found: Vec<FoundSnapshot>) -> Option<Fetched> {
    let unusable = |found: &FoundSnapshot, why| {
        print::note(&format!("the snapshot at {} is not used: {why:#}", found.place));
    };
    let fetched = copies.fetch_newest(found, unusable)?;
    let FoundSnapshot { snapshot, place, .. } = &fetched.found;
    let taken = snapshot.taken_at.saturating_mul(1000);
    print::note(&format!(
        "etcd snapshot of {} (UTC), {}: {}, taken by {} with k3s {}, found at {place}",
        print::date(taken),
        print::ago(now_unix_ms(), taken),
        print::bytes(snapshot.bytes),
        snapshot.server,
        print::clean(&snapshot.k3s),
    ));
    Some(fetched)
}
