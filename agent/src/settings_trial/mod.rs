//! Decides whether a node keeps new settings, or returns to the last ones that worked. Pure.
//!
//! The node service saves [`SettingsTrials`] before a setting takes effect. So after a crash, it knows what it was
//! trying. The signed manifest stays as it is: `Root::manifest` replaces the failed settings for all its readers.

/// Follows the kubelet's heartbeats.
pub mod heartbeat;
/// Decides whether new network files have cost a node its LAN.
pub mod lan;
/// Tells a wrong setting from an outage, after it was reverted.
mod outage;
/// Decides whether a sickness counts against new settings.
pub mod sickness;

use heartbeat::KubeletHeartbeat;
use lan::LanFault;
use muster_protocol::ids::{InstanceId, Number, Role};
use muster_protocol::networkd::NetworkFiles;
use muster_protocol::staged::{SettingsGroup, StagedSettings, TrialVerdict};
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};
use sickness::{Blame, Sickness};

/// How long a node that worked before may take to work again.
const RECOVERY_TIMEOUT_MS: u64 = 180_000;
/// How long new network files may cut a node off. A new MTU can restart the link, and spanning tree then blocks it for 30 s.
const LAN_TIMEOUT_MS: u64 = 60_000;
/// How long a node must stay in contact with a new address. Its kubelet does not matter for that.
const STEADY_CONTACT_MS: u64 = 30_000;
/// How long a trial waits for servers, a proxy or a DHCP server that may only be late.
const LATE_START_MS: u64 = 720_000;
/// A node that did not work before keeps new settings if it is still running after this time.
pub(crate) const SURVIVAL_MS: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsTrials {
    /// What the node returns to.
    pub proven: StagedSettings,
    /// The settings of the newest manifest.
    pub wanted: StagedSettings,
    /// In the order of [`SettingsGroup::ALL`]. `None`: the wanted settings of this group are proven.
    pub trials: [Option<SettingsTrial>; 3],
    /// How often in a row the service has set kernel settings or begun a trial, and then neither survived nor stopped
    /// cleanly. This includes the current start.
    pub unfinished_starts: u32,
}

impl Wire for SettingsTrials {
    type Form = Growing;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsTrial {
    /// The manifest that brought the settings, and the boot in which it arrived or the node last went back or forth.
    pub manifest: Number,
    pub boot: InstanceId,
    /// The changed settings, for messages.
    pub names: String,
    pub was_working: bool,
    pub was_connected: bool,
    /// What happened to the node, if the trial has failed.
    pub failure: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// How often the previous settings have failed too.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub outages: u8,
    /// Until this trial begins, the node runs with the unproven settings of an earlier one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_unproven: bool,
    /// The node was sick before these settings took effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_sick: bool,
}

fn is_zero(count: &u8) -> bool {
    *count == 0
}

/// Whether something other than the settings on trial has cut the node off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outage {
    /// They are reverted, and the node has reached nobody yet.
    Possible,
    /// The previous settings have failed too, so the new ones get another trial.
    Confirmed,
}

/// What the service knows about the node in one round.
#[derive(Debug, Clone, Copy)]
pub struct TrialFacts {
    pub now_ms: u64,
    pub role: Role,
    pub boot: InstanceId,
    pub manifest: Number,
    pub is_working: bool,
    pub sickness: Sickness,
    /// The provisioner answers.
    pub is_connected: bool,
    /// The provisioner has just permitted it.
    pub may_restart_k3s: bool,
    /// As far as this node can see, etcd does not need it.
    pub can_be_spared: bool,
    pub heartbeat: KubeletHeartbeat,
    /// The manifest with which k3s was last started.
    pub k3s_manifest: Option<Number>,
    pub k3s_active_since_ms: Option<u64>,
    /// What pings say about the network files on trial. `None` if there are none, or if no peer can tell.
    pub lan: Option<Result<(), LanFault>>,
    /// The proxy on trial has not accepted a connection.
    pub is_proxy_unreachable: bool,
    pub contact: LanContact,
}

/// What a node that does not work sees of its LAN.
#[derive(Debug, Clone, Copy, Default)]
pub struct LanContact {
    /// It has NICs, and none has a link.
    pub is_unplugged: bool,
    /// Whether another server answers pings. `None` if there is none, or if nobody has asked.
    pub reaches_server: Option<bool>,
    pub reaches_gateway: bool,
}

/// What a node cannot reach with the settings on trial.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum CutOff {
    /// No correction could reach the node.
    #[error("could not reach the provisioner")]
    Provisioner,
    #[error("could not connect to the proxy")]
    Proxy,
    #[error(transparent)]
    Lan(LanFault),
}

