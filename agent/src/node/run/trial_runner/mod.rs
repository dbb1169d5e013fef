//! Runs the trials of new settings: saves their state, restarts k3s for them, and reverts those that fail.
//!
//! It reaches the machine only through [`TrialHost`].

pub mod host;
mod revert;
mod upgrade;

use crate::node::k3s::gate::local::LocalState;
use crate::settings_trial::heartbeat::KubeletHeartbeat;
use crate::settings_trial::lan::LanFault;
use crate::settings_trial::sickness::Sickness;
use crate::settings_trial::{LanContact, SURVIVAL_MS, SettingsTrials, TrialClock, TrialFacts};
use host::TrialHost;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Number;
use muster_protocol::quorum::stop::BROKEN_AFTER_MS;
use muster_protocol::settings::SettingsSeen;
use muster_protocol::staged::{SettingsGroup, StagedSettings, TrialVerdict};
use muster_protocol::sync::RESTART_PERMIT_MS;
use revert::K3sRevert;
use upgrade::UpgradeSettings;

/// After this many starts in a row that ended early, the service starts once without sysctls and modules. A setting can
/// be harmless on a running node, and fatal during its boot.
pub(super) const MAX_UNFINISHED_STARTS: u32 = 3;

const FIX_HINT: &str =
    "(hint: fix cluster.toml, then run muster apply; muster rollout retry tries the same values again)";

/// What this round's probes say about the network files and the proxy that are on trial.
#[derive(Debug, Clone, Copy, Default)]
pub struct NetworkProbes {
    pub lan: Option<Result<(), LanFault>>,
    /// The files are not applied yet, because the peers are asked first.
    pub awaits_baseline: bool,
    pub is_isolated: bool,
    pub is_proxy_unreachable: bool,
}

#[derive(Clone)]
pub struct TrialRunner {
    pub trials: SettingsTrials,
    saved: Option<SettingsTrials>,
    clocks: [Option<TrialClock>; 3],
    /// The newest manifest that `trials` knows.
    received: Option<Number>,
    /// The trial for which k3s was restarted.
    restarted_for: Option<Number>,
    revert: K3sRevert,
    upgrade: Option<UpgradeSettings>,
    last_working_ms: Option<u64>,
    pub heartbeat: KubeletHeartbeat,
    skips_kernel_settings: bool,
    /// When to reboot if the node is still cut off after a setting was reverted.
    reboot_at_ms: Option<u64>,
    started_ms: u64,
    pub network: NetworkProbes,
    /// The first one in the last status.
    pub sickness: Option<Condition>,
    /// The time of the last report, if its reply has permitted a restart of k3s.
    pub permitted_at_ms: Option<u64>,
}

impl TrialRunner {
    /// `started_ms` is the uptime when the service started.
    pub fn start(local: &LocalState, saved: Option<SettingsTrials>, started_ms: u64) -> Self {
        let manifest = local.manifest.get();
        let mut trials = saved.clone().unwrap_or_else(|| {
            let mut proven = StagedSettings::of(manifest);
            // Network files are proven only by a recorded trial. An older agent may have ignored them.
            proven.network_files.clear();
            // On a new node, nothing has been tried yet.
            if !local.saved.started {
                proven.sysctls.clear();
                proven.modules.clear();
            }
            SettingsTrials::new(proven)
        });
        trials.note_start(manifest.role);
        let skips_kernel_settings = trials.unfinished_starts >= MAX_UNFINISHED_STARTS;
        if !trials.proven.sysctls.is_empty() || !trials.proven.modules.is_empty() {
            trials.unfinished_starts = trials.unfinished_starts.saturating_add(1);
        }
        Self {
            trials,
            saved,
            clocks: [None; 3],
            received: None,
            restarted_for: None,
            revert: K3sRevert::default(),
            upgrade: None,
            last_working_ms: None,
            heartbeat: KubeletHeartbeat::default(),
            skips_kernel_settings,
            reboot_at_ms: None,
            started_ms,
            network: NetworkProbes::default(),
            sickness: None,
            permitted_at_ms: None,
        }
    }

