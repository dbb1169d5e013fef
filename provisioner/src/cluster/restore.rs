//! Makes the cluster again from a snapshot, after all servers were lost: `muster cluster restore`.
//!
//! The record goes back to "no cluster". Servers with an empty disk are installed, the first one makes the cluster as in an
//! init but from the snapshot, and the others join. Servers with old data move it aside when they hear of the restore.

use super::change::init;
use super::decision::{Decision, Numbers};
use super::evidence::{ClusterView, DeclaredServer, SILENT_MS, agreed, check_is_server};
use super::reachable;
use super::reasons::{Refusal, Wait};
use super::record::{Cluster, Record, Restore};
use crate::api::recovery::{EtcdIds, RestoreOrder};
use muster_identity::etcd_id::restored_cluster_id;
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Number};

impl Record {
    /// The restore that has not made the cluster yet.
    pub fn restore_order(&self) -> Option<&RestoreOrder> {
        self.restore.as_ref()?.order.as_ref()
    }

    /// The fence of the restore that waits for this server.
    pub fn awaits(&self, name: &NodeName) -> Option<Number> {
        self.restore.as_ref().filter(|restore| restore.awaited.contains(name)).map(|restore| restore.fence)
    }

    /// This server is in the cluster, or joins it with new data.
    pub(super) fn is_back(&mut self, name: &NodeName) {
        self.lost.retain(|lost| lost != name);
        if let Some(restore) = &mut self.restore {
            restore.awaited.retain(|awaited| awaited != name);
        }
    }
}

/// The record after the order. It may be given again, for example if the first server fails: then everything from the
/// earlier one is old, too.
pub fn ordered(
    record: &Record,
    view: &ClusterView<'_>,
    order: &RestoreOrder,
    fence: Number,
) -> Result<Record, Refusal> {
    check_is_server(view, &order.first)?;
    for server in view.declared {
        let (name, last) = (|| server.name.clone(), view.reports.get(&server.name));
        match last.filter(|last| view.now_ms.saturating_sub(last.at_ms) <= SILENT_MS) {
            // `life` decides how long a server must be silent.
            None => {}
            Some(last) if last.report.own.as_ref().is_some_and(|own| own.members.is_ok()) => {
                return Err(Refusal::StillRuns(name()));
            }
            Some(last) if last.report.data.wal => return Err(Refusal::HasNewerData(name())),
            Some(last) => {
                if let Some(seen) = last.report.outside.iter().find(|seen| seen.members.is_ok()) {
                    return Err(Refusal::SeesQuorum(name(), seen.address));
                }
            }
        }
    }
    let servers: Vec<NodeName> = view.declared.iter().map(|server| server.name.clone()).collect();
    Ok(Record {
        cluster: Cluster::None,
        change: None,
        // The snapshot may be older than an add-on.
        applied: Default::default(),
        lost: Vec::new(),
        is_unconfirmed: false,
        restore: Some(Restore { fence, order: Some(order.clone()), awaited: servers }),
        former_etcd_ids: Some(etcd_ids(record, view).used),
        ..record.clone()
    })
}

/// The cluster IDs that old servers may have, and those that a restore would give.
pub fn etcd_ids(record: &Record, view: &ClusterView<'_>) -> EtcdIds {
    let servers = view.declared.iter();
    let mut ids = EtcdIds {
        after_restore: servers
            .map(|server| (server.name.clone(), restored_cluster_id(server.address)))
            .collect(),
        used: record.former_etcd_ids.clone().unwrap_or_default(),
        last_restore: Number::default(),
    };
    if let Cluster::Up { identity } = &record.cluster {
        ids.used.insert(identity.cluster_id);
    }
    let Some(restore) = &record.restore else { return ids };
    ids.last_restore = restore.fence;
    // Older releases kept no list, and chose the first server by name.
    if record.former_etcd_ids.is_none() {
        ids.used.extend(ids.after_restore.values().next());
    }
    // No server has joined an unfinished restore, so it may be repeated.
    if let Some(order) = &restore.order
        && record.is_unconfirmed
    {
        ids.used.extend(ids.after_restore.get(&order.first));
    }
    ids
}