/// The times of one trial since the service started.
#[derive(Debug, Clone, Copy)]
pub struct TrialClock {
    manifest: Number,
    began_ms: u64,
    last_fault_ms: u64,
    /// The timeout counts from here.
    last_excuse_ms: u64,
}

impl TrialClock {
    /// Keeps the clock if it is this trial's.
    fn resume<'a>(clock: &'a mut Option<Self>, trial: &SettingsTrial, now_ms: u64) -> &'a mut Self {
        let manifest = trial.manifest;
        clock.take_if(|clock| clock.manifest != manifest);
        clock.get_or_insert(Self {
            manifest,
            began_ms: now_ms,
            last_fault_ms: now_ms,
            last_excuse_ms: now_ms,
        })
    }
}

impl SettingsTrials {
    pub fn new(proven: StagedSettings) -> Self {
        Self { wanted: proven.clone(), proven, trials: [None, None, None], unfinished_starts: 0 }
    }

    /// The settings of a manifest, with the proven ones in place of those that have failed.
    pub fn usable(&self, mut settings: StagedSettings, role: Role) -> StagedSettings {
        for group in SettingsGroup::ALL {
            if self.has_failed(group) && settings.changes(&self.wanted, group, role).is_empty() {
                settings.copy_group(group, &self.proven);
            }
        }
        settings
    }

    /// Begins a trial for each group that a new manifest changes.
    pub fn receive(&mut self, wanted: StagedSettings, facts: &TrialFacts) {
        for group in SettingsGroup::ALL {
            let edits = wanted.changes(&self.wanted, group, facts.role);
            let unproven = wanted.changes(&self.proven, group, facts.role);
            let is_running = self.is_running(group, facts);
            if is_running && self.is_irreversible(group, facts.role) && !edits.is_empty() {
                self.proven.copy_group(group, &self.wanted);
            }
            let trial = &mut self.trials[group as usize];
            if !edits.is_empty() {
                // The node may be down only because of the settings that these replace.
                let replaced = trial.take();
                let follows_unproven = is_running
                    || replaced.as_ref().is_some_and(|old| old.follows_unproven && old.failure.is_none());
                *trial = (follows_unproven || !unproven.is_empty()).then(|| SettingsTrial {
                    manifest: facts.manifest,
                    boot: facts.boot,
                    names: if unproven.is_empty() { edits } else { unproven }.join(", "),
                    was_sick: replaced
                        .as_ref()
                        .filter(|_| follows_unproven)
                        .map_or(facts.sickness != Sickness::None, |old| old.was_sick),
                    was_working: facts.is_working || replaced.is_some_and(|old| old.was_working),
                    was_connected: facts.is_connected,
                    failure: None,
                    outage: None,
                    outages: 0,
                    follows_unproven,
                });
            }
            if trial.is_none() {
                self.proven.copy_group(group, &wanted);
            }
        }
        self.wanted = wanted;
    }

    /// Reopens the trials that have failed with a manifest below `before`.
    pub fn retry(&mut self, before: Option<Number>, facts: &TrialFacts) {
        for trial in self.trials.iter_mut().flatten() {
            if Some(trial.manifest) < before && trial.failure.take().is_some() {
                (trial.manifest, trial.boot) = (facts.manifest, facts.boot);
                (trial.outage, trial.outages) = (None, 0);
                trial.was_working |= facts.is_working;
            }
        }
    }

    /// Names the settings that have failed, and are not going to be retried.
    pub fn list_reverted(&self, role: Role) -> Vec<String> {
        let is_final = |group: &SettingsGroup| {
            self.trial(*group).is_some_and(|it| it.failure.is_some() && !it.awaits_retry())
        };
        SettingsGroup::ALL
            .into_iter()
            .filter(is_final)
            .flat_map(|group| self.wanted.changes(&self.proven, group, role))
            .collect()
    }

    /// Ends the trial of this group, and keeps its settings.
    pub fn confirm(&mut self, group: SettingsGroup) {
        self.proven.copy_group(group, &self.wanted);
        self.trials[group as usize] = None;
    }

    /// Call this when the service starts. It fails the trial that the last run of the service did not survive.
    pub fn note_start(&mut self, role: Role) {
        if self.unfinished_starts > 0 && self.is_open(SettingsGroup::Host) {
            self.fail(SettingsGroup::Host, role, "crashed or lost power");
        }
    }