    /// Records what this round is going to try. Returns whether sysctls and modules may be applied.
    pub fn prepare(&mut self, node: &mut impl TrialHost, is_connected: bool, now_ms: u64) -> bool {
        if let Some(upgrade) = self.upgrade.take_if(|upgrade| upgrade.are_in_effect(node)) {
            self.trials.accept_k3s_settings(&upgrade.settings);
        }
        if self.received != Some(node.local().manifest.get().number) {
            let Some(signed) = node.read_signed_manifest() else { return false };
            // A node that did not work keeps whatever it survives. One failed probe must not put it in that class.
            let was_working =
                self.last_working_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= BROKEN_AFTER_MS);
            let facts = self.gather_facts(node, was_working, is_connected, now_ms);
            let mut wanted = StagedSettings::of(&signed);
            self.upgrade = UpgradeSettings::find(node, &signed, &self.trials.wanted);
            if self.upgrade.is_some() {
                wanted.copy_group(SettingsGroup::K3s, &self.trials.wanted);
            }
            self.trials.receive(wanted, &facts);
            let was_open = self.trials.is_open(SettingsGroup::K3s);
            self.trials.retry(signed.settings.retry_before, &facts);
            // k3s has started since this manifest arrived, but still with the reverted settings.
            if !was_open
                && self.trials.is_open(SettingsGroup::K3s)
                && !self.trials.is_pending(SettingsGroup::K3s, &facts)
            {
                self.revert.begin(node);
            }
            self.received = Some(facts.manifest);
            if !node.local().saved.started && self.trials.is_pending(SettingsGroup::K3s, &facts) {
                self.trials.confirm(SettingsGroup::K3s);
            }
            // The network of an adopted machine is its owner's.
            if node.boot().adopted {
                self.trials.confirm(SettingsGroup::Address);
            }
        }
        let is_trying = self.trials.is_open(SettingsGroup::Host);
        if is_trying {
            self.trials.unfinished_starts = self.trials.unfinished_starts.max(1);
            self.skips_kernel_settings = false;
        } else if now_ms.saturating_sub(self.started_ms) >= SURVIVAL_MS {
            self.trials.unfinished_starts = 0;
        }
        self.save(node);
        self.is_recorded() && !self.skips_kernel_settings
    }

    pub(super) fn is_recorded(&self) -> bool {
        self.trials.trials == *self.saved.as_ref().map_or(&[None, None, None], |saved| &saved.trials)
    }

    /// Judges the trials by this round's observations, and adds their results to `seen`.
    pub async fn evaluate(
        &mut self,
        node: &mut impl TrialHost,
        is_working: bool,
        is_connected: bool,
        now_ms: u64,
        seen: &mut SettingsSeen,
    ) {
        self.last_working_ms = is_working.then_some(now_ms).or(self.last_working_ms);
        let mut facts = self.gather_facts(node, is_working, is_connected, now_ms);
        if self.trials.needs_lan_contact(&facts) {
            facts.contact = node.probe_lan_contact().await;
        }
        let is_recorded = self.is_recorded();
        for (group, clock) in SettingsGroup::ALL.into_iter().zip(&mut self.clocks) {
            let has_lost_lan = group == SettingsGroup::Host && matches!(facts.lan, Some(Err(_)));
            // k3s was stopped on purpose, or the settings are not in effect yet.
            if node.seen().is_held && !has_lost_lan
                || !is_recorded
                || group == SettingsGroup::Host && self.network.awaits_baseline
            {
                *clock = None;
            } else if self.trials.evaluate(group, clock, &facts) {
                if let Some(cause) = self.sickness.as_ref().filter(|_| group != SettingsGroup::Address) {
                    self.trials.explain_failure(group, &cause.message);
                }
                match group {
                    // A module stays loaded, and some sysctls and link settings cannot be changed back.
                    SettingsGroup::Host if self.trials.was_working(group) || self.network.is_isolated => {
                        self.reboot_at_ms = Some(now_ms + SURVIVAL_MS);
                    }
                    SettingsGroup::Host => {}
                    SettingsGroup::K3s => self.revert.begin(node),
                    SettingsGroup::Address => self.reboot_at_ms = Some(now_ms),
                }
            }
        }
        let is_saved = self.save(node);
        self.start_k3s_trial(node, &facts, is_saved, seen).await;
        if is_saved {
            seen.failures.extend(self.revert.follow(node, &facts).await.map(Hinted::one_line));
        }
        // A single server also works without its LAN.
        self.reboot_at_ms.take_if(|_| is_connected || is_working && !self.network.is_isolated);
        if is_saved
            && self.reboot_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
            && let Ok(clearance) = node.seen().may_stop_for_change(node.local())
        {
            tracing::warn!(?clearance, "rebooting to switch settings, because this node is cut off");
            if node.reboot().await {
                self.reboot_at_ms = None;
            }
        }
        self.describe(node, seen);
    }

    /// Restarts k3s for a trial that waits for it, if the provisioner and the quorum allow.
    async fn start_k3s_trial(
        &mut self,
        node: &mut impl TrialHost,
        facts: &TrialFacts,
        is_saved: bool,
        seen: &mut SettingsSeen,
    ) {
        let pending = self
            .trials
            .trial(SettingsGroup::K3s)
            .filter(|_| self.trials.is_pending(SettingsGroup::K3s, facts));
        let Some(trial) = pending.filter(|trial| self.restarted_for != Some(trial.manifest)) else { return };
        if is_saved
            && facts.may_restart_k3s
            && self.upgrade.is_none()
            && !node.seen().is_in_command
            && !node.seen().unit.is_down()
            && node.is_gate_open()
            && let Ok(clearance) = node.seen().may_stop_for_change(node.local())
            && node.restart_k3s(clearance, "because its options have changed").await
        {
            self.restarted_for = Some(trial.manifest);
            return self.revert.end(node);
        }
        seen.failures.push(format!(
            "a change of {} takes effect when k3s next starts (hint: muster node reboot {})",
            trial.names,
            node.local().manifest.get().node
        ));
    }

    /// Names the settings whose trial waits for the next boot. That may be months away, and follow a power cut.
    pub fn describe_next_boot(&self, node: &impl TrialHost) -> Option<Condition> {
        let trial = self.trials.trial(SettingsGroup::Address)?;
        (trial.failure.is_none() && trial.boot == node.boot().boot).then(|| {
            ConditionCode::RebootRequired
                .because(format!("it tries a change of {} at its next boot", trial.names))
                .with_hint(format!("muster node reboot {}", node.local().manifest.get().node))
        })
    }

    /// A clean stop is no failure: an open trial begins again with the next start. Returns the trials if they must be saved.
    pub fn stop(mut self) -> Option<SettingsTrials> {
        (std::mem::take(&mut self.trials.unfinished_starts) > 0).then_some(self.trials)
    }

    pub fn verdict(&self, node: &impl TrialHost) -> TrialVerdict {
        let verdict = match &self.upgrade {
            // The provisioner must go on expecting a restart.
            _ if self.revert.is_due(node) => TrialVerdict::Trying,
            // The verdict is about the current manifest, whose settings may correct those that have failed.
            Some(upgrade) => {
                let mut after_switch = self.trials.clone();
                after_switch.accept_k3s_settings(&upgrade.settings);
                after_switch.verdict()
            }
            None => self.trials.verdict(),
        };
        // A passed trial frees the permit at once, while the report may still show a healthy voter.
        if verdict == TrialVerdict::Passed && self.revert.is_stopping() {
            TrialVerdict::Trying
        } else {
            verdict
        }
    }

    fn describe(&self, node: &impl TrialHost, seen: &mut SettingsSeen) {
        for (trial, group) in self.trials.trials.iter().zip(SettingsGroup::ALL) {
            let Some(trial) = trial else { continue };
            let is_unsaved = self.saved.as_ref().is_some_and(|saved| saved.is_open(group));
            seen.failures.extend(trial.failure.as_ref().map(|failure| match trial.awaits_retry() {
                _ if is_unsaved => format!(
                    "a change of {} has failed, and stays in effect until /var is writable",
                    trial.names
                ),
                true => format!(
                    "an outage interrupted a change of {}; it retries when the cluster is healthy",
                    trial.names
                ),
                false => format!("{failure} {FIX_HINT}"),
            }));
        }
        if self.skips_kernel_settings {
            seen.failures.push(format!(
                "it crashed or lost power {MAX_UNFINISHED_STARTS} times in a row while starting, so it runs without \
                 `sysctls` and `modules` (hint: fix cluster.toml and run muster apply; or muster node reboot {} to retry)",
                node.local().manifest.get().node
            ));
        }
        seen.reverted = self.trials.list_reverted(node.local().manifest.get().role);
        seen.trial = Some(self.verdict(node).into());
    }

    fn gather_facts(
        &self,
        node: &impl TrialHost,
        is_working: bool,
        is_connected: bool,
        now_ms: u64,
    ) -> TrialFacts {
        let manifest = node.local().manifest.get();
        // Only a trial of k3s's options needs this file, so an idle node does not read it.
        let may_try_options =
            self.trials.is_open(SettingsGroup::K3s) || self.received != Some(manifest.number);
        TrialFacts {
            now_ms,
            role: manifest.role,
            boot: node.boot().boot,
            manifest: manifest.number,
            is_working,
            sickness: Sickness::of(self.sickness.as_ref()),
            is_connected,
            may_restart_k3s: self
                .permitted_at_ms
                .is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= RESTART_PERMIT_MS),
            can_be_spared: node.seen().may_stop_for_change(node.local()).is_ok(),
            heartbeat: self.heartbeat,
            k3s_manifest: if may_try_options { node.read_k3s_manifest() } else { None },
            k3s_active_since_ms: node.seen().unit.since_ms,
            lan: self.network.lan,
            is_proxy_unreachable: self.network.is_proxy_unreachable,
            contact: LanContact::default(),
        }
    }

    /// Saves the trials if they have changed. Returns whether they are on the disk.
    fn save(&mut self, node: &mut impl TrialHost) -> bool {
        if self.saved.as_ref() != Some(&self.trials) {
            if !node.save_trials(&self.trials) {
                return false;
            }
            self.saved = Some(self.trials.clone());
        }
        true
    }
}