/// Gives the lock to the first server when it is blank. The others need not answer: the operator said that they are lost.
pub(super) fn begin(
    next: &mut Record,
    order: &RestoreOrder,
    view: &ClusterView<'_>,
    numbers: &mut Numbers,
    decision: &mut Decision,
) {
    let node = &order.first;
    for other in view.declared.iter().filter(|server| server.name != *node) {
        decision.wait(&other.name, Wait::RestoreBegins(node.clone()));
    }
    if view.fresh(node).is_some_and(|latest| latest.is_former) {
        return decision.wait(node, Wait::RestoreOnFormerInstall);
    }
    let asks = view.server(node.as_str()).zip(view.fresh(node).filter(|latest| latest.wants_grant));
    let Some((server, latest)) = asks else { return };
    // It has had a grant that the record lacks, and accepts only the same nonce again.
    let had_grant =
        next.is_unconfirmed && next.restore.as_ref().is_some_and(|it| it.fence < latest.seen_fence);
    let blank = match latest.report.record {
        GateRecord::Initialising { nonce } if had_grant => {
            numbers.nonce = nonce;
            Ok(())
        }
        _ => init::blank(view, server),
    };
    match blank {
        Err(why) => decision.wait(node, Wait::NotMade(why)),
        Ok(()) if latest.key != order.from.keys.to => decision.wait(node, Wait::RestoreOtherKey),
        Ok(()) => {
            decision.events.push(format!("{node} is restoring the cluster from the snapshot"));
            init::lock(next, node, latest.installation, numbers);
        }
    }
}

/// Follows a restore that this process has not ordered. It may have ended since, or have been repeated on another server.
/// Returns whether its first server must not get a grant now.
pub(super) fn catch_up(next: &mut Record, view: &ClusterView<'_>, decision: &mut Decision) -> bool {
    let Some(Restore { fence, order: Some(order), .. }) = next.restore.clone() else { return false };
    if view.timers.restore_at_start != Some(fence) && !next.is_unconfirmed {
        return false;
    }
    let restored: Vec<_> = view
        .declared
        .iter()
        .filter_map(|it| Some((&it.name, find_restored_cluster(next, view, &it.name)?)))
        .collect();
    if let Some(&(node, identity)) = restored.first()
        && restored.iter().all(|(_, other)| *other == identity)
    {
        decision
            .events
            .push(format!("the restore has ended: {node} runs a cluster that is newer than its order"));
        next.is_back(node);
        (next.cluster, next.change, next.changed_at) = (Cluster::Up { identity }, None, view.now_unix);
        return true;
    }
    let may_have_restored = |server: &&DeclaredServer| match view.reports.get(&server.name) {
        Some(latest) => {
            latest.seen_fence > fence
                && (latest.report.record != GateRecord::Fresh || latest.report.granted.is_some())
        }
        None => !next.without.contains(&server.name),
    };
    let other = view.declared.iter().filter(|it| it.name != order.first).find(may_have_restored);
    other.inspect(|it| decision.wait(&order.first, Wait::RestoreMayBeDone(it.name.clone()))).is_some()
}

/// The cluster that this restore has made already.
fn find_restored_cluster(
    record: &Record,
    view: &ClusterView<'_>,
    first: &NodeName,
) -> Option<ClusterIdentity> {
    let (fence, latest) = (record.restore.as_ref()?.fence, view.fresh(first)?);
    let identity = latest.report.own.as_ref().filter(|own| own.healthy && own.ready)?.identity?;
    let is_new = !record.former_etcd_ids.as_ref()?.contains(&identity.cluster_id);
    // An old copy of the store has ordered the restore with a fence that this server had passed already.
    let ignores_restore = latest.seen_fence.generation == fence.generation;
    (latest.seen_fence > fence && latest.report.data.wal && (is_new || ignores_restore)).then_some(identity)
}

/// The snapshot has the Nodes of the lost servers, with passwords that a new machine does not know. They are deleted before
/// anybody joins. Returns whether that is still under way.
pub(super) fn delete_old_nodes(
    next: &mut Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    decision: &mut Decision,
) -> bool {
    let Some(restore) = next.restore.as_mut().filter(|restore| !restore.awaited.is_empty()) else {
        return false;
    };
    restore.awaited.retain(|name| view.server(name.as_str()).is_some());
    let Ok(agreed) = agreed(view, identity, None) else { return false };
    // k3s removes the member of a deleted Node. And the store may be a copy that knows nothing of a join.
    agreed.voters.iter().for_each(|voter| next.is_back(&voter.name));
    let awaited = view.declared.iter().map(|server| &server.name).filter(|name| next.awaits(name).is_some());
    let awaited: Vec<&NodeName> =
        awaited.filter(|name| !view.reports.get(*name).is_some_and(|latest| latest.is_joining())).collect();
    let helper = reachable::helper(view, None);
    let mut is_busy = false;
    for node in &awaited {
        let action = Action::DeleteNode { node: (*node).clone() };
        is_busy |= helper.is_none() || view.pending.values().any(|pending| pending.action == action);
        if let Some((by, _)) = helper.filter(|(_, nodes)| nodes.iter().any(|seen| seen.name == **node)) {
            decision.commands.push((by.clone(), action));
            is_busy = true;
        }
    }
    awaited.iter().filter(|_| is_busy).for_each(|node| decision.wait(node, Wait::OldNodes));
    is_busy
}
