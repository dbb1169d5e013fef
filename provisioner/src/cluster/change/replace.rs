//! Replace and remove: a node leaves the cluster in order. To be replaced, it is then reinstalled and joins.
//!
//! Servers go through all of [`LeavePhase`], workers through those that are not about etcd. A phase is over when the evidence
//! says so, so each can be repeated after a crash. A machine that was adopted ends its removal with [`RemovePhase::Uninstall`].

use super::join::{self, JoinBlocked};
use super::{Next, Step, advance};
use crate::cluster::disruption::{is_stuck, may_stop};
use crate::cluster::evidence::{ClusterView, DeclaredServer, LastReport, Others, is_same, others};
use crate::cluster::permit::Disruption;
use crate::cluster::phases::{LeavePhase, RemovePhase, ReplacePhase, Work};
use crate::cluster::reachable::{Helper, Life, helper, is_ready, life, worker_life};
use crate::cluster::reasons::Wait;
use crate::cluster::record::{Change, Record};
use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::grant::Action;
use muster_protocol::ids::NodeName;

/// k3s forgot a removal when another server restarted within seconds of it (k3s-io/k3s#12908).
const SETTLE_S: u64 = 10;
/// How long after a server's last report its removal waits for etcd's leader to disconnect. An idle etcd takes minutes.
const DISCONNECT_TIMEOUT_MS: u64 = 60_000;

/// Its k3s was stopped, and then the others lost their quorum. With its vote they may have one again, so it starts, and the
/// change starts over.
fn give_back(change: &Change, view: &ClusterView<'_>, server: &DeclaredServer) -> Option<Step> {
    let is_held = view.fresh(&server.name).is_some_and(|latest| latest.held);
    let others = view.declared.iter().filter(|other| other.name != server.name);
    let mut others = others.filter_map(|other| view.fresh(&other.name)).peekable();
    let is_lost = others.peek().is_some()
        && others.all(|latest| latest.report.own.as_ref().is_none_or(|own| !own.healthy));
    let may_vote = change.work.leaves().is_some_and(|phase| phase <= LeavePhase::Member);
    let work = change.work.clone().back_to(LeavePhase::Check);
    let next = Next::Command(server.name.clone(), Action::StartK3s);
    (may_vote && is_held && is_lost).then_some(Step { work, next })
}

/// What a server needs next.
pub fn next(
    change: &Change,
    record: &Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    server: &DeclaredServer,
) -> Step {
    // One with the data from before a recovery has no vote.
    if !record.lost.contains(&server.name)
        && let Some(step) = give_back(change, view, server)
    {
        return step;
    }
    let others = match others(view, identity, server) {
        Ok(others) => others,
        Err(why) => return advance(change, Err(Next::Wait(why)), false),
    };
    // It was cut off while it joined, and went on when it was back. So it has to leave once more.
    if others.lists(server).is_some() && change.work.leaves().is_none_or(|phase| phase > LeavePhase::Member) {
        return Step { work: change.work.clone().back_to(LeavePhase::Stop), next: Next::Continue };
    }
    let (helper, life) = (helper(view, Some(&change.node)), life(view, server, &others));
    let quorum = || check_quorum(change, record, view);
    let to_do = match (change.work.leaves(), &change.work) {
        (Some(LeavePhase::Check), _) => quorum(),
        (Some(LeavePhase::Snapshot), _) => snapshot(record, view, &others),
        // The operator must not be told to power off a server that the quorum needs.
        (Some(LeavePhase::Drain), _) if life == Life::Unclear => {
            quorum().and_then(|()| drain(change, life, helper))
        }
        (Some(LeavePhase::Drain), _) => drain(change, life, helper),
        (Some(LeavePhase::Leader), _) => leader(view, server, &others),
        (Some(LeavePhase::Stop), _) => quorum().and_then(|()| stop(&change.node, life)),
        (Some(LeavePhase::Member), _) => quorum().and_then(|()| member(view, server, &others)),
        (Some(LeavePhase::Node), _) => stay_stopped(&change.node, life).and_then(|()| {
            delete_node(change, helper)?;
            let settled = view.now_unix >= record.changed_at.saturating_add(SETTLE_S);
            if settled { Ok(()) } else { Err(Next::Wait(Wait::RemovalSettles)) }
        }),
        (None, Work::Replace { phase: ReplacePhase::Install, .. }) => {
            install_server(change, record, identity, view, (server, life))
        }
        (None, _) => afterwards(change, life),
    };
    advance(change, to_do, false)
}

/// A second server that was still joining at the request may have got its vote since. Waiting does not help then, because
/// this change keeps the third server from joining.
fn check_quorum(change: &Change, record: &Record, view: &ClusterView<'_>) -> Result<(), Next> {
    may_stop(record, view, &change.node, Disruption::of(&change.work)).map_err(|why| match why {
        Wait::LastTwoVoters(node) => Next::Wait(Wait::SecondVoter(node)),
        why => Next::Wait(why),
    })
}

