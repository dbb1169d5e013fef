//! Decides why a running node cannot run pods, and what repairs it. Pure.
//!
//! Most symptoms also occur during a normal start, so they count only once they last. None of this concerns etcd's quorum.

use crate::node::k3s::units::UnitState;
use crate::node::report::system_disk::{DiskFault, SystemDiskSeen};
use muster_protocol::condition::{Condition, ConditionCode, Conditions};
use muster_protocol::etcd::{NodeSeen, OwnMember};
use muster_protocol::ids::NodeName;

/// How long a symptom must last.
const LASTING_MS: u64 = 30_000;
/// The same for the kubelet of a node that has not been ready yet. It may be waiting for images or for its pod network.
const LASTING_AT_START_MS: u64 = 600_000;
/// k3s may exit once or twice during a planned change, for example while etcd elects a leader.
const CRASH_LOOP_EXITS: usize = 3;
const CRASH_LOOP_WINDOW_MS: u64 = 300_000;
/// A crash loop is over when k3s has run for twice as long as between its exits, and at least for this time.
const MIN_RECOVERY_MS: u64 = 20_000;
const LOW_INODES_PERCENT: u64 = 10;
const FREE_SPACE_HINT: &str = "delete volumes or files over SSH; du -xhd4 /var | sort -h finds them";
const FREE_INODES_HINT: &str = "delete files over SSH; du -xd4 --inodes /var | sort -n finds them";

/// What one round has observed.
pub(super) struct Symptoms<'a> {
    pub(super) name: &'a NodeName,
    pub(super) was_ready: bool,
    pub(super) disk: SystemDiskSeen,
    pub(super) unit: &'a UnitState,
    /// Then systemd's restarts are no crashes.
    pub(super) is_gate_closed: bool,
    pub(super) crash_cause: Option<&'a str>,
    pub(super) is_runtime_silent: bool,
    pub(super) etcd: Option<&'a OwnMember>,
    /// Why etcd's `/health` fails, in its own words.
    pub(super) etcd_complaint: Option<&'a str>,
    pub(super) node: Option<&'a NodeSeen>,
    /// The API works, and has no Node of this name.
    pub(super) is_node_missing: bool,
}

/// Since when each symptom has lasted.
#[derive(Debug, Clone, Default)]
pub(super) struct SicknessWatch {
    pub(super) exits: ExitHistory,
    failing_etcd: Onset,
    silent_runtime: Onset,
    missing_node: Onset,
    unready_kubelet: Onset,
}

impl SicknessWatch {
    /// Call this in every round.
    pub(super) fn diagnose(&mut self, symptoms: &Symptoms<'_>, now_ms: u64) -> Conditions {
        let Symptoms { name, disk, node, .. } = *symptoms;
        let mut found = check_disk(name, disk);
        found.extend(self.check_etcd(symptoms, now_ms));
        found.extend(self.check_k3s(symptoms, now_ms));
        let pressures = node.iter().flat_map(|node| &node.pressures);
        let unexplained = pressures.filter(|kind| *kind != "DiskPressure" || disk.fault.is_none());
        found.extend(unexplained.map(|kind| describe_pressure(name, kind)));
        found
    }

    fn check_etcd(&mut self, symptoms: &Symptoms<'_>, now_ms: u64) -> Option<Condition> {
        // Learners and members without a leader fail a readiness check of their own.
        let is_failing =
            symptoms.etcd.is_some_and(|own| !own.healthy && !own.learner && own.leader.is_some());
        let failing_ms = self.failing_etcd.measure(is_failing, now_ms);
        if symptoms.etcd?.is_full {
            let condition =
                ConditionCode::EtcdFull.because("etcd has reached its quota, and refuses all writes");
            return Some(condition.with_hint("muster cluster defrag"));
        }
        (failing_ms >= LASTING_MS).then(|| {
            let why = symptoms.etcd_complaint.unwrap_or("it does not answer in time");
            ConditionCode::EtcdFailing
                .because(format!("etcd fails its health check: {why}"))
                .with_hint(format!("muster node logs {} --unit k3s", symptoms.name))
        })
    }

