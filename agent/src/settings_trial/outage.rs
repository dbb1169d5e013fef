//! Tells a wrong setting from an outage. If a node stays cut off with its previous settings, the new ones were not the
//! cause, and get another trial. Pure.

use super::{Outage, SettingsTrial, SettingsTrials, TrialClock, TrialFacts};
use muster_protocol::ids::Role;
use muster_protocol::staged::SettingsGroup;

/// How long the previous settings may take to restore contact. A revert that needs a reboot gets it before this ends.
const CONTACT_TIMEOUT_MS: u64 = 90_000;
/// How long a node that reaches nobody waits before each reboot with its new address. After the last, it stays up.
const RETRY_DELAYS_MINUTES: [u64; 3] = [15, 60, 240];
/// A setting that acts at once has failed if it cuts the node off again after so many outages.
const MAX_OUTAGES: u8 = 3;

impl SettingsTrial {
    pub(crate) fn awaits_retry(&self) -> bool {
        self.outage == Some(Outage::Confirmed)
    }
}

impl SettingsTrials {
    /// Call this when a trial fails because somebody does not answer.
    pub(super) fn suspect_outage(&mut self, group: SettingsGroup, facts: &TrialFacts) {
        if let Some(trial) = &mut self.trials[group as usize] {
            let may_retry = group == SettingsGroup::Address || trial.outages < MAX_OUTAGES;
            trial.outage = (may_retry && !facts.is_connected).then_some(Outage::Possible);
            trial.boot = facts.boot;
        }
    }

    /// Advances a trial whose settings are not in effect. Returns whether the node must reboot to try them again.
    pub(super) fn follow_outage(
        &mut self,
        group: SettingsGroup,
        clock: &mut Option<TrialClock>,
        facts: &TrialFacts,
    ) -> bool {
        let needs_boot = group == SettingsGroup::Address;
        let has_contact = if needs_boot { self.is_in_contact(facts) } else { facts.is_connected };
        let Some(trial) = &mut self.trials[group as usize] else { return false };
        let Some(outage) = trial.outage else { return false };
        let elapsed_ms = facts.now_ms.saturating_sub(TrialClock::resume(clock, trial, facts.now_ms).began_ms);
        match outage {
            // The previous address is not back yet.
            Outage::Possible if needs_boot && facts.boot == trial.boot => {}
            Outage::Possible if has_contact => trial.outage = None,
            Outage::Possible if elapsed_ms < CONTACT_TIMEOUT_MS => {}
            Outage::Possible => {
                trial.outage = Some(Outage::Confirmed);
                trial.outages = trial.outages.saturating_add(1);
                if needs_boot {
                    trial.failure = None;
                    trial.boot = facts.boot;
                }
            }
            Outage::Confirmed if !needs_boot => {
                let has_turn = facts.role == Role::Worker || facts.may_restart_k3s;
                let is_due = if facts.is_working { has_turn } else { !trial.was_working };
                if has_contact && facts.can_be_spared && is_due {
                    trial.outage = None;
                    trial.failure = None;
                    trial.was_working |= facts.is_working;
                    *clock = None;
                }
            }
            // The cluster may need this node now, so the trial waits for its next boot.
            Outage::Confirmed if has_contact => {
                trial.outage = None;
                trial.outages = 0;
            }
            Outage::Confirmed if facts.contact.is_unplugged => *clock = None,
            Outage::Confirmed => {
                let delay = RETRY_DELAYS_MINUTES.get(usize::from(trial.outages.saturating_sub(1)));
                let is_due = delay.is_some_and(|minutes| elapsed_ms >= minutes * 60_000);
                clock.take_if(|_| is_due);
                return is_due;
            }
        }
        false
    }
}