/// What a worker needs next. `latest` is its last report.
pub fn next_worker(change: &Change, view: &ClusterView<'_>, latest: Option<&LastReport>) -> Step {
    let (life, helper) = (worker_life(view, &change.node, latest), helper(view, None));
    let to_do = match (change.work.leaves(), &change.work) {
        // Nothing of this is about a worker.
        (Some(LeavePhase::Check | LeavePhase::Snapshot | LeavePhase::Leader | LeavePhase::Member), _) => {
            Ok(())
        }
        (Some(LeavePhase::Drain), _) => drain(change, life, helper),
        (Some(LeavePhase::Stop), _) => stop(&change.node, life),
        // It may have registered after the servers last listed the Nodes, so only the command's result ends this.
        (Some(LeavePhase::Node), _) => stay_stopped(&change.node, life).and_then(|()| {
            let (by, _) = helper.ok_or(Next::Wait(Wait::NoApi))?;
            Err(Next::Command(by.clone(), Action::DeleteNode { node: change.node.clone() }))
        }),
        // The removal ends only when the status no longer shows the Node.
        (None, Work::Remove { adopted: false, .. }) => {
            stay_stopped(&change.node, life).and_then(|()| delete_node(change, helper))
        }
        (None, Work::Replace { phase: ReplacePhase::Install, .. }) => install_worker(change, life, helper),
        (None, _) => afterwards(change, life),
    };
    advance(change, to_do, true)
}

/// The phases after the node has left the cluster.
fn afterwards(change: &Change, life: Life) -> Result<(), Next> {
    match &change.work {
        Work::Replace { .. } => restart(change, life),
        Work::Remove { phase: RemovePhase::Uninstall, .. } => uninstall(&change.node, life),
        Work::Remove { .. } => Ok(()),
        // These do not leave.
        Work::Init { .. } | Work::Join { .. } | Work::Upgrade { .. } | Work::System { .. } => Ok(()),
    }
}

/// Has a snapshot taken on a server that stays.
fn snapshot(record: &Record, view: &ClusterView<'_>, others: &Others) -> Result<(), Next> {
    if join::has_snapshot(record, view, &others.well) {
        return Ok(());
    }
    let Some(server) = others.well.first() else { return Err(Next::Wait(Wait::NoApi)) };
    Err(Next::Command(server.name.clone(), join::snapshot(record)))
}

/// Ends with the command's result (see [`answered`](super::answers::answered)), or at once where no kubelet could stop the pods.
pub(super) fn drain(change: &Change, life: Life, helper: Helper<'_>) -> Result<(), Next> {
    let Some((by, nodes)) = helper else { return Err(Next::Wait(Wait::NoApi)) };
    match life {
        Life::Runs { .. } if is_ready(nodes, &change.node) => {
            // A kubelet with a read-only disk stays Ready, but ends no pod.
            let skips_stuck_pods = change.work.leaves().is_some();
            let drain = Action::Drain { node: change.node.clone(), force: change.force, skips_stuck_pods };
            Err(Next::Command(by.clone(), drain))
        }
        Life::Runs { .. } | Life::Off => Ok(()),
        Life::Unclear => Err(Next::Wait(Wait::MayStillRun(change.node.clone()))),
    }
}

/// etcd would choose a new leader itself, but only after some seconds without one.
pub(super) fn leader(view: &ClusterView<'_>, server: &DeclaredServer, others: &Others) -> Result<(), Next> {
    let listed = others.lists(server).map(|member| member.id);
    if others.leader.is_none() {
        return Err(Next::Wait(Wait::NoAgreedLeader));
    }
    if others.leader != listed {
        return Ok(());
    }
    let to = others.members.iter().find(|member| others.well.iter().any(|well| is_same(member, well)));
    match (to, view.fresh(&server.name)) {
        (Some(to), Some(_)) => Err(Next::Command(server.name.clone(), Action::MoveLeader { to: to.id })),
        // The others have a quorum without it, or the change would not have come this far.
        (Some(_), None) if is_stuck(view, &server.name) => {
            Err(Next::Wait(Wait::SilentLeader(server.name.clone())))
        }
        (_, _) => Err(Next::Wait(Wait::Election)),
    }
}

fn stop(node: &NodeName, life: Life) -> Result<(), Next> {
    match life {
        Life::Runs { held: true, .. } | Life::Off => Ok(()),
        Life::Runs { held: false, .. } => Err(Next::Command(node.clone(), Action::StopK3s)),
        Life::Unclear => Err(Next::Wait(Wait::MayStillRun(node.clone()))),
    }
}

/// A machine that was off may be back, and would make its Node again.
fn stay_stopped(node: &NodeName, life: Life) -> Result<(), Next> {
    match life {
        Life::Runs { held: false, .. } => Err(Next::Command(node.clone(), Action::StopK3s)),
        Life::Runs { held: true, .. } | Life::Unclear | Life::Off => Ok(()),
    }
}