    /// Advances the trial of this group to the current round. Returns whether the node must switch settings now: to the
    /// previous ones, or after an outage to the new address.
    pub fn evaluate(
        &mut self,
        group: SettingsGroup,
        kept_clock: &mut Option<TrialClock>,
        facts: &TrialFacts,
    ) -> bool {
        // A trial may wait for days, and the node may recover or fall sick meanwhile.
        if self.is_pending(group, facts)
            && let Some(trial) = &mut self.trials[group as usize]
        {
            trial.was_working |= facts.is_working;
            if !trial.follows_unproven {
                trial.was_sick = facts.sickness != Sickness::None;
            }
        }
        let Some(trial) = self.trial(group).filter(|_| self.is_running(group, facts)) else {
            return self.follow_outage(group, kept_clock, facts);
        };
        // Only a module or a network file can take a link down.
        if facts.contact.is_unplugged && group != SettingsGroup::Host {
            *kept_clock = None;
            return false;
        }
        let now_ms = facts.now_ms;
        let cut_off = self.find_cut_off(group, trial, facts);
        let is_cut_off = cut_off.is_some();
        let blame = sickness::assign_blame(group, trial, facts);
        if blame == Blame::Sickness && !is_cut_off {
            *kept_clock = None;
            // The owner has put the previous values back, which need no proof.
            if self.wanted.changes(&self.proven, group, facts.role).is_empty() {
                self.confirm(group);
            }
            return false;
        }
        let clock = TrialClock::resume(kept_clock, trial, now_ms);
        let timeout_ms =
            if matches!(cut_off, Some(CutOff::Lan(_))) { LAN_TIMEOUT_MS } else { RECOVERY_TIMEOUT_MS };
        let is_down = blame != Blame::Nothing;
        // A k3s that keeps crashing can look healthy in every round.
        clock.last_fault_ms = match is_cut_off || is_down {
            true => now_ms,
            false => clock.last_fault_ms.max(facts.k3s_active_since_ms.unwrap_or(0)),
        };
        let elapsed_ms = now_ms.saturating_sub(clock.began_ms);
        if elapsed_ms < LATE_START_MS && self.may_await_late_host(group, trial, facts) {
            clock.last_excuse_ms = now_ms;
        }
        let must_work =
            (trial.was_working || facts.sickness != Sickness::None) && group != SettingsGroup::Address;
        let is_no_worse = !is_cut_off && !must_work;
        let is_steady = match group {
            SettingsGroup::Host | SettingsGroup::K3s => {
                facts.heartbeat.proves_steady(clock.last_fault_ms, now_ms)
            }
            SettingsGroup::Address => now_ms.saturating_sub(clock.last_fault_ms) >= STEADY_CONTACT_MS,
        };
        if is_steady || is_no_worse && elapsed_ms >= SURVIVAL_MS {
            self.confirm(group);
        } else if clock.last_fault_ms.saturating_sub(clock.last_excuse_ms) >= timeout_ms {
            let what = cut_off.map_or("was not ready".into(), |cut_off| cut_off.to_string());
            if matches!(cut_off, Some(CutOff::Provisioner | CutOff::Lan(LanFault::Lost(_)))) {
                self.suspect_outage(group, facts);
            }
            *kept_clock = None;
            return self.fail(group, facts.role, &what);
        }
        false
    }

    /// Keeps these settings of k3s without a trial.
    pub fn accept_k3s_settings(&mut self, settings: &StagedSettings) {
        self.wanted.copy_group(SettingsGroup::K3s, settings);
        self.confirm(SettingsGroup::K3s);
    }

    /// Whether [`TrialFacts::contact`] matters in this round. Pings to silent hosts take a second.
    pub(crate) fn needs_lan_contact(&self, facts: &TrialFacts) -> bool {
        let is_judged =
            |group| self.is_running(group, facts) || self.trial(group).is_some_and(|it| it.outage.is_some());
        !facts.is_working && (is_judged(SettingsGroup::K3s) || is_judged(SettingsGroup::Address))
    }

    /// Whether the node lacks a host that may still be starting after a power cut.
    fn may_await_late_host(&self, group: SettingsGroup, trial: &SettingsTrial, facts: &TrialFacts) -> bool {
        match group {
            SettingsGroup::Host => false,
            SettingsGroup::K3s => {
                facts.contact.reaches_server == Some(false)
                    || facts.is_proxy_unreachable && facts.boot != trial.boot
            }
            // No gateway is needed to reach the servers, so a wrong one cannot explain their silence.
            SettingsGroup::Address => {
                self.wanted.address.is_none()
                    || self.tries_only_gateway() && facts.contact.reaches_server == Some(false)
            }
        }
    }

    /// Whether the address, gateway and NIC of this boot work. A gateway proves only itself: it may also answer in a
    /// subnet or on a NIC that does not lead to the cluster.
    fn is_in_contact(&self, facts: &TrialFacts) -> bool {
        facts.is_connected
            || facts.is_working
            || facts.contact.reaches_server == Some(true)
            || facts.contact.reaches_gateway && self.tries_only_gateway()
    }

