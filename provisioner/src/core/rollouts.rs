//! `muster rollout`: pauses, resumes and retries what goes to one node at a time.

use super::Core;
use super::operator::OperatorError;
use crate::api::rollout::RolloutAction;
use crate::cluster::controller::Request;
use crate::context::{Now, OperatorId};
use crate::machines::settings_rollout::{REPORT_LIFETIME_MS, SettingsRollout};
use crate::store::events;
use muster_protocol::ids::NodeName;

impl Core {
    pub fn act_on_rollout(
        &mut self,
        now: Now,
        by: OperatorId,
        action: RolloutAction,
    ) -> Result<(), OperatorError> {
        match action {
            RolloutAction::Pause => {
                let due = self.sources().list_due(&self.cx.store.view()?)?;
                let rollouts: Vec<_> = due.into_iter().map(|(_, rollout)| rollout).collect();
                self.request(now, by, &Request::Pause(&rollouts)).map(drop)
            }
            RolloutAction::Resume => self.request(now, by, &Request::Resume).map(drop),
            RolloutAction::Retry => {
                self.not_frozen(now)?;
                self.write(now, |step| {
                    let recent_status =
                        &|name: &NodeName| step.observed.recent_status(name, now, REPORT_LIFETIME_MS);
                    events::note(
                        step.tx,
                        now.unix_ms,
                        events::CLUSTER,
                        "failed settings are retried",
                        Some(by.key),
                    )?;
                    SettingsRollout { cx: step.cx, cluster: step.cluster, now, recent_status }.retry(step.tx)
                })
            }
        }
    }
}