/// Over when every list agrees that it is gone.
fn member(view: &ClusterView<'_>, server: &DeclaredServer, others: &Others) -> Result<(), Next> {
    let Some(member) = others.lists(server) else { return Ok(()) };
    if may_block_leader(view, &server.name, member.id, others) {
        return Err(Next::Wait(Wait::LeaderStillConnected));
    }
    let Some(by) = others.well.first() else { return Err(Next::Wait(Wait::NoApi)) };
    let remove = Action::RemoveMember { id: member.id, name: member.name.clone(), peer: member.peer };
    Err(Next::Command(by.name.clone(), remove))
}

/// etcd's leader writes to a dead peer until the socket's buffer is full, and the last write blocks for 10 s. A removal
/// waits for that write with the lock that all of raft's messages need (`RemovePeer` in rafthttp), so the API stops.
fn may_block_leader(view: &ClusterView<'_>, node: &NodeName, id: u64, others: &Others) -> bool {
    let last_report_ms = view.reports.get(node).map_or(0, |latest| latest.at_ms);
    let mut members = others.well.iter().filter_map(|other| view.fresh(&other.name)?.report.own.as_ref());
    view.fresh(node).is_none()
        && view.now_ms.saturating_sub(last_report_ms) < DISCONNECT_TIMEOUT_MS
        && members.any(|own| own.leader == Some(own.member_id) && own.connected.contains(&id))
}

fn delete_node(change: &Change, helper: Helper<'_>) -> Result<(), Next> {
    let Some((by, nodes)) = helper else { return Err(Next::Wait(Wait::NoApi)) };
    match nodes.iter().any(|seen| seen.name == change.node) {
        true => Err(Next::Command(by.clone(), Action::DeleteNode { node: change.node.clone() })),
        false => Ok(()),
    }
}

/// Ends with the command's result (see [`answered`](super::answers::answered)), or when nobody can carry it out.
fn uninstall(node: &NodeName, life: Life) -> Result<(), Next> {
    match life {
        Life::Runs { .. } => Err(Next::Command(node.clone(), Action::Leave)),
        Life::Unclear => Err(Next::Wait(Wait::Silent(node.clone()))),
        Life::Off => Err(Next::Done(format!(
            "{node} was removed from the cluster; run `muster-agent leave` on it when it is back"
        ))),
    }
}

/// Over when its boot image has asked for an install order (see [`note_installer`](super::answers::note_installer)). An old system that comes back is sent there again.
fn restart(change: &Change, life: Life) -> Result<(), Next> {
    match life {
        life if life.is_new(change.fence) => Ok(()),
        Life::Runs { held: false, .. } => stay_stopped(&change.node, life),
        Life::Runs { held: true, .. } => {
            Err(Next::Command(change.node.clone(), Action::Reboot { reinstall: true }))
        }
        Life::Unclear => Err(Next::Wait(Wait::Restarts)),
        Life::Off => Err(Next::Wait(Wait::NetworkBoot)),
    }
}

fn not_installed(change: &Change, life: Life) -> Next {
    match life {
        Life::Runs { held: false, .. } => Next::Command(change.node.clone(), Action::StopK3s),
        Life::Runs { held: true, .. } => Next::Wait(Wait::InstallFailed(change.node.clone())),
        Life::Unclear | Life::Off => Next::Wait(Wait::Installing),
    }
}

/// A command that was meant for its old system may have reached the new one.
fn may_start(node: &NodeName, life: Life) -> Result<(), Next> {
    match life {
        Life::Runs { held: true, .. } => Err(Next::Command(node.clone(), Action::StartK3s)),
        Life::Runs { held: false, .. } | Life::Unclear | Life::Off => Ok(()),
    }
}

fn install_worker(change: &Change, life: Life, helper: Helper<'_>) -> Result<(), Next> {
    if !life.is_new(change.fence) {
        return Err(not_installed(change, life));
    }
    may_start(&change.node, life)?;
    let Some((_, nodes)) = helper else { return Err(Next::Wait(Wait::NoApi)) };
    if is_ready(nodes, &change.node) { Ok(()) } else { Err(Next::Wait(Wait::WorkerJoins)) }
}

/// The lock goes over to the join of the new disk.
fn install_server(
    change: &Change,
    record: &Record,
    identity: ClusterIdentity,
    view: &ClusterView<'_>,
    (server, life): (&DeclaredServer, Life),
) -> Result<(), Next> {
    if !life.is_new(change.fence) {
        return Err(not_installed(change, life));
    }
    may_start(&change.node, life)?;
    if !view.fresh(&server.name).is_some_and(|latest| latest.wants_grant) {
        return Err(Next::Wait(Wait::PreparesK3s));
    }
    // Its old system may have come back for a moment, and made it again.
    delete_node(change, helper(view, Some(&change.node)))?;
    Err(match join::may_lock(record, identity, view, server) {
        Ok(()) => Next::Join,
        Err(JoinBlocked::NeedsSnapshot(leader)) => Next::Command(leader, join::snapshot(record)),
        Err(JoinBlocked::Because(why)) => Next::Wait(why),
    })
}
