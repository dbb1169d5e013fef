//! Answers machines during a teardown. They get its orders and the roster, but no admission, install, manifest or grant.

use super::Core;
use crate::api::erase::EraseState;
use crate::api::teardown::{IN_TEARDOWN, TeardownPhase, TeardownWork};
use crate::cluster::permit::Disruption;
use crate::context::{Now, Requester};
use crate::machines::erasure::save_erase_state;
use crate::machines::keys::is_server;
use crate::machines::known::{name_of, note_hardware, note_seen};
use crate::machines::manifest::VALID_S;
use crate::machines::orders;
use crate::status::teardown::RESTART_TIMEOUT_MS;
use crate::store::rows::{ERASURES, erasure_key};
use crate::store::teardown::{TeardownJob, TeardownRow};
use crate::store::{Read, StoreError};
use muster_protocol::capability::Capability;
use muster_protocol::grant::{Action, Command, CommandResult};
use muster_protocol::hello::{Answer, Hello, HighestSeen, Wait, wait};
use muster_protocol::sync::{SyncReply, SyncRequest};

const REPORT_INTERVAL_MS: u32 = 2_000;

impl Core {
    pub(super) fn hello_in_teardown(
        &mut self,
        now: Now,
        from: &Requester,
        hello: &Hello,
    ) -> Result<Answer, StoreError> {
        let key = from.fingerprint();
        let marker = hello.marker.filter(|marker| marker.cluster == self.cx.trust.cluster);
        let admitted = name_of(&self.cx.store.view()?, &from.key)?;
        self.cx.store.write(|tx| -> Result<(), StoreError> {
            if let Some(name) = admitted.as_ref().filter(|_| !hello.adopted) {
                note_seen(tx, now, from, name, |row| {
                    if !row.adopted {
                        note_hardware(row, hello);
                    }
                })?;
                // An install that has not written its marker cannot begin any more.
                let order = orders::newest_order(tx, name)?.filter(|row| row.state.is_open());
                if order.is_some_and(|row| marker.is_none_or(|marker| marker.order != row.order.number)) {
                    let by = tx.next_number(self.cx.online.number)?;
                    orders::supersede(tx, name, by)?;
                }
            }
            match tx.get(ERASURES, &erasure_key(key))? {
                Some(row) if row.state == EraseState::AgentTooOld && hello.supports(Capability::Erase) => {
                    save_erase_state(tx, now, row, EraseState::Ordered)
                }
                Some(_) | None => Ok(()),
            }
        })?;
        let job = self.advance_teardown(now, from, &hello.seen, &[])?;
        if job.is_some_and(|job| matches!(job.target.work, TeardownWork::Erase(_)))
            && let Some(order) = self.erase_order(now, from, hello)?
        {
            return Ok(Answer::Erase(order));
        }
        if marker.is_some_and(|marker| marker.installed) {
            return Ok(Answer::Boot);
        }
        // With any other code, an erased machine would write a new key into its firmware.
        let code = if admitted.is_some() { wait::FROZEN } else { wait::NOT_DECLARED };
        let reason = format!("{IN_TEARDOWN} (hint: restart this machine when the next cluster is created)");
        Ok(Answer::Wait(Wait { code, reason }))
    }

    pub(super) fn sync_in_teardown(
        &mut self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<SyncReply, StoreError> {
        let mut reply = SyncReply { next_ms: REPORT_INTERVAL_MS, ..SyncReply::default() };
        if let Some(TeardownJob { target, fence, .. }) =
            self.advance_teardown(now, from, &request.seen, &request.results)?
        {
            reply.commands.extend(match target.work {
                TeardownWork::Erase(_) => self.reboot_for_erase(now, from, request)?,
                TeardownWork::Restore => {
                    let expires_at = now.unix() + VALID_S;
                    Some(self.cx.sign(&Command {
                        fence,
                        node: request.status.node.clone().unwrap_or(target.node),
                        key: target.key,
                        action: Action::Leave,
                        expires_at,
                        // An interrupted departure is meant to continue after a reboot.
                        boot: Some(request.status.boot),
                    }))
                }
                TeardownWork::Impossible { .. } => None,
            });
        }
        let Self { cx, observed, alarms, roster, .. } = self;
        cx.store.write(|tx| {
            if let Some(name) = name_of(tx, &from.key)? {
                observed.note_status(&cx.config, tx, now, from, &name, &request.status)?;
                observed.rosters.insert(from.fingerprint(), request.seen.roster);
                // An adopted machine that is leaving would write its files again for a new roster.
                let is_leaving =
                    request.status.adopted && !(reply.commands.is_empty() && request.results.is_empty());
                if !is_leaving && alarms.frozen(tx, now)?.is_none() {
                    reply.roster = roster.newer_than(cx, tx, request.seen.roster)?;
                }
            }
            Ok(reply)
        })
    }

    /// Saves what a machine's message means for its job. Returns the job if the machine is to get its order now.
    fn advance_teardown(
        &mut self,
        now: Now,
        from: &Requester,
        seen: &HighestSeen,
        results: &[CommandResult],
    ) -> Result<Option<TeardownJob>, StoreError> {
        let key = from.fingerprint();
        let is_cloned = self.is_cloned(now, key);
        self.write(now, |step| {
            if let Some(name) = name_of(step.tx, &from.key)? {
                let server = is_server(&step.cx.config, step.tx, &name)?;
                step.alarms.compare_numbers(step.cx, step.tx, now, &name, server, (seen, None))?;
            }
            let Some(mut row) = TeardownRow::read(step.tx)? else { return Ok(None) };
            let Some(job) = row.jobs.iter_mut().find(|job| job.target.key == key) else { return Ok(None) };
            step.observed.teardown_deadlines.insert(key, now.mono_ms + RESTART_TIMEOUT_MS);
            let before = job.clone();
            note_outcome(job, seen, results);
            let is_due = row.phase == TeardownPhase::Running
                && !(job.is_restored || job.failure.is_some() || is_cloned || step.frozen()?.is_some())
                && step.cluster.may_stop(&step.moment()?, &job.target.node, Disruption::Teardown).is_ok();
            job.is_told |= is_due;
            let job = job.clone();
            if job != before {
                row.save(step.tx)?;
            }
            Ok(is_due.then_some(job))
        })
    }
}

fn note_outcome(job: &mut TeardownJob, seen: &HighestSeen, results: &[CommandResult]) {
    // No manifest is issued during a teardown, so this one was cancelled in a newer copy of the store.
    if seen.manifest > job.fence {
        job.failure =
            Some("it was in use after the confirmation, so the provisioner's store is an old copy".into());
    } else if let Some(result) = results.iter().find(|result| result.fence == job.fence) {
        job.is_restored = result.outcome.is_ok();
        job.failure = result.outcome.as_ref().err().map(|why| format!("{:.500}", why.to_string()));
    }
}