    /// Each of these causes the ones after it, so only the first is reported.
    fn check_k3s(&mut self, symptoms: &Symptoms<'_>, now_ms: u64) -> Option<Condition> {
        let Symptoms { name, unit, node, .. } = *symptoms;
        self.exits.note(unit.restarts, symptoms.is_gate_closed, now_ms);
        let is_active = unit.active == "active";
        let complaint = node.and_then(|node| node.not_ready_reason.as_ref());
        let silent_ms = self.silent_runtime.measure(is_active && symptoms.is_runtime_silent, now_ms);
        let missing_ms = self.missing_node.measure(is_active && symptoms.is_node_missing, now_ms);
        let unready_ms = self.unready_kubelet.measure(is_active && complaint.is_some(), now_ms);
        let patience_ms = if symptoms.was_ready { LASTING_MS } else { LASTING_AT_START_MS };
        let logs = format!("muster node logs {name} --unit k3s");
        let reboot = format!("muster node reboot {name}");
        Some(if self.exits.is_crash_loop(now_ms) {
            let cause = symptoms.crash_cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            ConditionCode::K3sCrashing.because(format!("k3s keeps exiting{cause}")).with_hint(logs)
        } else if silent_ms >= LASTING_MS {
            ConditionCode::RuntimeHung
                .because("containerd does not answer, so no pod starts or ends")
                .with_hint(reboot)
        } else if missing_ms >= patience_ms {
            ConditionCode::NodeDeleted
                .because("Kubernetes has no Node for it, and the kubelet registers only when it starts")
                .with_hint(reboot)
        } else {
            let why = complaint.filter(|_| unready_ms >= patience_ms)?;
            ConditionCode::KubeletUnhealthy
                .because(format!("the kubelet is not ready: {why}"))
                .with_hint(format!("read {logs}; then run {reboot}"))
        })
    }
}

fn check_disk(name: &NodeName, disk: SystemDiskSeen) -> Conditions {
    let check = format!(
        "read muster node logs {name} --unit kernel; then muster node reboot {name} checks the file system"
    );
    let mut found = Conditions::default();
    if let Some(fault) = disk.fault {
        let (message, hint) = match fault {
            DiskFault::NoSpace => ("/var is full", FREE_SPACE_HINT),
            DiskFault::NoInodes => ("/var has no inodes left", FREE_INODES_HINT),
            DiskFault::ReadOnly => ("/var has become read-only", &*check),
            DiskFault::IoErrors => ("/var has failed with I/O errors", &*check),
        };
        found.add(ConditionCode::SystemDiskUnusable.because(message).with_hint(hint));
        return found;
    }
    if disk.has_errors {
        found.add(ConditionCode::DiskHealth.because("the file system of /var has errors").with_hint(check));
    }
    if let Some(percent) = disk.free_inodes_percent.filter(|percent| *percent < LOW_INODES_PERCENT) {
        let message = format!("/var has {percent} % of its inodes left");
        found.add(ConditionCode::SystemDiskFull.because(message).with_hint(FREE_INODES_HINT));
    }
    found
}

fn describe_pressure(name: &NodeName, kind: &str) -> Condition {
    const EVICTS: &str =
        "the kubelet evicts pods, and refuses new ones until five minutes after the shortage";
    let pods = format!("stop or limit the pod that uses most; kubectl describe node {name} lists them");
    let (effect, hint) = match kind {
        "DiskPressure" => (EVICTS, FREE_SPACE_HINT.into()),
        "MemoryPressure" | "PIDPressure" => (EVICTS, pods),
        _ => ("no pod is scheduled there", format!("kubectl describe node {name}")),
    };
    ConditionCode::NodePressure.because(format!("Kubernetes reports {kind}: {effect}")).with_hint(hint)
}

/// The uptime at which a symptom began.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Onset(Option<u64>);

