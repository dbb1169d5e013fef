//! How the answers to commands and orders move a change on.

use crate::cluster::phases::{LeavePhase, RemovePhase, ReplacePhase, UpgradePhase, Work};
use crate::cluster::record::{Change, Record};
use muster_protocol::agent_error::AgentError;
use muster_protocol::grant::Action;
use muster_protocol::ids::NodeName;

/// Notes the result of a command. `by` is the node that ran it.
pub fn answered(record: &mut Record, by: &NodeName, action: &Action, outcome: &Result<String, AgentError>) {
    let node = match action {
        Action::Drain { node, .. } | Action::Uncordon { node } | Action::DeleteNode { node } => Some(node),
        Action::StopK3s | Action::SwitchVersions { .. } | Action::Reboot { .. } | Action::Leave => Some(by),
        Action::WriteSystem { .. } | Action::SwitchSystem { .. } => Some(by),
        Action::ShutDown | Action::EndVolumeUsers { .. } => return,
        // These are about the server that holds the lock.
        Action::MoveLeader { .. } | Action::RemoveMember { .. } | Action::Snapshot { .. } => None,
        Action::Apply { .. }
        | Action::Label { .. }
        | Action::StartK3s
        | Action::Defragment
        | Action::Unknown => return,
    };
    let is_meant =
        |change: &&mut Change| node.is_none_or(|node| change.node == *node) && is_for(action, &change.work);
    let servers = record.change.iter_mut().map(|change| (change, false));
    let workers = record.workers.iter_mut().filter(|_| node.is_some()).map(|change| (change, true));
    let Some((change, is_worker)) = servers.chain(workers).find(|(change, _)| is_meant(change)) else {
        return;
    };
    change.failed = outcome.as_ref().err().cloned();
    // No evidence shows the end of these phases.
    let ends = matches!(
        action,
        Action::Drain { .. } | Action::SwitchVersions { .. } | Action::Uncordon { .. } | Action::Leave
    ) || is_worker && matches!(action, Action::DeleteNode { .. });
    if outcome.is_ok()
        && ends
        && let Some(next) = change.work.next(is_worker)
    {
        change.work = next;
    }
}

/// Whether the present phase gives this command.
fn is_for(action: &Action, work: &Work) -> bool {
    use LeavePhase as Leave;
    use UpgradePhase as Upgrade;
    let is = |leave: Option<Leave>, upgrade: Option<Upgrade>| match work {
        Work::Upgrade { phase, .. } | Work::System { phase, .. } => Some(*phase) == upgrade,
        Work::Replace { .. } | Work::Remove { .. } => leave.is_some() && work.leaves() == leave,
        Work::Init { .. } | Work::Join { .. } => false,
    };
    match action {
        Action::Snapshot { .. } => is(Some(Leave::Snapshot), Some(Upgrade::Snapshot)),
        Action::Drain { .. } => is(Some(Leave::Drain), Some(Upgrade::Drain)),
        Action::MoveLeader { .. } => is(Some(Leave::Leader), Some(Upgrade::Leader)),
        Action::StopK3s => is(Some(Leave::Stop), None),
        Action::RemoveMember { .. } => is(Some(Leave::Member), None),
        Action::DeleteNode { .. } => is(Some(Leave::Node), None),
        Action::SwitchVersions { .. } => matches!(work, Work::Upgrade { phase: Upgrade::Switch, .. }),
        Action::WriteSystem { .. } => matches!(work, Work::System { phase: Upgrade::Fetch, .. }),
        Action::SwitchSystem { .. } => matches!(work, Work::System { phase: Upgrade::Switch, .. }),
        Action::Uncordon { .. } => is(None, Some(Upgrade::Uncordon)),
        Action::Reboot { reinstall } => {
            *reinstall && matches!(work, Work::Replace { phase: ReplacePhase::Restart, .. })
        }
        Action::ShutDown | Action::EndVolumeUsers { .. } => false,
        Action::Leave => matches!(work, Work::Remove { phase: RemovePhase::Uninstall, .. }),
        Action::Apply { .. }
        | Action::Label { .. }
        | Action::StartK3s
        | Action::Defragment
        | Action::Unknown => false,
    }
}

/// The machine got its install order, or lacks the disk for one. Either way, it needs no further restart.
pub fn note_installer(record: &mut Record, node: &NodeName) {
    for change in record.changes_mut().filter(|change| change.node == *node) {
        if let Work::Replace { phase: phase @ ReplacePhase::Restart, .. } = &mut change.work {
            *phase = ReplacePhase::Install;
        }
    }
}

/// Whether a command names this node as part of its change.
pub fn is_about(action: &Action, to: &NodeName, name: &NodeName) -> bool {
    match action {
        Action::Drain { node, .. } | Action::DeleteNode { node } => node == name,
        Action::StopK3s
        | Action::Reboot { .. }
        | Action::SwitchVersions { .. }
        | Action::WriteSystem { .. }
        | Action::SwitchSystem { .. }
        | Action::Leave
        | Action::MoveLeader { .. } => to == name,
        Action::RemoveMember { .. }
        | Action::Snapshot { .. }
        | Action::Apply { .. }
        | Action::Label { .. }
        | Action::Uncordon { .. }
        | Action::StartK3s
        | Action::ShutDown
        | Action::EndVolumeUsers { .. }
        | Action::Defragment
        | Action::Unknown => false,
    }
}
