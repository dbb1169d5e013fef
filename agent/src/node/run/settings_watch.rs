//! Runs the trials of new settings: saves their state, restarts k3s for them, and reverts those that fail.

mod revert;
mod upgrade;

use crate::clock::uptime_ms;
use crate::node::k3s::gate::config::started_with;
use crate::node::k3s::gate::environment::lacks_environment;
use crate::node::k3s::gate::local::{LocalState, ask_gate};
use crate::node::k3s::units;
use crate::node::probe::Prober;
use crate::node::run::actions::restart_k3s;
use crate::node::run::host_files;
use crate::node::run::network_watch::{NetworkWatch, probe_lan_contact};
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::node::run::proxy_check::ProxyCheck;
use crate::settings_trial::heartbeat::KubeletHeartbeat;
use crate::settings_trial::{LanContact, SURVIVAL_MS, SettingsTrials, TrialClock, TrialFacts};
use crate::state::{Root, SETTINGS_TRIALS};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Number;
use muster_protocol::quorum::stop::BROKEN_AFTER_MS;
use muster_protocol::settings::SettingsSeen;
use muster_protocol::staged::{SettingsGroup, StagedSettings, TrialVerdict};
use muster_protocol::sync::RESTART_PERMIT_MS;
use revert::K3sRevert;
use std::net::SocketAddr;
use upgrade::UpgradeSettings;

/// After this many starts in a row that ended early, the service starts once without sysctls and modules. A setting can
/// be harmless on a running node, and fatal during its boot.
const MAX_UNFINISHED_STARTS: u32 = 3;

const FIX_HINT: &str =
    "(hint: fix cluster.toml, then run muster apply; a value that you apply again later gets a new trial)";

pub(super) struct SettingsWatch {
    trials: SettingsTrials,
    saved: Option<SettingsTrials>,
    clocks: [Option<TrialClock>; 3],
    /// The newest manifest that `trials` knows.
    received: Option<Number>,
    /// The trial for which k3s was restarted.
    restarted_for: Option<Number>,
    revert: K3sRevert,
    upgrade: Option<UpgradeSettings>,
    last_working_ms: Option<u64>,
    heartbeat: KubeletHeartbeat,
    skips_kernel_settings: bool,
    /// When to reboot if the node is still cut off after a setting was reverted.
    reboot_at_ms: Option<u64>,
    network: NetworkWatch,
    proxy: ProxyCheck,
    /// The time of the last report, if its reply has permitted a restart of k3s.
    pub(super) permitted_at_ms: Option<u64>,
}

