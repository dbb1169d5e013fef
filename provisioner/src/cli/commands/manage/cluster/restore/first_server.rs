//! Decides which servers can start from the snapshot without giving etcd the IDs that old servers have.

use crate::api::recovery::EtcdIds;
use crate::cli::terminal::confirm::ask_yes_or_no;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use muster_protocol::ids::NodeName;
use muster_protocol::snapshot::Snapshot;

/// Whether a restore on this server may repeat the IDs of a cluster that other servers can still run. `snapshots` are all
/// that were found. They show restores that a store from a backup has missed.
pub(super) fn may_repeat_ids(server: &NodeName, ids: &EtcdIds, snapshots: &[Snapshot]) -> bool {
    if ids.after_restore.len() == 1 {
        return false;
    }
    // The store may have missed more restores than the one that this snapshot shows.
    is_used(server, ids, snapshots) || snapshots.iter().any(|snapshot| snapshot.restored > ids.last_restore)
}

/// Whether the cluster is known to have had the ID that a restore on this server gives it.
pub(super) fn is_used(server: &NodeName, ids: &EtcdIds, snapshots: &[Snapshot]) -> bool {
    ids.after_restore.get(server).is_none_or(|id| {
        ids.used.contains(id) || snapshots.iter().any(|snapshot| snapshot.identity.cluster_id == *id)
    })
}

/// Warns of repeated IDs, and asks unless the operator has confirmed by option.
pub(super) fn confirm_old_servers_are_off(first: &NodeName, is_confirmed: bool) -> Result<(), Failure> {
    print::note(&format!(
        "{first} may have started an earlier restore, so etcd may get the same IDs again: servers that start with their old disks could then overwrite the restored data"
    ));
    let question = "Are all old servers off, and will they stay off until their disks are erased?";
    if is_confirmed || ask_yes_or_no(question)? {
        return Ok(());
    }
    Err(Code::Usage.because(
        "not confirmed\nhint: power the old servers off and erase their disks; --old-servers-off confirms without a prompt",
    ))
}
