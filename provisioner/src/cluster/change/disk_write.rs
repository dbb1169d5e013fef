//! Whether a node's disk may be written: not while the node is a member of the cluster.

use super::init::blank;
use crate::cluster::evidence::{ClusterView, DeclaredServer, is_same};
use crate::cluster::phases::Work;
use crate::cluster::reasons::Wait;
use crate::cluster::record::{Cluster, Record};
use muster_protocol::ids::NodeName;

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
            let mut others = view.declared.iter().filter(|other| other.name != server.name);
            if others.all(|other| view.fresh(&other.name).is_some() && blank(view, other).is_ok()) {
                return Err(Wait::OthersAreBlank(server.name.clone()));
            }
            if asked == 0 {
                return Err(Wait::MembershipUnknown(server.name.clone()));
            }
            Ok(())
        }
    }
}