impl SettingsWatch {
    pub(super) fn start(node: &NodeState) -> Self {
        let manifest = node.local.manifest.get();
        let saved = node.root.settings_trials();
        let mut trials = saved.clone().unwrap_or_else(|| {
            let mut proven = StagedSettings::of(manifest);
            // Network files are proven only by a recorded trial. An older agent may have ignored them.
            proven.network_files.clear();
            // On a new node, nothing has been tried yet.
            if !node.local.saved.started {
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
            network: NetworkWatch::start(&node.root),
            proxy: ProxyCheck::default(),
            permitted_at_ms: None,
        }
    }

    /// Records what this round is going to try. Returns whether sysctls and modules may be applied.
    pub(super) fn prepare(&mut self, node: &mut NodeState, is_connected: bool, now_ms: u64) -> bool {
        if let Some(upgrade) = self.upgrade.take_if(|upgrade| upgrade.are_in_effect(node)) {
            self.trials.accept_k3s_settings(&upgrade.settings);
        }
        let local = &node.local;
        if self.received != Some(local.manifest.get().number) {
            let signed = node.root.signed_manifest(&local.trust, &local.key.public());
            let Some(Some(signed)) = node.memory.problems.check(Topic::Settings, signed) else {
                return false;
            };
            // A node that did not work keeps whatever it survives. One failed probe must not put it in that class.
            let was_working =
                self.last_working_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= BROKEN_AFTER_MS);
            let facts = self.gather_facts(node, was_working, is_connected, now_ms);
            let mut wanted = StagedSettings::of(signed.get());
            self.upgrade = UpgradeSettings::find(node, signed.get(), &self.trials.wanted);
            if self.upgrade.is_some() {
                wanted.copy_group(SettingsGroup::K3s, &self.trials.wanted);
            }
            self.trials.receive(wanted, &facts);
            self.received = Some(facts.manifest);
            if !node.local.saved.started && self.trials.is_pending(SettingsGroup::K3s, &facts) {
                self.trials.confirm(SettingsGroup::K3s);
            }
            // The network of an adopted machine is its owner's.
            if node.machine.boot.adopted {
                self.trials.confirm(SettingsGroup::Address);
            }
        }
        let is_trying = self.trials.is_open(SettingsGroup::Host);
        if is_trying {
            self.trials.unfinished_starts = self.trials.unfinished_starts.max(1);
            self.skips_kernel_settings = false;
        } else if now_ms.saturating_sub(node.memory.started_ms) >= SURVIVAL_MS {
            self.trials.unfinished_starts = 0;
        }
        self.save(node);
        self.is_recorded() && !self.skips_kernel_settings
    }

    /// Applies the network files, and probes peers and proxy for their trials. Call this after [`Self::prepare`].
    pub(super) async fn follow_network(&mut self, node: &NodeState, provisioner: Option<SocketAddr>) {
        self.proxy.follow(self.trials.proxy_on_trial()).await;
        if !node.machine.boot.adopted {
            let on_trial = self.trials.network_files_on_trial().filter(|_| self.is_recorded());
            self.network.follow(node, &self.trials.proven.network_files, on_trial, provisioner).await;
        }
    }

    /// Reads the kubelet's Lease while a trial needs it.
    pub(super) async fn follow_heartbeat(&mut self, node: &NodeState, prober: &Prober) {
        let asked_ms = uptime_ms();
        // Without an API, the request would only delay the round.
        let has_api = node.seen.balancer == Some(true) || node.seen.own.as_ref().is_some_and(|own| own.ready);
        if has_api
            && self.trials.verdict() == TrialVerdict::Trying
            && let Some(lease) = prober.kubelet_lease(node.local.manifest.get()).await
        {
            self.heartbeat.note_lease(&lease, asked_ms);
        }
    }

    fn is_recorded(&self) -> bool {
        self.trials.trials == *self.saved.as_ref().map_or(&[None, None, None], |saved| &saved.trials)
    }

    /// Judges the trials by this round's observations, and adds their results to `seen`.
    pub(super) async fn evaluate(
        &mut self,
        node: &mut NodeState,
        is_working: bool,
        is_connected: bool,
        now_ms: u64,
        seen: &mut SettingsSeen,
    ) {
        self.last_working_ms = is_working.then_some(now_ms).or(self.last_working_ms);
        let mut facts = self.gather_facts(node, is_working, is_connected, now_ms);
        if self.trials.needs_lan_contact(&facts) {
            facts.contact = probe_lan_contact(node).await;
        }
        let is_recorded = self.is_recorded();
        for (group, clock) in SettingsGroup::ALL.into_iter().zip(&mut self.clocks) {
            // k3s was stopped on purpose, or the settings are not in effect yet.
            if node.seen.is_held
                || !is_recorded
                || group == SettingsGroup::Host && self.network.awaits_baseline()
            {
                *clock = None;
            } else if self.trials.evaluate(group, clock, &facts) {
                match group {
                    // A module stays loaded, and some sysctls and link settings cannot be changed back.
                    SettingsGroup::Host if self.trials.was_working(group) || self.network.is_isolated() => {
                        self.reboot_at_ms = Some(now_ms + SURVIVAL_MS);
                    }
                    SettingsGroup::Host => {}
                    SettingsGroup::K3s => self.revert.begin(),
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
        self.reboot_at_ms.take_if(|_| is_connected || is_working && !self.network.is_isolated());
        if is_saved
            && self.reboot_at_ms.is_some_and(|at_ms| at_ms <= now_ms)
            && let Ok(clearance) = node.may_stop_for_change()
        {
            tracing::warn!(?clearance, "rebooting to switch settings, because this node is cut off");
            let rebooted = node.memory.problems.check(Topic::Systemd, units::reboot(&node.root).await);
            self.reboot_at_ms.take_if(|_| rebooted.is_some());
        }
        self.describe(node, seen);
    }

    /// Restarts k3s for a trial that waits for it, if the provisioner and the quorum allow.
    async fn start_k3s_trial(
        &mut self,
        node: &mut NodeState,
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
            && !node.seen.is_in_command
            && !node.seen.unit.is_down()
            && ask_gate(&node.root, &node.local).is_ok()
            && let Ok(clearance) = node.may_stop_for_change()
            && restart_k3s(node, clearance, "because its options have changed").await
        {
            self.restarted_for = Some(trial.manifest);
            return self.revert.end(node);
        }
        seen.failures.push(format!(
            "a change of {} takes effect when k3s next starts (hint: muster node reboot {})",
            trial.names,
            node.local.manifest.get().node
        ));
    }

    /// Names the settings whose trial waits for the next boot. That may be months away, and follow a power cut.
    pub(super) fn describe_next_boot(&self, node: &NodeState) -> Option<Condition> {
        let trial = self.trials.trial(SettingsGroup::Address)?;
        (trial.failure.is_none() && trial.boot == node.machine.boot.boot).then(|| {
            ConditionCode::RebootRequired
                .because(format!("it tries a change of {} at its next boot", trial.names))
                .with_hint(format!("muster node reboot {}", node.local.manifest.get().node))
        })
    }

    /// A clean stop is no failure: an open trial begins again with the next start.
    pub(super) fn stop(mut self, root: &Root) {
        // A machine that has left the cluster must not get the file back.
        if std::mem::take(&mut self.trials.unfinished_starts) > 0
            && root.exists(SETTINGS_TRIALS)
            && let Err(error) = root.save(SETTINGS_TRIALS, &self.trials)
        {
            tracing::warn!(%error, "cannot record that the service has stopped cleanly");
        }
    }

    fn verdict(&self, root: &Root) -> TrialVerdict {
        match &self.upgrade {
            // The provisioner must go on expecting a restart.
            _ if self.revert.is_due(root) => TrialVerdict::Trying,
            // The verdict is about the current manifest, whose settings may correct those that have failed.
            Some(upgrade) => {
                let mut after_switch = self.trials.clone();
                after_switch.accept_k3s_settings(&upgrade.settings);
                after_switch.verdict()
            }
            None => self.trials.verdict(),
        }
    }

    fn describe(&self, node: &NodeState, seen: &mut SettingsSeen) {
        for trial in self.trials.trials.iter().flatten() {
            seen.failures.extend(trial.failure.as_ref().map(|failure| match trial.awaits_retry() {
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
                node.local.manifest.get().node
            ));
        }
        seen.failures.extend(node.memory.problems.get(Topic::Settings).cloned().map(Hinted::one_line));
        let manifest = node.local.manifest.get();
        if node.seen.unit.since_ms.is_some() && lacks_environment(&node.root, manifest) {
            seen.failures.push(format!(
"an older agent has started k3s without [image_pulls] or `fast_failover` (hint: muster node reboot {})", manifest.node));
        }
        seen.failures.extend(self.network.list_failures(node));
        seen.trial = Some(self.verdict(&node.root).into());
    }

    fn gather_facts(
        &self,
        node: &NodeState,
        is_working: bool,
        is_connected: bool,
        now_ms: u64,
    ) -> TrialFacts {
        let manifest = node.local.manifest.get();
        // Only a trial of k3s's options needs this file, so an idle node does not read it.
        let may_try_options =
            self.trials.is_open(SettingsGroup::K3s) || self.received != Some(manifest.number);
        TrialFacts {
            now_ms,
            role: manifest.role,
            boot: node.machine.boot.boot,
            manifest: manifest.number,
            is_working,
            is_connected,
            may_restart_k3s: self
                .permitted_at_ms
                .is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= RESTART_PERMIT_MS),
            can_be_spared: node.may_stop_for_change().is_ok(),
            heartbeat: self.heartbeat,
            k3s_manifest: if may_try_options { started_with(&node.root) } else { None },
            k3s_active_since_ms: node.seen.unit.since_ms,
            lan: self.network.evaluate_lan(self.trials.was_working(SettingsGroup::Host)),
            is_proxy_unreachable: self.proxy.is_unreachable,
            contact: LanContact::default(),
        }
    }

    /// Saves the trials if they have changed, and reads the manifest again, whose settings depend on them. Returns
    /// whether they are on the disk.
    fn save(&mut self, node: &mut NodeState) -> bool {
        if self.saved.as_ref() == Some(&self.trials) {
            return true;
        }
        let NodeState { root, local, machine, memory, .. } = node;
        let reread = root.save(SETTINGS_TRIALS, &self.trials).and_then(|()| LocalState::read(root));
        let Some(new) = memory.problems.check(Topic::Settings, reread) else { return false };
        if new.manifest != local.manifest {
            tracing::warn!("switching between the new settings and the previous ones");
            local.manifest = new.manifest;
            memory.problems.check(Topic::Hosts, host_files::write(root, local.manifest.get(), &machine.boot));
        }
        self.saved = Some(self.trials.clone());
        true
    }
}

#[cfg(test)]
mod tests;
