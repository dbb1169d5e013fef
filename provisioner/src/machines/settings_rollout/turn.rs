//! Decides which node may try new settings, and when its trial is over. Pure.

use crate::store::rows::SettingsTrialRow;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::staged::{STEADY_MS, TrialVerdict, is_working};
use muster_protocol::status::Status;

/// How long after its boot a node that does not work yet counts as starting. A trial could not tell whether the settings
/// keep it from working.
const STARTUP_MS: u64 = 120_000;

/// What the cluster would lose with a node, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeHealth {
    Silent,
    /// A server without etcd, or a worker that does not work.
    Down,
    /// A server whose etcd runs, but has no vote or no leader.
    Member,
    Voter,
    Working,
}

impl NodeHealth {
    pub(super) fn of(status: Option<&Status>) -> Self {
        let Some(status) = status else { return Self::Silent };
        match &status.evidence.etcd {
            _ if is_working(&status.evidence) => Self::Working,
            Some(etcd) if etcd.voter && etcd.leader.is_some() => Self::Voter,
            Some(_) => Self::Member,
            None => Self::Down,
        }
    }
}

/// An installed node.
pub(super) struct RolloutNode<'a> {
    pub(super) name: &'a NodeName,
    pub(super) role: Role,
    /// `None` if it has not reported recently.
    pub(super) status: Option<&'a Status>,
    /// New settings are waiting for it.
    pub(super) is_behind: bool,
    /// It is joining, leaving, restarting or being upgraded.
    pub(super) is_changing: bool,
}

impl RolloutNode<'_> {
    fn health(&self) -> NodeHealth {
        NodeHealth::of(self.status)
    }

    fn is_starting(&self) -> bool {
        self.status.is_some_and(|status| {
            status.systems.as_ref().is_some_and(|systems| systems.on_trial)
                || status.uptime_ms < STARTUP_MS && !is_working(&status.evidence)
        })
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RolloutWait {
    #[error("it is running")]
    NotRunning,
    #[error("{0} has finished its current change")]
    Change(NodeName),
    #[error("{0} is ready")]
    ServerDown(NodeName),
    #[error("{0} has tried them")]
    Behind(NodeName),
}

/// Whether the cluster can afford to lose this node now.
pub(super) fn check_safety(node: &RolloutNode<'_>, all: &[RolloutNode<'_>]) -> Result<(), RolloutWait> {
    let health = node.health();
    if health == NodeHealth::Silent || node.is_starting() {
        return Err(RolloutWait::NotRunning);
    }
    // Nothing is lost with it, and the new settings may be its repair.
    if health == NodeHealth::Down {
        return Ok(());
    }
    let is_stuck = node.is_changing && health < NodeHealth::Working;
    let conflicts =
        |other: &RolloutNode<'_>| other.name == node.name || [node.role, other.role] == [Role::Server; 2];
    if let Some(changing) = all.iter().find(|other| other.is_changing && conflicts(other) && !is_stuck) {
        return Err(RolloutWait::Change(changing.name.clone()));
    }
    let mut servers = all.iter().filter(|other| other.role == Role::Server && other.name != node.name);
    match servers.find(|other| node.role == Role::Server && other.health() < health.max(NodeHealth::Voter)) {
        Some(down) => Err(RolloutWait::ServerDown(down.name.clone())),
        None => Ok(()),
    }
}

/// Whether this node is next. Working workers go first, because their trials prove most and risk least. Servers that
/// do not work follow, because the other nodes depend on their repair.
pub(super) fn check_turn(node: &RolloutNode<'_>, all: &[RolloutNode<'_>]) -> Result<(), RolloutWait> {
    check_safety(node, all)?;
    let rank = |node: &RolloutNode<'_>| match (node.role, node.health() == NodeHealth::Working) {
        (Role::Worker, true) => 0,
        (Role::Server, false) => 1,
        (Role::Worker, false) => 2,
        (Role::Server, true) => 3,
    };
    let mut earlier = all.iter().filter(|other| other.is_behind && rank(other) < rank(node));
    match earlier.find(|other| other.is_starting() || rank(other) == 0 || check_safety(other, all).is_ok()) {
        Some(other) => Err(RolloutWait::Behind(other.name.clone())),
        None => Ok(()),
    }
}

/// Updates a trial with a report of its node. Returns whether it has passed.
pub(super) fn follow_trial(trial: &mut SettingsTrialRow, status: &Status) -> bool {
    if status.manifest < Some(trial.manifest) {
        return false;
    }
    let is_no_worse = is_working(&status.evidence) || !trial.was_working;
    let has_passed = match status.evidence.settings.as_ref().and_then(|seen| seen.trial.as_ref()) {
        Some(verdict) => {
            trial.has_failed |= *verdict == TrialVerdict::Failed;
            *verdict == TrialVerdict::Passed
        }
        // An older agent runs no trial, so the provisioner watches it.
        None => {
            let kept = trial.steady_since.filter(|(boot, _)| *boot == status.boot);
            trial.steady_since = is_no_worse.then(|| kept.unwrap_or((status.boot, status.uptime_ms)));
            trial
                .steady_since
                .is_some_and(|(_, since_ms)| status.uptime_ms.saturating_sub(since_ms) >= STEADY_MS)
        }
    };
    has_passed && is_no_worse && !trial.has_failed
}
