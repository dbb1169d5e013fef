//! Join: a server with a blank disk becomes a voter of the cluster.

use super::{Next, Step};
use crate::cluster::decision::{Decision, Numbers};
use crate::cluster::disruption::{is_stuck, may_begin, measure_phase_ms};
use crate::cluster::evidence::{
    Agreed, ClusterView, DeclaredServer, LastReport, SILENT_MS, agreed, clocks, is_same, others,
};
use crate::cluster::permit::Disruption;
use crate::cluster::phases::{JoinPhase, Work};
use crate::cluster::reachable::{helper, is_ready};
use crate::cluster::reasons::Wait;
use crate::cluster::record::{Change, Cluster, Record};
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::grant::{Action, Start};
use muster_protocol::ids::{NodeName, Number};

/// A change needs a snapshot that is at most this old.
const SNAPSHOT_LIMIT_S: u64 = 3600;
/// Even on a slow machine, and with a repair of its settings, one phase of a join is over after this time.
const STALLED_MS: u64 = 600_000;

/// Gives the free lock to the first declared server that asks to join, if nothing is in the way.
pub fn begin(
    next: &mut Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    numbers: &mut Numbers,
    decision: &mut Decision,
) {
    let asks = |server: &&DeclaredServer| {
        view.fresh(&server.name).is_some_and(|latest| needs_grant(latest, server, None))
    };
    let wanting: Vec<&DeclaredServer> = view.declared.iter().filter(asks).collect();
    // A restored record may lack a join that was under way. The joiner's report still shows it, so it goes first.
    let unfinished =
        view.declared.iter().find(|server| unfinished(view, server) && !next.without.contains(&server.name));
    let Some(joiner) = unfinished.or(wanting.first().copied()) else { return };
    for other in wanting.iter().filter(|other| other.name != joiner.name) {
        decision.wait(&other.name, Wait::JoinsFirst(joiner.name.clone()));
    }
    if !wanting.iter().any(|server| server.name == joiner.name) {
        return;
    }
    // The store may be an old copy. Only the nodes can tell, by reporting a higher fence than the store knows.
    // So no join begins before every server has reported once.
    let mut names = view.declared.iter().map(|server| &server.name);
    let unheard = names.find(|name| !view.reports.contains_key(*name) && !next.without.contains(*name));
    if let Some(unheard) = unheard {
        let why = wait_for_third(next, identity, view, joiner);
        return decision.wait(&joiner.name, why.unwrap_or(Wait::NeverReported(unheard.clone(), view.now_ms)));
    }
    match may_lock(next, identity, view, joiner) {
        Ok(()) => {
            let fence = numbers.number();
            let holder = joiner.name.clone();
            decision.events.push(format!("{holder} may join (fence {fence})"));
            next.change = Some(Change::new(holder, fence, Work::JOIN));
        }
        Err(JoinBlocked::NeedsSnapshot(leader)) => {
            decision.wait(&joiner.name, Wait::Snapshot);
            decision.commands.push((leader, snapshot(next)));
        }
        Err(JoinBlocked::Because(why)) => decision.wait(&joiner.name, why),
    }
}

/// Whether this server may be in the middle of a join that the record does not know. There are three cases:
/// - it reports that it is joining;
/// - it is silent, and was joining without a WAL at its last report, so it may still add itself to etcd;
/// - it holds a grant that it has not used yet.
fn unfinished(view: &ClusterView<'_>, server: &DeclaredServer) -> bool {
    let joining = |latest: &LastReport| matches!(latest.report.record, GateRecord::Joining { .. });
    let last = view.reports.get(&server.name);
    view.fresh(&server.name).is_some_and(joining)
        || last.is_some_and(|latest| {
            joining(latest) && !latest.report.data.wal || latest.report.granted.is_some()
        })
}

