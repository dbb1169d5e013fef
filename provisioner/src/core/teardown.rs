//! Begins, cancels and finishes the teardown of the whole cluster.
//!
//! The nodes stay admitted and stay members, so after a cancel an erased node is like any other lost one.

use super::Core;
use super::operator::OperatorError;
use super::transaction::Transaction;
use crate::api::erase::{EraseState, ErasureRow};
use crate::api::teardown::{
    TeardownMachine, TeardownPhase, TeardownPlan, TeardownRequest, TeardownState, TeardownWork,
};
use crate::context::{Now, OperatorId};
use crate::machines::erasure::drop_cancelled_erasures;
use crate::machines::orders::withdraw_unclaimed;
use crate::status::live::SILENT_MS;
use crate::store::rows::{CURRENT, ERASURES, WINDOW, erasure_key};
use crate::store::teardown::{TeardownJob, TeardownRow};
use crate::store::{Read, StoreError, events};

impl Core {
    /// `None` unless the cluster is being destroyed.
    pub fn teardown_phase(&self) -> Result<Option<TeardownPhase>, StoreError> {
        Ok(TeardownRow::read(&self.cx.store.view()?)?.map(|row| row.phase))
    }

    /// Returns the plan as it was before the request.
    pub fn tear_down(
        &mut self,
        now: Now,
        by: OperatorId,
        request: &TeardownRequest,
    ) -> Result<TeardownPlan, OperatorError> {
        let plan = self.sources().plan_teardown(now)?;
        let saved = TeardownRow::read(&self.cx.store.view()?)?;
        match (request, saved) {
            (_, Some(row)) if row.phase == TeardownPhase::Finished => return Err(OperatorError::Destroyed),
            (TeardownRequest::Confirm { cluster, targets }, saved) => {
                self.not_frozen(now)?;
                if *cluster != self.cx.trust.cluster_name || *targets != plan.list_targets() {
                    return Err(OperatorError::TeardownChanged);
                }
                self.write(now, |step| step.confirm_teardown(by, &plan, saved.as_ref()))?;
            }
            (TeardownRequest::Finish { .. } | TeardownRequest::Cancel, None) => {
                return Err(OperatorError::NoTeardown);
            }
            (TeardownRequest::Finish { abandoned }, Some(row)) => {
                self.not_frozen(now)?;
                let is_given_up = |it: &TeardownMachine| {
                    matches!(it.state, TeardownState::Unreachable | TeardownState::Failed)
                        && abandoned.contains(&it.target.key)
                };
                if row.phase != TeardownPhase::Running || !plan.list_unfinished().all(is_given_up) {
                    return Err(OperatorError::TeardownChanged);
                }
                self.write(now, |step| {
                    for machine in plan.list_unfinished() {
                        step.note_teardown(
                            by,
                            &format!("{} was abandoned with its secrets", machine.target.node),
                        )?;
                    }
                    step.note_teardown(by, "the cluster is destroyed")?;
                    TeardownRow { phase: TeardownPhase::Finished, ..row }.save(step.tx)
                })?;
            }
            (TeardownRequest::Cancel, Some(row)) => {
                self.write(now, |step| step.cancel_teardown(by, &plan, &row))?
            }
        }
        Ok(plan)
    }
}

impl Transaction<'_> {
    fn confirm_teardown(
        &mut self,
        by: OperatorId,
        plan: &TeardownPlan,
        saved: Option<&TeardownRow>,
    ) -> Result<(), StoreError> {
        if saved.is_none() {
            self.save(Some(by.key), self.cluster.begin_teardown(&self.moment()?))?;
            self.tx.delete_all(WINDOW, "")?;
            for machine in &self.cx.config.machines {
                withdraw_unclaimed(self.cx, self.tx, &machine.name)?;
            }
            self.observed.teardown_deadlines.clear();
        }
        let mut jobs = Vec::new();
        for TeardownMachine { target, state, .. } in &plan.machines {
            if *state != TeardownState::Working {
                // The operator may have powered it on a moment ago.
                self.observed.teardown_deadlines.insert(target.key, self.now.mono_ms + SILENT_MS);
            }
            let starts_over = matches!(state, TeardownState::Unconfirmed | TeardownState::Failed);
            if let Some(job) = saved.and_then(|row| row.find_job(target.key)).filter(|_| !starts_over) {
                jobs.push(job.clone());
                continue;
            }
            let mut has_earlier_erase = false;
            if let TeardownWork::Erase(erase) = &target.work {
                let earlier = self.tx.get(ERASURES, &erasure_key(target.key))?.filter(|_| saved.is_none());
                has_earlier_erase =
                    earlier.is_some_and(|row| row.state == EraseState::Ordered && row.target == **erase);
                let row = ErasureRow {
                    target: *erase.clone(),
                    state: EraseState::Ordered,
                    reboot_fence: None,
                    reboot_from: None,
                };
                self.tx.put(ERASURES, &erasure_key(target.key), &row)?;
            }
            let fence = self.tx.next_number(self.cx.online.number)?;
            jobs.push(TeardownJob {
                target: target.clone(),
                fence,
                is_told: false,
                is_restored: false,
                failure: None,
                has_earlier_erase,
            });
        }
        TeardownRow { phase: TeardownPhase::Running, jobs }.save(self.tx)?;
        self.note_teardown(by, "the teardown of the cluster was confirmed")
    }

    fn cancel_teardown(
        &mut self,
        by: OperatorId,
        plan: &TeardownPlan,
        row: &TeardownRow,
    ) -> Result<(), StoreError> {
        TeardownRow::delete(self.tx)?;
        let mut stopping = Vec::new();
        for TeardownMachine { target, .. } in plan.list_unfinished() {
            if !row.find_job(target.key).is_some_and(|job| job.has_earlier_erase) {
                self.tx.delete(ERASURES, &erasure_key(target.key))?;
            }
            stopping.extend(row.find_job(target.key).filter(|job| job.is_told).map(|_| &target.node));
        }
        drop_cancelled_erasures(self.tx, self.cluster.record())?;
        // A newer manifest protects each node from an old copy of the store that still has the teardown.
        self.tx.delete_all(CURRENT, "")?;
        self.save(Some(by.key), self.cluster.cancel_teardown(&self.moment()?, &stopping))?;
        self.note_teardown(by, "the teardown of the cluster was cancelled")
    }

    fn note_teardown(&mut self, by: OperatorId, what: &str) -> Result<(), StoreError> {
        events::note(self.tx, self.now.unix_ms, events::CLUSTER, what, Some(by.key))
    }
}