impl Onset {
    /// How long the symptom has lasted without a break.
    pub(super) fn measure(&mut self, is_present: bool, now_ms: u64) -> u64 {
        self.0 = is_present.then(|| self.0.unwrap_or(now_ms));
        self.0.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }
}

/// When systemd last restarted k3s.
#[derive(Debug, Clone, Default)]
pub(super) struct ExitHistory {
    restarts: Option<u32>,
    exits_ms: Vec<u64>,
}

impl ExitHistory {
    fn note(&mut self, restarts: u32, is_gate_closed: bool, now_ms: u64) {
        let before = self.restarts.replace(restarts).unwrap_or(restarts);
        // systemd counts from zero after a restart that was ordered.
        if restarts < before || is_gate_closed {
            self.exits_ms.clear();
        } else if restarts > before {
            self.exits_ms.push(now_ms);
            self.exits_ms.drain(..self.exits_ms.len().saturating_sub(CRASH_LOOP_EXITS));
        }
    }

    pub(super) fn has_recent_exit(&self, now_ms: u64) -> bool {
        self.exits_ms.last().is_some_and(|last_ms| now_ms.saturating_sub(*last_ms) < MIN_RECOVERY_MS)
    }

    pub(super) fn is_crash_loop(&self, now_ms: u64) -> bool {
        let [first_ms, _, last_ms] = *self.exits_ms else { return false };
        let span_ms = last_ms.saturating_sub(first_ms);
        span_ms <= CRASH_LOOP_WINDOW_MS && now_ms.saturating_sub(last_ms) < span_ms.max(MIN_RECOVERY_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    /// The seconds of the first quarter of an hour in which a node with these symptoms has a condition.
    fn list_sick_seconds(restarts: fn(u64) -> u64, change: impl Fn(&mut Symptoms<'_>, u64)) -> Vec<u64> {
        let (name, mut watch) = (Cluster::name(4), SicknessWatch::default());
        let is_sick = |second: &u64| {
            let restarts = restarts(*second).try_into().unwrap();
            let unit = UnitState { active: "active".into(), restarts, ..UnitState::default() };
            let mut symptoms = Symptoms {
                name: &name,
                was_ready: true,
                disk: SystemDiskSeen::default(),
                unit: &unit,
                is_gate_closed: false,
                crash_cause: None,
                is_runtime_silent: false,
                etcd: None,
                etcd_complaint: None,
                node: None,
                is_node_missing: false,
            };
            change(&mut symptoms, *second);
            !watch.diagnose(&symptoms, second * 1000).is_empty()
        };
        (0..900).filter(is_sick).collect()
    }

    #[test]
    fn a_crash_loop_is_reported_without_gaps_even_if_k3s_is_active_in_every_round() {
        assert_eq!(list_sick_seconds(|second| second / 90, |_, _| {}), Vec::from_iter(270..900));
        assert_eq!(list_sick_seconds(|second| second.min(60) / 6, |_, _| {}), Vec::from_iter(18..80));
    }

    #[test]
    fn rare_exits_earlier_ones_and_refusals_of_the_gate_are_no_crash_loop() {
        assert!(list_sick_seconds(|second| second / 200, |_, _| {}).is_empty());
        assert!(list_sick_seconds(|second| 50 + second.min(2), |_, _| {}).is_empty());
        assert!(list_sick_seconds(|second| second / 6, |it, _| it.is_gate_closed = true).is_empty());
    }

    #[test]
    fn a_symptom_counts_once_it_lasts_and_later_during_the_first_start() {
        assert!(list_sick_seconds(|_| 0, |it, second| it.is_runtime_silent = second % 25 > 0).is_empty());
        assert_eq!(list_sick_seconds(|_| 0, |it, _| it.is_runtime_silent = true)[0], 30);
        assert_eq!(list_sick_seconds(|_| 0, |it, _| it.is_node_missing = true)[0], 30);
        assert_eq!(
            list_sick_seconds(|_| 0, |it, _| (it.is_node_missing, it.was_ready) = (true, false))[0],
            600
        );
    }
}