/// The member of an earlier disk with this blank server's name. No other change can end while that one is missing.
pub fn find_old_member(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> Option<Wait> {
    let Cluster::Up { identity } = record.cluster else { return None };
    let latest = view.fresh(&server.name)?;
    if !latest.awaits_first_grant() || record.change_of(&server.name).is_some() {
        return None;
    }
    let others = others(view, identity, server).ok()?;
    let member = others.lists(server).filter(|member| !member.learner)?;
    Some(Wait::OldMemberListed(server.name.clone(), member.id))
}

pub enum JoinBlocked {
    Because(Wait),
    NeedsSnapshot(NodeName),
}

/// Whether this server may get the lock for its join. Before each grant, [`next`] checks again, but ignores the
/// joiner's own membership.
pub fn may_lock(
    record: &Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    joiner: &DeclaredServer,
) -> Result<(), JoinBlocked> {
    if let Some(why) = wait_for_third(record, identity, view, joiner) {
        return Err(JoinBlocked::Because(why));
    }

    may_begin(record, view, &joiner.name, Disruption::Join)
        .map_err(|why| JoinBlocked::Because(why.into()))?;
    let agreed = agreed(view, identity, None).map_err(JoinBlocked::Because)?;
    if let Some(member) = agreed.lists(joiner) {
        return Err(JoinBlocked::Because(Wait::OldMemberListed(joiner.name.clone(), member.id)));
    }
    joiner_may(identity, view, joiner, &agreed, None).map_err(|why| {
        JoinBlocked::Because(match why {
            Wait::DiskInOtherCluster if record.lost.contains(&joiner.name) => {
                Wait::HasOldData(joiner.name.clone())
            }
            why => why,
        })
    })?;
    if has_snapshot(record, view, &agreed.voters) {
        Ok(())
    } else {
        Err(JoinBlocked::NeedsSnapshot(agreed.leader))
    }
}

/// Whether one of these servers has a snapshot that is young enough, and younger than the last change.
pub fn has_snapshot(record: &Record, view: &ClusterView<'_>, servers: &[DeclaredServer]) -> bool {
    let snapshots = servers.iter().filter_map(|voter| {
        let newest = view.fresh(&voter.name)?.report.newest_snapshot.as_ref()?;
        Some(newest.unix)
    });
    let good = |at: u64| at >= record.changed_at && view.now_unix.saturating_sub(at) <= SNAPSHOT_LIMIT_S;
    snapshots.max().is_some_and(good)
}

/// Checks the joiner: it reports, its disk fits, and all clocks are close.
fn joiner_may<'a>(
    identity: ClusterIdentity,
    view: &ClusterView<'a>,
    joiner: &DeclaredServer,
    agreed: &Agreed,
    fence: Option<Number>,
) -> Result<&'a LastReport, Wait> {
    let latest = view.fresh(&joiner.name).ok_or_else(|| Wait::StaleReport(joiner.name.clone()))?;
    own_data(latest, identity, fence)?;
    clocks(view, agreed.voters.iter().map(|voter| voter.name.clone()).chain([joiner.name.clone()]))?;
    Ok(latest)
}

/// The joiner's disk is blank, of this very join, or of this cluster; anything else needs an operator.
fn own_data(latest: &LastReport, identity: ClusterIdentity, fence: Option<Number>) -> Result<(), Wait> {
    let report = &latest.report;
    if report.data.state_db {
        return Err(Wait::DiskHasSqlite);
    }
    match &report.record {
        GateRecord::Fresh if report.data.is_empty() => Ok(()),
        GateRecord::Fresh => Err(Wait::DiskHasForeignData),
        GateRecord::Joining { fence: on_disk } if Some(*on_disk) == fence || fence.is_none() => Ok(()),
        // The provisioner's number is the newer one: the gate moves the old attempt's data aside.
        GateRecord::Joining { fence: on_disk } if fence.is_some_and(|mine| *on_disk < mine) => Ok(()),
        GateRecord::Joining { .. } => Err(Wait::DiskHasNewerFence),
        GateRecord::Member { identity: on_disk, .. } if *on_disk == identity => Ok(()),
        GateRecord::Member { .. } => Err(Wait::DiskInOtherCluster),
        GateRecord::Initialising { .. } => Err(Wait::DiskBeganCluster),
    }
}

/// The snapshot's name has the time of the last change. k3s appends the node and the present time.
pub fn snapshot(record: &Record) -> Action {
    Action::Snapshot { name: format!("muster-{}", record.changed_at) }
}

/// What the joiner that holds the lock needs next. The lock is released when it is a voter, or was evicted.
pub fn next(
    change: &Change,
    last: JoinPhase,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    joiner: &DeclaredServer,
) -> Step {
    let step = |phase, next| Step { work: Work::Join { phase }, next };
    if joined(identity, view, joiner) {
        let what = format!("{} is a voter; the lock is released", change.node);
        return step(last, Next::Done(what));
    }
    let seen = match agreed(view, identity, Some(joiner)) {
        Ok(seen) => seen,
        Err(why) => return step(last, Next::Wait(why)),
    };
    let phase = match seen.lists(joiner) {
        None => JoinPhase::Begun,
        Some(member) if member.name.is_none() => JoinPhase::Listed,
        Some(_) => JoinPhase::Started,
    };
    if phase == JoinPhase::Begun && gone(view, joiner, change.fence, last) {
        let what = format!("{} is no longer an etcd member; the lock is released", change.node);
        return step(last, Next::Done(what));
    }
    let next = match joiner_may(identity, view, joiner, &seen, Some(change.fence)) {
        Err(why) => Next::Wait(why),
        Ok(latest) if needs_grant(latest, joiner, Some(change.fence)) => {
            let voters = seen.voters.iter().filter(|voter| voter.name != joiner.name);
            let voters = voters.map(|voter| (voter.name.clone(), voter.address)).collect();
            Next::Grant(Start::Join { identity, voters })
        }
        Ok(_) if measure_phase_ms(view, &joiner.name) > STALLED_MS => {
            Next::Wait(Wait::JoinStalls(joiner.name.clone()))
        }
        Ok(_) => Next::Continue,
    };
    step(last.max(phase), next)
}

