//! May a server leave the cluster, or be down for a while? The others must have a quorum without it, and no other server may
//! be changing. And may its disk be written? Not while it is a member of etcd.

use super::reachable::{Life, life};
use crate::cluster::evidence::{ClusterView, DeclaredServer, is_same, others};
use crate::cluster::phases::Work;
use crate::cluster::record::{Change, Cluster, Record};
use muster_protocol::ids::NodeName;

/// The error says what is in the way, and what helps.
pub fn may_begin(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> Result<(), String> {
    let Cluster::Up { identity } = &record.cluster else {
        return Err(no_cluster(&server.name));
    };
    let others = others(view, *identity, server);
    // One that fails while it joins, for example because its disk died, keeps the lock.
    let is_off = || others.as_ref().is_ok_and(|others| life(view, server, others) == Life::Off);
    let is_in_the_way = |change: &&Change| !(is_own_join(change, &server.name) && is_off());
    if let Some(change) = record.change.as_ref().filter(is_in_the_way) {
        return Err(format!(
            "`{}` is in the middle of a change ({}), and one server may change at a time\nhint: wait for it with muster status --watch, or end it with {}",
            change.node,
            change.work.doing(),
            way_out(change)
        ));
    }
    if view.declared.len() < 2 {
        return Err(format!(
            "it is the only server: the cluster would be lost with it\nhint: add two more servers first; if its disk is dead, muster cluster init --abandon {} begins a new, empty cluster",
            server.name
        ));
    }
    others.and_then(|others| others.are_enough()).map_err(|why| {
        format!("{why}\nhint: repair the other servers first; muster cluster status shows etcd's members")
    })
}

/// Nothing can leave a cluster that was not made.
pub fn no_cluster(name: &NodeName) -> String {
    format!(
        "there is no cluster yet\nhint: muster status shows what the machines wait for; muster node install {name} installs this one anew"
    )
}

/// Whether this server holds the lock because it joins.
pub fn is_own_join(change: &Change, name: &NodeName) -> bool {
    matches!(change.work, Work::Join { .. }) && change.node == *name
}

/// The command that ends a change.
pub fn way_out(change: &Change) -> String {
    match change.work {
        Work::Init { .. } | Work::Join { .. } => "muster cluster unlock".into(),
        Work::Replace { .. } | Work::Remove { .. } | Work::Upgrade { .. } => {
            format!("muster node cancel {}", change.node)
        }
    }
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
        Ok(others) => {
            let is_member = others.members.iter().any(|member| is_same(member, server));
            is_member && others.are_enough().is_err()
        }
        Err(_) => true,
    }
}

/// A node that is being replaced is installed after it has left the cluster, and one that is removed never.
pub fn has_left(record: &Record, name: &NodeName) -> Result<(), String> {
    match record.change_of(name).map(|change| &change.work) {
        Some(Work::Remove { .. }) => Err(format!("{name} is being removed")),
        Some(work) if work.leaves().is_some() => {
            Err(format!("{name} has not left the cluster yet: {}", work.doing()))
        }
        Some(_) | None => Ok(()),
    }
}

/// May this machine's disk be written as far as etcd is concerned? `Err` says which member would be lost.
pub fn may_install(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> Result<(), String> {
    match &record.cluster {
        Cluster::None => Ok(()),
        Cluster::Initialising { node, .. } if *node == server.name => Err(format!(
            "{node} may have begun to make the cluster on its old disk (hint: muster cluster init --abandon {node})"
        )),
        Cluster::Initialising { .. } => Ok(()),
        Cluster::Up { .. } => {
            let mut asked = 0;
            for other in view.declared.iter().filter(|other| other.name != server.name) {
                let own = view.fresh(&other.name).and_then(|latest| latest.report.own.as_ref());
                let Some(Ok(members)) = own.map(|own| &own.members) else { continue };
                asked += 1;
                if members.iter().any(|member| is_same(member, server)) {
                    return Err(format!(
                        "{} still lists {1} as a member of etcd (hint: muster node reinstall {1})",
                        other.name, server.name
                    ));
                }
            }
            if view.declared.len() == 1 {
                return Err(format!(
                    "it is the only server, and the cluster is lost with its disk (hint: muster cluster init --abandon {} makes a new, empty cluster)",
                    server.name
                ));
            }
            if asked == 0 {
                return Err("no server can say whether it is still a member of etcd".into());
            }
            Ok(())
        }
    }
}
