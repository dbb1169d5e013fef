//! Connects the trials of settings to the disk, systemd and the network. `trial_runner` decides.

use crate::clock::uptime_ms;
use crate::node::artifacts::versions::Version;
use crate::node::k3s::gate::config::started_with;
use crate::node::k3s::gate::environment::lacks_environment;
use crate::node::k3s::gate::local::LocalState;
use crate::node::k3s::{files, units};
use crate::node::probe::Prober;
use crate::node::run::actions::restart_k3s;
use crate::node::run::host_files;
use crate::node::run::network_watch::{NetworkWatch, probe_lan_contact};
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::node::run::proxy_check::ProxyCheck;
use crate::node::run::round::Seen;
use crate::node::run::trial_runner::host::TrialHost;
use crate::node::run::trial_runner::{NetworkProbes, TrialRunner};
use crate::settings_trial::{LanContact, SettingsTrials};
use crate::state::{BootRecord, K3S_REVERT_DUE, Root, SETTINGS_TRIALS};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Number;
use muster_protocol::manifest::Manifest;
use muster_protocol::quorum::stop::Clearance;
use muster_protocol::settings::SettingsSeen;
use muster_protocol::staged::{SettingsGroup, TrialVerdict};
use std::net::SocketAddr;

pub(super) struct SettingsWatch {
    pub(super) runner: TrialRunner,
    network: NetworkWatch,
    proxy: ProxyCheck,
}

impl SettingsWatch {
    pub(super) fn start(node: &NodeState) -> Self {
        Self {
            runner: TrialRunner::start(&node.local, node.root.settings_trials(), node.memory.started_ms),
            network: NetworkWatch::start(&node.root),
            proxy: ProxyCheck::default(),
        }
    }

    /// Applies the network files, and probes peers and proxy for their trials. Call this after [`TrialRunner::prepare`].
    pub(super) async fn follow_network(&mut self, node: &NodeState, provisioner: Option<SocketAddr>) {
        self.proxy.follow(self.runner.trials.proxy_on_trial()).await;
        if !node.machine.boot.adopted {
            let on_trial = self.runner.trials.network_files_on_trial().filter(|_| self.runner.is_recorded());
            self.network.follow(node, &self.runner.trials.proven.network_files, on_trial, provisioner).await;
        }
    }

    /// Reads the kubelet's Lease while a trial needs it.
    pub(super) async fn follow_heartbeat(&mut self, node: &NodeState, prober: &Prober) {
        let asked_ms = uptime_ms();
        // Without an API, the request would only delay the round.
        let has_api = node.seen.balancer == Some(true) || node.seen.own.as_ref().is_some_and(|own| own.ready);
        if has_api
            && self.runner.trials.verdict() == TrialVerdict::Trying
            && let Some(lease) = prober.kubelet_lease(node.local.manifest.get()).await
        {
            self.runner.heartbeat.note_lease(&lease, asked_ms);
        }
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
        self.runner.network = NetworkProbes {
            lan: self.network.evaluate_lan(self.runner.trials.was_working(SettingsGroup::Host)),
            awaits_baseline: self.network.awaits_baseline(),
            is_isolated: self.network.is_isolated(),
            is_proxy_unreachable: self.proxy.is_unreachable,
        };
        self.runner.evaluate(node, is_working, is_connected, now_ms, seen).await;
        seen.failures.extend(node.memory.problems.get(Topic::Settings).cloned().map(Hinted::one_line));
        let manifest = node.local.manifest.get();
        if node.seen.unit.since_ms.is_some() && lacks_environment(&node.root, manifest) {
            seen.failures.push(format!(
"an older agent has started k3s without [image_pulls] or `fast_failover` (hint: muster node reboot {})", manifest.node));
        }
        seen.failures.extend(self.network.list_failures(node));
    }

    pub(super) fn stop(self, root: &Root) {
        // A machine that has left the cluster must not get the file back.
        if let Some(trials) = self.runner.stop()
            && root.exists(SETTINGS_TRIALS)
            && let Err(error) = root.save(SETTINGS_TRIALS, &trials)
        {
            tracing::warn!(%error, "cannot record that the service has stopped cleanly");
        }
    }
}

impl TrialHost for NodeState {
    fn local(&self) -> &LocalState {
        &self.local
    }

    fn seen(&self) -> &Seen {
        &self.seen
    }

    fn boot(&self) -> &BootRecord {
        &self.machine.boot
    }

    fn read_signed_manifest(&mut self) -> Option<Manifest> {
        let signed = self.root.signed_manifest(&self.local.trust, &self.local.key.public());
        Some(self.memory.problems.check(Topic::Settings, signed)??.into_inner())
    }

    fn save_trials(&mut self, trials: &SettingsTrials) -> bool {
        let Self { root, local, machine, memory, .. } = self;
        let reread = root.save(SETTINGS_TRIALS, trials).and_then(|()| LocalState::read(root));
        let Some(new) = memory.problems.check(Topic::Settings, reread) else { return false };
        if new.manifest != local.manifest {
            tracing::warn!("switching between the new settings and the previous ones");
            local.manifest = new.manifest;
            memory.problems.check(Topic::Hosts, host_files::write(root, local.manifest.get(), &machine.boot));
        }
        true
    }

    fn read_k3s_manifest(&self) -> Option<Number> {
        started_with(&self.root)
    }

    /// The first round has not observed it yet.
    fn read_k3s_version(&self) -> Option<String> {
        self.seen.installed_k3s.clone().or_else(|| Version::current(&self.root.path(files::BASE)))
    }

    fn is_gate_open(&self) -> bool {
        self.can_start_k3s()
    }

    fn is_revert_due(&self) -> bool {
        self.root.exists(K3S_REVERT_DUE)
    }

    fn set_revert_due(&mut self, is_due: bool) -> bool {
        match is_due {
            true => self.root.publish(K3S_REVERT_DUE, b"").is_ok(),
            false => self.memory.problems.check(Topic::Systemd, self.root.remove(K3S_REVERT_DUE)).is_some(),
        }
    }

    async fn probe_lan_contact(&self) -> LanContact {
        probe_lan_contact(self).await
    }

    async fn restart_k3s(&mut self, clearance: Clearance, why: &'static str) -> bool {
        restart_k3s(self, clearance, why).await
    }

    async fn reboot(&mut self) -> bool {
        self.memory.problems.check(Topic::Systemd, units::reboot(&self.root).await).is_some()
    }
}

#[cfg(test)]
mod tests;