/// Whether the server asks for a grant, or is stuck: its etcd runs with the data of an evicted attempt and will never
/// be healthy. Only a grant with a newer fence makes its gate start over.
fn needs_grant(latest: &LastReport, server: &DeclaredServer, fence: Option<Number>) -> bool {
    let stuck = match &latest.report.record {
        GateRecord::Joining { fence: on_disk } => {
            fence.is_none_or(|fence| *on_disk < fence) && evicted(latest, server)
        }
        GateRecord::Fresh | GateRecord::Initialising { .. } | GateRecord::Member { .. } => false,
    };
    latest.wants_grant || stuck
}

/// All list the same voters, the joiner among them, and it serves: Node Ready and /readyz.
fn joined(identity: ClusterIdentity, view: &ClusterView<'_>, joiner: &DeclaredServer) -> bool {
    let Ok(seen) = agreed(view, identity, None) else { return false };
    let Some(latest) = view.fresh(&joiner.name) else { return false };
    let ready = latest.report.own.as_ref().is_some_and(|own| own.ready);
    let node_ready = latest.report.nodes.iter().any(|node| node.name == joiner.name && node.ready);
    // The second voter can restart for a repair only after a third has joined.
    let needs_third = seen.voters.len() == 2 && is_stuck(view, &joiner.name);
    ready && (node_ready || needs_third) && seen.voters.iter().any(|voter| voter.name == joiner.name)
}

/// Whether a joiner that no voter lists was evicted, and so loses the lock: a disk with data cannot join again under
/// the same fence. A joiner without data keeps the lock and tries again, because a grant may still be on its way.
///
/// The voters' lists may be stale. So the joiner must itself have read a list without it after it got its data, or
/// have been silent for [`SILENT_MS`].
fn gone(view: &ClusterView<'_>, joiner: &DeclaredServer, fence: Number, last: JoinPhase) -> bool {
    match (last == JoinPhase::Started, view.fresh(&joiner.name)) {
        (true, Some(latest)) => !latest.report.data.is_empty() && unlisted(latest, joiner),
        (true, None) => view.reports.get(&joiner.name).is_some_and(|latest| {
            !latest.report.data.is_empty() && view.now_ms.saturating_sub(latest.at_ms) > SILENT_MS
        }),
        (false, Some(latest)) => {
            latest.report.record == GateRecord::Joining { fence } && evicted(latest, joiner)
        }
        (false, None) => false,
    }
}

/// Whether etcd has removed this server: its WAL shows that it was added, but a member list that it read later lacks it.
fn evicted(latest: &LastReport, server: &DeclaredServer) -> bool {
    latest.report.data.wal && unlisted(latest, server)
}

fn unlisted(latest: &LastReport, server: &DeclaredServer) -> bool {
    latest.report.outside.iter().any(|seen| {
        seen.members.as_ref().is_ok_and(|list| !list.iter().any(|member| is_same(member, server)))
    })
}

/// A second voter joins only while a third server is there to follow it, unless a disaster has left the first alone.
fn wait_for_third(
    record: &Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    joiner: &DeclaredServer,
) -> Option<Wait> {
    let is_recovering =
        !record.lost.is_empty() || record.restore.as_ref().is_some_and(|it| !it.awaited.is_empty());
    let agreed = agreed(view, identity, None).ok().filter(|it| it.voters.len() == 1 && !is_recovering)?;
    let candidates = || view.declared.iter().filter(|it| *it != joiner && !agreed.voters.contains(it));
    let is_there = |server: &DeclaredServer| {
        let reinstall = record.change_of(&server.name).filter(|it| it.waits_for_install());
        let latest = view
            .reports
            .get(&server.name)
            .filter(|latest| !latest.is_former && reinstall.is_none_or(|it| latest.installation > it.fence));
        latest.is_some_and(|latest| !latest.held && view.now_ms.saturating_sub(latest.at_ms) <= SILENT_MS)
    };
    if candidates().any(is_there) {
        return None;
    }
    let missing = candidates().find(|server| !record.without.contains(&server.name));
    let missing = missing.map(|server| Wait::ThirdServerMissing(server.name.clone()));
    missing.or_else(|| {
        let worker = view.promoted?.clone();
        match record.change_of(&worker) {
            Some(change) => Some(Wait::Busy(worker, Disruption::of(&change.work))),
            // A script may be promoting two workers in turn. The status warns of the due reinstall.
            None if helper(view, None).is_some_and(|(_, nodes)| is_ready(nodes, &worker)) => None,
            None => Some(Wait::ThirdServerIsWorker(worker)),
        }
    })
}
