//! Describes a teardown: its plan before the confirmation, and then each machine's progress.

use super::describe::Sources;
use super::live::SILENT_MS;
use crate::api::erase::EraseState;
use crate::api::status::ClusterStatus;
use crate::api::teardown::TeardownState::{Done, Failed, Unconfirmed, Unreachable, Working};
use crate::api::teardown::{IN_TEARDOWN, TEARDOWN_HINT};
use crate::api::teardown::{
    TeardownMachine, TeardownPhase, TeardownPlan, TeardownState, TeardownTarget, TeardownWork,
};
use crate::context::Now;
use crate::machines::teardown::{UNKNOWN_DISK, find_teardown_targets, list_former_disks};
use crate::recovery::later_installs::LaterKey;
use crate::store::rows::{ERASURES, erasure_key};
use crate::store::teardown::{TeardownJob, TeardownRow};
use crate::store::{Read, StoreError};
use muster_protocol::capability::Capability;
use muster_protocol::condition::{ConditionCode, Conditions};
use muster_protocol::removal::EraseProgress;

/// How long a machine that has its order may be silent, because it stops its pods and restarts.
pub const RESTART_TIMEOUT_MS: u64 = 600_000;

const OLD_AGENT: &str = "its agent is too old to erase a disk";

impl Sources<'_> {
    pub fn plan_teardown(&self, now: Now) -> Result<TeardownPlan, StoreError> {
        let view = self.cx.store.view()?;
        let teardown = TeardownRow::read(&view)?;
        let mut targets = find_teardown_targets(&self.cx.config, &view)?;
        targets.extend(self.observed.later_installs.keys.iter().map(|(node, LaterKey { key, .. })| {
            let reason = format!(
                "its key is not admitted (hint: before the teardown, muster node approve {node} {key})"
            );
            let work = TeardownWork::Impossible { disk: UNKNOWN_DISK.into(), reason };
            TeardownTarget { node: node.clone(), key: *key, work }
        }));
        let mut machines = Vec::new();
        for (phase, job) in teardown.iter().flat_map(|row| row.jobs.iter().map(|job| (row.phase, job))) {
            let (state, detail) = self.find_teardown_progress(&view, now, phase, job)?;
            // The next confirmation is about what such a machine has now.
            let current =
                targets.iter().find(|it| it.key == job.target.key && matches!(state, Failed | Unconfirmed));
            machines.push(TeardownMachine { target: current.unwrap_or(&job.target).clone(), state, detail });
        }
        for target in targets {
            if !machines.iter().any(|machine| machine.target.key == target.key) {
                let detail = self.foresee_obstacle(now, &target).unwrap_or_default();
                machines.push(TeardownMachine { target, state: Unconfirmed, detail });
            }
        }
        let data_disks =
            self.cx.config.machines.iter().flat_map(|machine| {
                machine.data_disks.iter().map(|disk| format!("{}: {disk}", machine.name))
            });
        let phase = teardown.map(|row| row.phase);
        let plan =
            TeardownPlan { phase, machines, former_disks: Vec::new(), data_disks: data_disks.collect() };
        Ok(TeardownPlan { former_disks: list_former_disks(&view, &plan.list_targets())?, ..plan })
    }

    /// Replaces all other conditions, because their hints name repairs that a teardown refuses.
    pub fn show_teardown(&self, now: Now, status: &mut ClusterStatus) -> Result<(), StoreError> {
        let plan = self.plan_teardown(now)?;
        status.cluster.conditions.retain(|it| it.code == ConditionCode::Frozen);
        status.cluster.conditions.add(ConditionCode::Teardown.because(IN_TEARDOWN).with_hint(TEARDOWN_HINT));
        for part in &mut status.machines {
            let own =
                plan.machines.iter().find(|it| it.target.node.as_str() == part.name && !it.detail.is_empty());
            part.conditions =
                Conditions::from_iter(own.map(|it| ConditionCode::Teardown.because(&it.detail)));
            part.reasons = part.conditions.to_lines();
            part.activity = None;
        }
        Ok(())
    }

    fn foresee_obstacle(&self, now: Now, target: &TeardownTarget) -> Option<String> {
        let live = self.observed.live(&target.node);
        match (
            &target.work,
            live.filter(|live| live.key == target.key && live.silent_for(now.mono_ms).is_none()),
        ) {
            (TeardownWork::Impossible { reason, .. }, _) => Some(reason.clone()),
            (_, None) => Some("it does not report".into()),
            (TeardownWork::Erase(_), Some(live)) => (!live.status.as_ref()?.supports(Capability::Erase))
                .then(|| format!("{OLD_AGENT} (hint: first muster image build, then muster apply --system)")),
            (TeardownWork::Restore, Some(_)) => None,
        }
    }

    fn find_teardown_progress(
        &self,
        view: &impl Read,
        now: Now,
        phase: TeardownPhase,
        job: &TeardownJob,
    ) -> Result<(TeardownState, String), StoreError> {
        let key = job.target.key;
        let (state, detail) = describe_job(job, view.get(ERASURES, &erasure_key(key))?.map(|row| row.state));
        if state != Working {
            return Ok((state, detail));
        }
        if phase == TeardownPhase::Suspended {
            return Ok((Unconfirmed, String::new()));
        }
        let frozen = self.alarms.frozen(view, now)?.map(|why| why.to_string());
        let clones = self.observed.clones.find(now, key).map(|clones| clones.to_condition().to_string());
        if let Some(obstacle) = job.failure.clone().or(frozen).or(clones) {
            return Ok((Failed, obstacle));
        }
        let after_start_ms = if job.is_told { RESTART_TIMEOUT_MS } else { SILENT_MS };
        let is_overdue =
            now.mono_ms > self.observed.teardown_deadlines.get(&key).copied().unwrap_or(after_start_ms);
        Ok(match (is_overdue, job.is_told) {
            (false, true) => (Working, detail),
            (false, false) => (Working, "waiting for its report".into()),
            (true, true) => (
                Unreachable,
                format!("it stopped reporting while {detail} (hint: it may need a network boot)"),
            ),
            (true, false) => (Unreachable, "it does not report".into()),
        })
    }
}

/// How far the machine has come by its own reports.
fn describe_job(job: &TeardownJob, erase: Option<EraseState>) -> (TeardownState, String) {
    match (&job.target.work, erase) {
        (TeardownWork::Impossible { reason, .. }, _) => (Failed, reason.clone()),
        (TeardownWork::Restore, _) if job.is_restored => (Done, "restored".into()),
        (TeardownWork::Restore, _) => (Working, "uninstalling k3s and the agent".into()),
        (TeardownWork::Erase(_), None) => (Unconfirmed, String::new()),
        (TeardownWork::Erase(_), Some(EraseState::Ordered)) => (Working, "restarting".into()),
        (TeardownWork::Erase(_), Some(EraseState::AgentTooOld)) => {
            (Failed, format!("{OLD_AGENT} (hint: muster image build, then boot it from the network)"))
        }
        (TeardownWork::Erase(_), Some(EraseState::Reported(progress))) => match progress {
            EraseProgress::Erasing { percent } => (Working, format!("erasing, {percent}%")),
            EraseProgress::DiskErased => (Working, "deleting its key, after the erase".into()),
            EraseProgress::Done => (Done, "erased".into()),
            EraseProgress::Failed { reason } => (Failed, reason),
        },
    }
}
