//! Repairs of the cluster that only an operator may order: the commands of `muster cluster`.

use super::change::init::blank;
use super::evidence::DeclaredServer;
use super::evidence::{ClusterView, SILENT_MS, check_is_server};
use super::reasons::Refusal;
use super::record::{Cluster, Record};
use super::restore::etcd_ids;
use muster_protocol::etcd::GateRecord;
use muster_protocol::ids::NodeName;

/// `muster cluster init --without NAME`: nothing need wait for an answer of this server. Once the cluster is up it only
/// means that a join does not wait for its first report; a listed member is always asked.
pub fn without(record: &Record, view: &ClusterView<'_>, name: &NodeName) -> Result<Record, Refusal> {
    check_is_server(view, name)?;
    match &record.cluster {
        Cluster::Initialising { node, .. } if node == name => Err(Refusal::IsTheFirst(name.clone())),
        Cluster::None | Cluster::Initialising { .. } | Cluster::Up { .. } => {
            let mut next = record.clone();
            if !next.without.contains(name) {
                next.without.push(name.clone());
            }
            Ok(next)
        }
    }
}

/// `muster cluster init --abandon NODE`: the disk of an init died. Every other server must have answered "no data". Or the disk
/// of the only server with data died, and the cluster with it: then everything starts over.
pub fn abandon(record: &Record, view: &ClusterView<'_>, name: &NodeName) -> Result<Record, Refusal> {
    check_is_server(view, name)?;
    let may_have_joined = |other: &DeclaredServer| {
        other.name != *name && (view.fresh(&other.name).is_none() || blank(view, other).is_err())
    };
    match &record.cluster {
        Cluster::Up { .. } if view.declared.iter().any(may_have_joined) => {
            return Err(Refusal::AlreadyUp(name.clone()));
        }
        Cluster::Up { .. } => {
            // A server without a report may report in a moment, because the provisioner has just started.
            let last = view.reports.get(name);
            let is_silent = view.now_ms.saturating_sub(last.map_or(0, |last| last.at_ms)) > SILENT_MS;
            let has_data = last.is_none_or(|last| !last.report.data.is_empty() || last.report.own.is_some());
            return if has_data && !is_silent {
                Err(Refusal::StillHasData(name.clone()))
            } else {
                Ok(Record::default())
            };
        }
        Cluster::None => return Err(Refusal::NotInitialising),
        Cluster::Initialising { node, .. } if node != name => {
            return Err(Refusal::NotTheFirst(name.clone()));
        }
        Cluster::Initialising { .. } => {}
    }
    for server in view.declared.iter().filter(|server| server.name != *name) {
        let blank = view.reports.get(&server.name).is_some_and(|latest| {
            latest.report.data.is_empty()
                && latest.report.record == GateRecord::Fresh
                && latest.report.own.is_none()
        });
        if !blank && !record.without.contains(&server.name) {
            return Err(Refusal::MayHoldData(server.name.clone()));
        }
    }
    Ok(Record { cluster: Cluster::None, change: None, ..record.clone() })
}

/// `muster cluster recovered NAME`: most servers were lost, and this one was made the only member of etcd on the machine itself
/// (`muster-agent recover`). Its cluster counts from now on, and servers with the old data stay stopped until they are installed
/// again.
pub fn recovered(record: &Record, view: &ClusterView<'_>, name: &NodeName) -> Result<Record, Refusal> {
    check_is_server(view, name)?;
    if let Cluster::Initialising { node, .. } = &record.cluster {
        return Err(Refusal::IsTheFirst(node.clone()));
    }
    let own = view.fresh(name).and_then(|latest| latest.report.own.as_ref());
    let own = own.filter(|own| own.healthy && !own.learner && own.leader.is_some());
    let found = own.and_then(|own| Some((own.member_id, own.identity?, own.members.as_ref().ok()?)));
    let Some((member_id, identity, members)) = found else {
        return Err(Refusal::NotHealthy(name.clone()));
    };
    if members.len() != 1 || members[0].id != member_id {
        return Err(Refusal::NotAlone(name.clone()));
    }
    if let Some(other) = other_quorum(view, name) {
        return Err(Refusal::OldQuorum(other));
    }
    let others = view.declared.iter().map(|server| server.name.clone()).filter(|other| other != name);
    let (cluster, lost) = (Cluster::Up { identity }, others.collect());
    let mut next = Record { cluster, change: None, changed_at: view.now_unix, lost, ..record.clone() };
    // A recovery from a snapshot changes etcd's ID.
    if next.cluster != record.cluster {
        next.former_etcd_ids = Some(etcd_ids(record, view).used);
    }
    Ok(next)
}

/// A server beside this one whose etcd has a quorum, by its own report or as another one sees it.
fn other_quorum(view: &ClusterView<'_>, name: &NodeName) -> Option<String> {
    let me = view.server(name.as_str())?.address;
    let reports = || view.declared.iter().filter_map(move |server| Some((server, view.fresh(&server.name)?)));
    let own = reports().find(|(server, latest)| {
        server.name != *name && latest.report.own.as_ref().is_some_and(|own| own.members.is_ok())
    });
    let seen = reports().flat_map(|(_, latest)| &latest.report.outside);
    let seen = seen.filter(|seen| seen.address != me && seen.members.is_ok()).map(|seen| {
        let server = view.declared.iter().find(|server| server.address == seen.address);
        server.map_or_else(|| seen.address.to_string(), |server| server.name.to_string())
    });
    own.map(|(server, _)| server.name.to_string()).into_iter().chain(seen).next()
}
