//! Decides in which order nodes try new settings, and when a trial is over. Pure.

use crate::cluster::reasons::Wait;
use crate::store::rows::SettingsTrialRow;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::{NodeName, Role, Word};
use muster_protocol::staged::{STEADY_MS, TrialVerdict, is_working};
use muster_protocol::status::Status;

/// How long after the last stage of its boot a node that does not work yet counts as starting. A trial could not tell whether
/// the settings keep it from working.
const STARTUP_MS: u64 = 120_000;
/// The same while it has not started k3s, for example during a download, or until it may join.
const PREPARATION_MS: u64 = 600_000;

/// An installed node.
pub(super) struct RolloutNode<'a> {
    pub(super) name: &'a NodeName,
    pub(super) role: Role,
    /// `None` if it has not reported recently.
    pub(super) status: Option<&'a Status>,
    /// New settings are waiting for it.
    pub(super) is_behind: bool,
    pub(super) is_broken: bool,
    /// What the controller says about a trial on this node.
    pub(super) permit: Result<(), Wait>,
    pub(super) trial: Option<SettingsTrialRow>,
}

impl RolloutNode<'_> {
    /// Working workers go first, because their trials prove most and risk least. Broken servers follow, because the other
    /// nodes depend on their repair.
    fn rank(&self) -> u8 {
        match (self.role, self.is_broken) {
            (Role::Worker, false) => 0,
            (Role::Server, true) => 1,
            (Role::Worker, true) => 2,
            (Role::Server, false) => 3,
        }
    }

    /// It can try no options then, for example until it may join.
    fn is_k3s_stopped(&self) -> bool {
        self.status.and_then(|status| status.evidence.k3s.as_ref()).is_some_and(|k3s| k3s.unit == "inactive")
    }

    fn is_starting(&self) -> bool {
        self.status.is_some_and(|status| {
            status.systems.as_ref().is_some_and(|systems| systems.on_trial)
                // The servers have not seen yet that it is ready, so it would be taken for one that needs a repair.
                || self.role == Role::Worker && self.is_broken && is_working(&status.evidence)
                || status.uptime_ms < find_startup_end_ms(status) && !is_working(&status.evidence)
        })
    }
}

/// The uptime from which a node that does not work is taken for one that needs a repair.
fn find_startup_end_ms(status: &Status) -> u64 {
    let stages = status.stages.iter().filter(|stage| stage.step != "ready");
    let Some(last_ms) = stages.map(|stage| stage.started_ms.saturating_add(stage.ms)).max() else {
        return STARTUP_MS;
    };
    let is_preparing = status.evidence.k3s.as_ref().is_none_or(|k3s| k3s.unit == "inactive")
        && status.stages.iter().all(|stage| stage.step != "joined");
    last_ms.saturating_add(if is_preparing { PREPARATION_MS } else { STARTUP_MS })
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RolloutWait {
    #[error("new settings wait until it is running")]
    NotRunning,
    #[error("new settings wait until they work on {0}")]
    Trial(NodeName),
    #[error("new settings wait until {0} has tried them")]
    Behind(NodeName),
    #[error("new settings are on hold: {0}")]
    NoPermit(Wait),
}

/// Whether this node is next, or may change the settings of its own trial.
pub(super) fn check_turn(node: &RolloutNode<'_>, all: &[RolloutNode<'_>]) -> Result<(), RolloutWait> {
    // The nodes that are ahead may be waiting for this server, so it lets only those go first that make progress.
    let is_repair = node.role == Role::Server && node.is_broken;
    let others = || all.iter().filter(|other| other.name != node.name && node.trial.is_none());
    let can_try = |other: &RolloutNode<'_>| other.status.is_some() && other.permit.is_ok();
    let is_ahead = |other: &&RolloutNode<'_>| {
        other.trial.as_ref().is_some_and(|trial| {
            !is_repair
                || can_try(other)
                    && (!other.is_k3s_stopped() || node.is_k3s_stopped())
                    && !trial.has_failed
                    && !(trial.was_working && other.is_broken)
        })
    };
    if let Some(other) = others().find(is_ahead) {
        return Err(RolloutWait::Trial(other.name.clone()));
    }
    if node.status.is_none() || node.is_starting() {
        return Err(RolloutWait::NotRunning);
    }
    node.permit.clone().map_err(RolloutWait::NoPermit)?;
    let is_stalled = all.iter().any(|other| other.trial.is_some());
    let is_next = |other: &&RolloutNode<'_>| match is_repair {
        true => can_try(other) && !is_stalled,
        false => {
            let may_work = other.rank() == 0 || other.permit == Err(Wait::Outage);
            can_try(other) || other.is_starting() || may_work && other.status.is_some()
        }
    };
    match others().filter(|other| other.is_behind && other.rank() < node.rank()).find(is_next) {
        Some(other) => Err(RolloutWait::Behind(other.name.clone())),
        None => Ok(()),
    }
}

/// What does not work beside k3s, such as Kata or a GPU. The agent judges sicknesses, and taints follow later.
pub(super) fn list_faults(status: &Status) -> Vec<Word> {
    let counts =
        |it: &Condition| it.is_blocking() && !it.is_sickness() && it.code != ConditionCode::TaintMissing;
    status.conditions().into_iter().filter(counts).map(|it| it.code).collect()
}

/// The uptime since which a state has lasted in this boot.
fn follow_state(trial: &mut SettingsTrialRow, status: &Status, lasts: bool) -> Option<u64> {
    let kept = trial.steady_since.filter(|(boot, _)| *boot == status.boot);
    trial.steady_since = lasts.then(|| kept.unwrap_or((status.boot, status.uptime_ms)));
    trial.steady_since.map(|(_, since_ms)| since_ms)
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
            // The agent judges only k3s.
            let has_new_fault = trial
                .earlier_faults
                .as_ref()
                .is_some_and(|earlier| list_faults(status).iter().any(|it| !earlier.contains(it)));
            let has_passed = *verdict == TrialVerdict::Passed;
            let since_ms = follow_state(trial, status, has_passed && has_new_fault && is_no_worse);
            trial.has_failed |= since_ms.is_some_and(|ms| status.uptime_ms.saturating_sub(ms) >= STARTUP_MS);
            has_passed && !has_new_fault
        }
        // An older agent runs no trial, so the provisioner watches it.
        None => {
            // It restarts no k3s, so the settings can repair it only with a reboot.
            follow_state(trial, status, is_no_worse).is_some_and(|since_ms| {
                status.uptime_ms.saturating_sub(since_ms) >= STEADY_MS
                    && (is_working(&status.evidence) || since_ms < STARTUP_MS)
            })
        }
    };
    has_passed && is_no_worse && !trial.has_failed
}
