//! Init: the first server makes the cluster, once ever.

use super::Next;
use crate::cluster::decision::{Decision, Numbers};
use crate::cluster::evidence::{ClusterView, DeclaredServer, LastReport, has_no_voter, is_same};
use crate::cluster::phases::Work;
use crate::cluster::reasons::{NotBlank, Wait};
use crate::cluster::record::{Change, Cluster, Record};
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::grant::Start;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::snapshot::FromSnapshot;

/// No cluster yet: every declared server must have answered that it holds no data, or an operator vouched for it.
pub fn begin(next: &mut Record, view: &ClusterView<'_>, numbers: &mut Numbers, decision: &mut Decision) {
    if let Some(identity) = find_running_cluster(view) {
        decision.events.push(format!(
            "the servers already run the cluster {}, so the store is from an older backup",
            identity.cluster_id
        ));
        next.cluster = Cluster::Up { identity };
        return;
    }
    if view.missing_servers > 0 {
        let why = Wait::MissingServers(view.missing_servers);
        return view.declared.iter().for_each(|server| decision.wait(&server.name, why.clone()));
    }
    if let Some((node, nonce, installation)) = find_begun_init(view).filter(|_| next.is_unconfirmed) {
        decision.events.push(format!(
            "{node} began to create the cluster after the provisioner's backup, and continues"
        ));
        numbers.nonce = nonce;
        return lock(next, node, installation, numbers);
    }
    // If the operator has excepted all servers, those count that have answered since.
    let has_none = view.declared.iter().all(|server| next.without.contains(&server.name));
    let must_answer = || {
        view.declared.iter().filter(|server| {
            !next.without.contains(&server.name) || has_none && view.reports.contains_key(&server.name)
        })
    };
    let Some(first) = must_answer().next() else { return };
    let obstacle = must_answer().find_map(|server| blank(view, server).err());
    if let Some(why) = obstacle {
        // The store is from a backup, and only a learner is left of the cluster that was made since.
        let is_lost = has_no_voter(view)
            && view.declared.iter().any(|it| view.fresh(&it.name).is_some_and(|it| it.report.own.is_some()));
        let why = if is_lost { Wait::NoData } else { Wait::NotMade(why) };
        must_answer().for_each(|server| decision.wait(&server.name, why.clone()));
        return;
    }
    let Some(installation) = view.reports.get(&first.name).map(|latest| latest.installation) else { return };
    let node = &first.name;
    decision.events.push(format!("no server holds cluster data: {node} is creating the cluster"));
    lock(next, node, installation, numbers);
}

/// The cluster that an earlier provisioner has made, if it has a quorum, and no server belongs to another one.
fn find_running_cluster(view: &ClusterView<'_>) -> Option<ClusterIdentity> {
    let mut members = view.reports.values().filter_map(|latest| match latest.report.record {
        GateRecord::Member { identity, .. } => Some(identity),
        GateRecord::Fresh | GateRecord::Initialising { .. } | GateRecord::Joining { .. } => None,
    });
    let identity = members.next().filter(|first| members.all(|other| other == *first))?;
    let mut running = view.declared.iter().filter_map(|server| view.fresh(&server.name)?.report.own.as_ref());
    running.any(|own| own.healthy && own.identity == Some(identity)).then_some(identity)
}

/// The init that the record lacks, with its nonce and installation, if all other servers are blank.
fn find_begun_init<'a>(view: &ClusterView<'a>) -> Option<(&'a NodeName, [u8; 16], Number)> {
    let mut started = view.declared.iter().filter(|server| blank(view, server).is_err());
    let node = &started.next().filter(|_| started.next().is_none())?.name;
    let latest = view.fresh(node)?;
    let GateRecord::Initialising { nonce } = latest.report.record else { return None };
    Some((node, nonce, latest.installation))
}

/// This server makes the cluster. The grant follows with the next decision, from the saved record.
pub fn lock(next: &mut Record, node: &NodeName, installation: Number, numbers: &mut Numbers) {
    next.change = Some(Change::new(node.clone(), numbers.number(), Work::INIT));
    next.cluster = Cluster::Initialising { node: node.clone(), nonce: numbers.nonce, installation };
}

/// Checks that the server has reported, has no cluster on its disk, and sees none on the network.
pub fn blank(view: &ClusterView<'_>, server: &DeclaredServer) -> Result<(), NotBlank> {
    let name = server.name.clone();
    let Some(latest) = view.reports.get(&name) else {
        return Err(NotBlank::NeverReported(name, view.now_ms));
    };
    let report = &latest.report;
    if !report.data.is_empty() {
        return Err(NotBlank::HasData(name));
    }
    if report.record != GateRecord::Fresh {
        return Err(NotBlank::StartedBefore(name));
    }

    if report.own.is_some() {
        return Err(NotBlank::RunsK3s(name));
    }
    match report.outside.iter().find(|seen| seen.ca.is_some()) {
        Some(seen) => Err(NotBlank::SeesCluster(name, seen.address)),
        // This comes last, because `muster cluster init --abandon` accepts it.
        None if report.granted.is_some() => Err(NotBlank::HasGrant(name)),
        None => Ok(()),
    }
}

/// What the server that creates the cluster needs next. `nonce` and `installation` are those of
/// [`Cluster::Initialising`]. With `from`, the cluster starts from that snapshot.
pub fn next(
    node: &NodeName,
    nonce: [u8; 16],
    installation: Number,
    from: Option<&FromSnapshot>,
    view: &ClusterView<'_>,
) -> Next {
    // The store is from a backup of this moment, and other servers have joined since.
    let has_grown = view
        .reports
        .iter()
        .any(|(name, it)| name != node && matches!(it.report.record, GateRecord::Member { .. }));
    let grown = find_running_cluster(view).filter(|_| has_grown);
    if let (Some(identity), None) = (grown, from) {
        return Next::Made(identity);
    }
    let Some(latest) = view.fresh(node) else { return Next::Wait(Wait::FirstIsSilent) };
    let may_start = match &latest.report.record {
        GateRecord::Fresh => latest.report.data.is_empty(),
        GateRecord::Initialising { nonce: on_disk } => *on_disk == nonce,
        // The gate writes `Member` once it sees itself as a voter, which on this disk only this init could make it.
        GateRecord::Member { .. } => true,
        GateRecord::Joining { .. } => false,
    };
    // A blank disk may be a replacement. Then it was installed under another order.
    if !may_start || latest.installation != installation {
        return Next::Wait(Wait::FirstDiskGone(node.clone()));
    }
    match initialised(view, node, latest).or(grown) {
        // While k3s restores the snapshot, it runs for a moment, and the gate counts the disk as empty.
        Some(_) if from.is_some() && !latest.report.data.wal => Next::Continue,
        Some(identity) => Next::Made(identity),
        None if latest.wants_grant => Next::Grant(match from {
            Some(from) => Start::Restore { nonce, installation, from: from.clone() },
            None => Start::Init { nonce, installation },
        }),
        None => Next::Continue,
    }
}

/// Voter, leader, API ready, Node Ready, and alone.
fn initialised(view: &ClusterView<'_>, node: &NodeName, latest: &LastReport) -> Option<ClusterIdentity> {
    let own = latest.report.own.as_ref()?;
    let alone = matches!(own.members.as_deref(), Ok([only]) if only.id == own.member_id && is_same(only, view.server(node.as_str())?));
    let node_ready = latest.report.nodes.iter().any(|seen| seen.name == *node && seen.ready);
    let done =
        !own.learner && own.leader == Some(own.member_id) && own.healthy && own.ready && alone && node_ready;
    own.identity.filter(|_| done)
}
