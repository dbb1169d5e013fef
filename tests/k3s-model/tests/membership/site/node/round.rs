//! One round of the node service, in the order of `Service::round`. All decisions are the agent's own.

use super::unit::Unit;
use super::{FATAL, Node};
use crate::site::Site;
use muster_agent::node::k3s::gate::local::LocalState;
use muster_agent::node::k3s::gate::restore::retired;
use muster_agent::node::run::health;
use muster_agent::node::run::round::{self, Action, Seen};
use muster_agent::node::run::trial_runner::host::TrialHost;
use muster_agent::node::run::trial_runner::{NetworkProbes, TrialRunner};
use muster_agent::settings_trial::lan::LanFault;
use muster_agent::settings_trial::{LanContact, SettingsTrials};
use muster_agent::state::BootRecord;
use muster_agent::update::verdict::{Look, Others, judge_other_servers};
use muster_protocol::ids::{Number, Role};
use muster_protocol::manifest::Manifest;
use muster_protocol::quorum::stop::Clearance;
use muster_protocol::settings::SettingsSeen;
use muster_protocol::staged::{TrialVerdict, is_working};
use muster_protocol::status::{State, Status};
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

/// Rounds that take so long follow each other after three seconds at the earliest, which saves time here.
const ROUND: Duration = Duration::from_secs(1);

impl Site {
    pub(super) fn run_round(&mut self, id: usize) {
        let (at, uptime_ms) = (self.nodes[id].at, self.nodes[id].run.uptime_ms);
        let mut runner = self.nodes[id].run.runner.take();
        if runner.as_mut().is_some_and(|runner| !self.apply_settings(id, runner)) {
            self.check_stop(id, "a fatal kernel setting");
            return self.power_cycle(at);
        }
        self.witness.alive_at.extend(self.nodes[id].has_kubelet().then_some((id, self.now)));
        self.observe(id);
        let Node { local, run, .. } = &mut self.nodes[id];
        for action in round::next(local, &run.seen, &mut run.memory, uptime_ms) {
            self.carry_out_action(id, action);
        }
        let unix_s = self.unix_s(at);
        let node = &mut self.nodes[id];
        if node.run.is_k3s_on_old_port
            && node.run.unit.runs()
            && round::may_restart_for_repair(&node.local, &node.run.seen, &mut node.run.memory, unix_s)
                .is_some()
        {
            node.run.restarts_k3s = Some("its address is on another port");
        }
        let mut status =
            health::status(&node.info, &node.local, &node.run.seen, &mut node.run.memory, uptime_ms, unix_s);
        node.run.memory.was_ready |= status.state == State::Ready;
        node.run.is_working = is_working(&status.evidence);
        let network = node.manifest().network.clone();
        match &mut runner {
            Some(runner) => node.judge_settings(runner, &mut status),
            None => {
                (status.capabilities, status.conditions, status.agent_version) = (None, None, "0.2.0".into())
            }
        }
        node.run.runner = runner;
        node.run.next_round = self.now
            + node.run.memory.pause(node.role(), &status, node.run.log.is_busy(), ROUND).as_millis() as u64;
        self.check_revert(id, &network);
        self.judge_system(id, &mut status);
        if let Some(cause) = self.nodes[id].run.restarts_k3s.take() {
            self.check_stop(id, cause);
            self.nodes[id].end_k3s(&mut self.world, Unit::Due(self.now));
        }
        if let Some(cause) = self.nodes[id].run.reboots {
            self.check_stop(id, cause);
            self.shut_down(id);
            return self.switch_on(at);
        }
        self.report(id, status);
    }

    /// Returns whether the machine survives them.
    fn apply_settings(&mut self, id: usize, runner: &mut TrialRunner) -> bool {
        let node = &mut self.nodes[id];
        let applies = runner.prepare(node, node.run.uplink.is_answering, node.run.uptime_ms);
        let settings = &node.local.manifest.get().settings;
        let crashes =
            applies && settings.modules.iter().chain(settings.sysctls.keys()).any(|it| it.contains(FATAL));
        let on_trial = runner.trials.network_files_on_trial().filter(|_| node.marker.is_some());
        let is_fatal = node.marker.is_some()
            && on_trial.unwrap_or(&runner.trials.proven.network_files).keys().any(|it| it.contains(FATAL));
        if !std::mem::replace(&mut node.run.has_fatal_network, is_fatal) && is_fatal {
            self.check_stop(id, "a fatal network file");
        }
        let (node, has_lan) = (&self.nodes[id], self.has_lan(self.nodes[id].at));
        runner.network = NetworkProbes {
            lan: on_trial.map(|_| has_lan.then_some(()).ok_or(LanFault::Lost(node.address()))),
            awaits_baseline: false,
            is_isolated: on_trial.is_some() && !has_lan,
            is_proxy_unreachable: runner.trials.proxy_on_trial().is_some_and(|it| it.contains(FATAL)),
        };
        !crashes
    }

