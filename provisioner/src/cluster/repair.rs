//! Repairs of the cluster that only an operator may order: the commands of `muster cluster`.

use super::change::init::blank;
use super::disruption::is_stuck;
use super::evidence::DeclaredServer;
use super::evidence::{ClusterView, SILENT_MS, check_is_server, is_same};
use super::reasons::{NotBlank, Refusal};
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
        other.name != *name
            && (view.fresh(&other.name).is_none()
                || !matches!(blank(view, other), Ok(()) | Err(NotBlank::HasGrant(_))))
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
        let is_excepted = record.without.contains(&server.name) && view.fresh(&server.name).is_none();
        if !blank && !is_excepted {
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
    if let Cluster::Initialising { node, .. } = &record.cluster
        && (node == name || !record.is_unconfirmed || record.restore_order().is_some())
    {
        return Err(Refusal::IsTheFirst(node.clone()));
    }
    let own = view.fresh(name).and_then(|latest| latest.report.own.as_ref());
    let own = own.filter(|own| own.healthy && !own.learner && own.leader.is_some());
    let found = own.and_then(|own| Some((own.member_id, own.identity?, own.members.as_ref().ok()?)));
    let Some((member_id, identity, members)) = found else {
        return Err(Refusal::NotHealthy(name.clone()));
    };
    // The store is from a backup that is older than a restore, and further servers have joined since.
    let agreeing = view.declared.iter().filter_map(|it| view.fresh(&it.name)?.report.own.as_ref()?.identity);
    let is_later = agreeing.filter(|it| *it == identity).count() > members.len() / 2
        && !etcd_ids(record, view).used.contains(&identity.cluster_id)
        && matches!(record.cluster, Cluster::Up { identity: known } if known.ca == identity.ca);
    if members.iter().all(|member| member.id != member_id) || members.len() > 1 && !is_later {
        return Err(Refusal::NotAlone(name.clone()));
    }
    let is_listed = |server: &&DeclaredServer| {
        server.name == *name || members.iter().any(|member| is_same(member, server))
    };
    let (listed, others): (Vec<_>, Vec<_>) = view.declared.iter().partition(is_listed);
    if let Some(other) = other_quorum(view, &listed) {
        return Err(Refusal::OldQuorum(other));
    }
    let cluster = Cluster::Up { identity };
    // A join that has just begun continues. Its server has no old data, and could get its vote before it has stopped.
    let change = record.change.clone().filter(|lock| {
        lock.has_grants()
            && record.cluster == cluster
            && !is_stuck(view, &lock.node)
            && view.fresh(&lock.node).is_some_and(|latest| !latest.report.data.wal)
    });
    let others = others.into_iter().map(|server| server.name.clone());
    let lost = others.filter(|other| change.as_ref().is_none_or(|lock| lock.node != *other)).collect();
    let mut next = Record { cluster, change, changed_at: view.now_unix, lost, ..record.clone() };
    // A recovery from a snapshot changes etcd's ID.
    if next.cluster != record.cluster {
        next.former_etcd_ids = Some(etcd_ids(record, view).used);
    }
    Ok(next)
}

/// A server beside these whose etcd has a quorum, by its own report or as another one sees it.
fn other_quorum(view: &ClusterView<'_>, listed: &[&DeclaredServer]) -> Option<String> {
    let reports = || view.declared.iter().filter_map(move |server| Some((server, view.fresh(&server.name)?)));
    let own = reports().find(|(server, latest)| {
        !listed.contains(server) && latest.report.own.as_ref().is_some_and(|own| own.members.is_ok())
    });
    let seen = reports().flat_map(|(_, latest)| &latest.report.outside);
    let seen = seen
        .filter(|seen| listed.iter().all(|it| it.address != seen.address) && seen.members.is_ok())
        .map(|seen| {
            let server = view.declared.iter().find(|server| server.address == seen.address);
            server.map_or_else(|| seen.address.to_string(), |server| server.name.to_string())
        });
    own.map(|(server, _)| server.name.to_string()).into_iter().chain(seen).next()
}
