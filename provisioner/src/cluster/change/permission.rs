//! May a server leave the cluster, or be down for a while? The others must have a quorum without it, and no other server may
//! be changing. And may its disk be written? Not while it is a member of etcd.

use super::reachable::{Life, life};
use crate::cluster::evidence::{ClusterView, DeclaredServer, is_same, others};
use crate::cluster::phases::Work;
use crate::cluster::reasons::{Refusal, Wait};
use crate::cluster::record::{Change, Cluster, Record};
use muster_protocol::ids::NodeName;

/// Whether this server may leave the cluster or restart now.
pub fn may_begin(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> Result<(), Refusal> {
    let Cluster::Up { identity } = &record.cluster else {
        return Err(Refusal::NoCluster(server.name.clone()));
    };
    let others = others(view, *identity, server);
    // One that fails while it joins, for example because its disk died, keeps the lock.
    let is_off = || others.as_ref().is_ok_and(|others| life(view, server, others) == Life::Off);
    let is_in_the_way = |change: &&Change| !(is_own_join(change, &server.name) && is_off());
    if let Some(change) = record.change.as_ref().filter(is_in_the_way) {
        return Err(Refusal::Locked(change.node.clone(), change.work.clone()));
    }
    if view.declared.len() < 2 {
        return Err(Refusal::OnlyServer(server.name.clone()));
    }
    let others = others.map_err(Refusal::OthersUnhealthy)?;
    let votes = others.lists(server).is_some_and(|member| !member.learner);
    match others.are_enough() {
        Err(Wait::TooFewVoters(healthy, 2, _)) if votes && healthy.len() == 1 => {
            Err(Refusal::OneOfTwoVoters(server.name.clone()))
        }
        enough => enough.map_err(Refusal::OthersUnhealthy),
    }
}

/// Whether this server has no vote that a restart could cost: it reports that its etcd does not run, and no other server
/// reaches that etcd.
pub fn has_no_vote(view: &ClusterView<'_>, name: &NodeName) -> bool {
    let (Some(server), Some(latest)) = (view.server(name.as_str()), view.fresh(name)) else { return false };
    let reports = view.declared.iter().filter_map(|other| view.fresh(&other.name));
    let mut seen = reports.flat_map(|other| &other.report.outside);
    latest.is_etcd_down() && !seen.any(|seen| seen.address == server.address && seen.peer_port)
}

/// Whether this server holds the lock because it joins.
pub fn is_own_join(change: &Change, name: &NodeName) -> bool {
    matches!(change.work, Work::Join { .. }) && change.node == *name
}

/// Whether the others need this server now, so that it must not be stopped. The evidence may have changed since a command was
/// given, so this is asked again when the command is handed out.
pub fn is_needed(record: &Record, view: &ClusterView<'_>, name: &NodeName) -> bool {
    let Cluster::Up { identity } = &record.cluster else { return false };
    if record.lost.contains(name) {
        return false;
    }
    // The operator accepted that a single server is down for a while.
    let Some(server) = view.server(name.as_str()).filter(|_| view.declared.len() > 1) else { return false };
    match others(view, *identity, server) {
        Ok(others) => others.lists(server).is_some() && others.are_enough().is_err(),
        Err(_) => true,
    }
}

/// A node that is being replaced is installed after it has left the cluster, and one that is removed never.
pub fn has_left(record: &Record, name: &NodeName) -> Result<(), Wait> {
    match record.change_of(name).map(|change| &change.work) {
        Some(Work::Remove { .. }) => Err(Wait::BeingRemoved(name.clone())),
        Some(work) if work.leaves().is_some() => Err(Wait::NotLeft(name.clone(), work.clone())),
        Some(_) | None => Ok(()),
    }
}

/// May this machine's disk be written as far as etcd is concerned? `Err` says which member would be lost.
pub fn may_install(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> Result<(), Wait> {
    match &record.cluster {
        Cluster::None => Ok(()),
        Cluster::Initialising { node, .. } if *node == server.name => Err(Wait::MayHaveBegun(node.clone())),
        Cluster::Initialising { .. } => Ok(()),
        Cluster::Up { .. } => {
            let mut asked = 0;
            for other in view.declared.iter().filter(|other| other.name != server.name) {
                let own = view.fresh(&other.name).and_then(|latest| latest.report.own.as_ref());
                let Some(Ok(members)) = own.map(|own| &own.members) else { continue };
                asked += 1;
                if members.iter().any(|member| is_same(member, server)) {
                    return Err(Wait::StillListed(server.name.clone(), other.name.clone()));
                }
            }
            if view.declared.len() == 1 {
                return Err(Wait::OnlyServer(server.name.clone()));
            }
            if asked == 0 {
                return Err(Wait::MembershipUnknown);
            }
            Ok(())
        }
    }
}