    fn carry_out_action(&mut self, id: usize, action: Action) {
        let can_download = self.reaches_provisioner(self.nodes[id].at);
        let (node, world) = (&mut self.nodes[id], &mut self.world);
        match action {
            Action::SaveRecord(saved) => node.local.saved = saved,
            Action::CompleteTokens => node.run.memory.tokens_complete = true,
            Action::Install if can_download || node.downloaded == Some(node.manifest().versions()) => {
                (node.downloaded, node.run.memory.has_files) = (Some(node.manifest().versions()), true);
                if !node.local.saved.started {
                    (node.version, node.run.memory.k3s_version) = (node.manifest().versions(), None);
                }
            }
            Action::RestartK3s(_, why) => node.run.restarts_k3s = Some(why),
            Action::Retire => {
                node.end_k3s(world, Unit::Inactive);
                world.move_db_aside(node.slot, self.now);
                (node.local.saved, node.run.grant) = (retired(node.local.restored), None);
                node.run.memory.install_again();
            }
            Action::RemoveGrant => node.run.grant = None,
            Action::StartK3s => {
                (node.run.unit, node.run.seen.unit.active) = (Unit::Due(self.now), "activating".into())
            }
            Action::Install | Action::SaveTimeline | Action::Joined { .. } => {}
        }
    }

    fn judge_system(&mut self, id: usize, status: &mut Status) {
        let has_api = self.find_api(id).is_some();
        let Node { local, run, systems, marker: Some(_), .. } = &mut self.nodes[id] else { return };
        (status.image, status.systems) = (Some(systems.confirmed().image), Some(systems.seen()));
        if !systems.is_on_trial() {
            return;
        }
        let (role, may_stop) = (local.manifest.get().role, run.seen.may_stop_for_change(local).is_ok());
        let look = Look {
            is_ready: run.is_working,
            restarts: 0,
            others: match role {
                Role::Server if !local.saved.peers.is_empty() => judge_other_servers(&run.seen.outside),
                Role::Worker if !has_api => Others::Silent,
                Role::Server | Role::Worker => Others::Work,
            },
            is_etcd_down: role == Role::Server && run.seen.own.is_none() && may_stop,
            provisioner_answers: run.uplink.is_answering,
            lacks_space: false,
        };
        if systems.judge(look, run.uptime_ms) && may_stop {
            (systems.has_rolled_back, run.reboots) = (true, Some("a rollback"));
        }
    }
}

impl Node {
    fn judge_settings(&mut self, runner: &mut TrialRunner, status: &mut Status) {
        let (uptime_ms, is_working, mut seen) =
            (self.run.uptime_ms, self.run.is_working, SettingsSeen::default());
        if is_working && runner.trials.verdict() == TrialVerdict::Trying {
            runner.heartbeat.note_lease(&(uptime_ms / 10_000).to_le_bytes(), uptime_ms);
        }
        runner.sickness = status.conditions().into_iter().find(|it| it.is_sickness());
        let is_connected = self.run.uplink.is_answering;
        let evaluated = pin!(runner.evaluate(self, is_working, is_connected, uptime_ms, &mut seen))
            .poll(&mut Context::from_waker(Waker::noop()));
        assert!(evaluated.is_ready());
        status.evidence.settings = Some(seen);
        let mut warnings = status.derive_warnings();
        warnings.extend(runner.describe_next_boot(self));
        status.conditions.get_or_insert_default().extend(warnings);
    }
}

impl TrialHost for Node {
    fn local(&self) -> &LocalState {
        &self.local
    }

    fn seen(&self) -> &Seen {
        &self.run.seen
    }

    fn boot(&self) -> &BootRecord {
        &self.info.boot
    }

    fn read_signed_manifest(&mut self) -> Option<Manifest> {
        Some(self.signed.get().clone())
    }

    fn save_trials(&mut self, trials: &SettingsTrials) -> bool {
        self.trials = Some(trials.clone());
        self.read_manifest();
        true
    }

    fn read_k3s_manifest(&self) -> Option<Number> {
        self.k3s_manifest
    }

    fn read_k3s_version(&self) -> Option<String> {
        self.downloaded.is_some().then(|| self.version.k3s.clone())
    }

    fn is_gate_open(&self) -> bool {
        !self.run.seen.is_held && !matches!(self.run.seen.gate, Some(Err(_)))
    }

    fn is_revert_due(&self) -> bool {
        self.run.is_revert_due
    }

    fn set_revert_due(&mut self, is_due: bool) -> bool {
        self.run.is_revert_due = is_due;
        true
    }

    async fn probe_lan_contact(&self) -> LanContact {
        self.run.contact
    }

    async fn restart_k3s(&mut self, _: Clearance, why: &'static str) -> bool {
        self.run.restarts_k3s = Some(why);
        true
    }

    async fn reboot(&mut self) -> bool {
        self.run.reboots = Some("a reboot for its settings");
        true
    }
}