    fn tries_only_gateway(&self) -> bool {
        self.wanted.address == self.proven.address && self.wanted.macs == self.proven.macs
    }

    fn find_cut_off(
        &self,
        group: SettingsGroup,
        trial: &SettingsTrial,
        facts: &TrialFacts,
    ) -> Option<CutOff> {
        match (group, facts.lan) {
            (SettingsGroup::Host, Some(Err(fault))) => Some(CutOff::Lan(fault)),
            (SettingsGroup::Host, Some(Ok(()))) if self.tries_only_network_files(facts.role) => None,
            (SettingsGroup::Host, _) => {
                (trial.was_connected && !facts.is_connected).then_some(CutOff::Provisioner)
            }
            (SettingsGroup::K3s, _) => facts.is_proxy_unreachable.then_some(CutOff::Proxy),
            (SettingsGroup::Address, _) => (!self.is_in_contact(facts)).then_some(CutOff::Provisioner),
        }
    }

    fn tries_only_network_files(&self, role: Role) -> bool {
        let others =
            StagedSettings { network_files: self.proven.network_files.clone(), ..self.wanted.clone() };
        others.changes(&self.proven, SettingsGroup::Host, role).is_empty()
    }

    pub fn network_files_on_trial(&self) -> Option<&NetworkFiles> {
        let files = &self.wanted.network_files;
        (self.is_open(SettingsGroup::Host) && *files != self.proven.network_files).then_some(files)
    }

    pub fn proxy_on_trial(&self) -> Option<&String> {
        let proxy = &self.wanted.image_pulls.proxy;
        proxy.as_ref().filter(|_| self.is_open(SettingsGroup::K3s) && *proxy != self.proven.image_pulls.proxy)
    }

    /// Adds the node's condition to the text of a trial that has just failed.
    pub(crate) fn explain_failure(&mut self, group: SettingsGroup, cause: &str) {
        if let Some(SettingsTrial { failure: Some(failure), .. }) = &mut self.trials[group as usize] {
            failure.extend([". The cause: ", cause]);
        }
    }

    /// Whether the node worked when this group's trial began.
    pub(crate) fn was_working(&self, group: SettingsGroup) -> bool {
        self.trial(group).is_some_and(|trial| trial.was_working)
    }

    /// Returns whether the settings are reverted.
    fn fail(&mut self, group: SettingsGroup, role: Role, what: &str) -> bool {
        let is_kept = self.is_irreversible(group, role);
        if is_kept {
            self.proven.copy_group(group, &self.wanted);
        }
        if let Some(trial) = &mut self.trials[group as usize] {
            let outcome = if is_kept {
                "Muster never reverts a datastore option"
            } else {
                "it has reverted that change"
            };
            trial.failure = Some(format!("it {what} after a change of {}; {outcome}", trial.names));
        }
        !is_kept
    }

    fn is_irreversible(&self, group: SettingsGroup, role: Role) -> bool {
        group == SettingsGroup::K3s && role == Role::Server && self.wanted.changes_datastore(&self.proven)
    }

    pub(crate) fn trial(&self, group: SettingsGroup) -> Option<&SettingsTrial> {
        self.trials[group as usize].as_ref()
    }

    pub fn is_open(&self, group: SettingsGroup) -> bool {
        self.trial(group).is_some_and(|trial| trial.failure.is_none())
    }

    fn has_failed(&self, group: SettingsGroup) -> bool {
        self.trial(group).is_some_and(|trial| trial.failure.is_some())
    }

    /// Whether this group's trial waits for a restart of k3s or of the machine.
    pub fn is_pending(&self, group: SettingsGroup, facts: &TrialFacts) -> bool {
        self.is_open(group)
            && self.trial(group).is_some_and(|trial| match group {
                SettingsGroup::Host => false,
                SettingsGroup::K3s => facts.k3s_manifest < Some(trial.manifest),
                SettingsGroup::Address => facts.boot == trial.boot,
            })
    }

    fn is_running(&self, group: SettingsGroup, facts: &TrialFacts) -> bool {
        self.is_open(group) && !self.is_pending(group, facts)
    }

    /// An address concerns only this node, so its trial holds up no rollout.
    pub fn verdict(&self) -> TrialVerdict {
        let groups = [SettingsGroup::Host, SettingsGroup::K3s];
        if groups
            .iter()
            .any(|group| self.is_open(*group) || self.trial(*group).is_some_and(SettingsTrial::awaits_retry))
        {
            TrialVerdict::Trying
        } else if groups.iter().any(|group| self.has_failed(*group)) {
            TrialVerdict::Failed
        } else {
            TrialVerdict::Passed
        }
    }
}

#[cfg(test)]
mod tests;
