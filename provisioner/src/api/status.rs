//! The data that `muster status` shows. The provisioner makes it, or `muster` itself from the nodes' answers
//! on the LAN.

use super::activity::Activity;
use super::apply::Unapplied;
use super::change::ChangePart;
use super::discovery::DiscoveryPart;
use super::history::{StageRow, UnknownMachines};
use super::os_update::{RolloutPart, SystemPart};
use super::recovery::{BackupPart, SnapshotPart};
use super::registry::RegistryPart;
use super::rollout::PermitsPart;
use super::usage::UsagePart;
use muster_protocol::capability::{Capabilities, Capability};
use muster_protocol::class::Fit;
use muster_protocol::compat;
use muster_protocol::condition::{Condition, ConditionCode, Conditions, Severity};
use muster_protocol::etcd::EtcdMember;
use muster_protocol::ids::{Role, Word};
use muster_protocol::status::{Evidence, LocalVolume, Progress, State, Status};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    pub source: StatusSource,
    pub cluster: ClusterPart,
    pub admission: AdmissionPart,
    #[serde(skip_serializing_if = "DiscoveryPart::is_idle")]
    pub discovery: DiscoveryPart,
    pub machines: Vec<MachinePart>,
    pub etcd: EtcdPart,
    #[serde(skip_serializing_if = "UnknownMachines::is_empty")]
    pub unknown_machines: UnknownMachines,
    /// `muster status` adds it, because the file is on the operator's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unapplied: Option<Unapplied>,
    /// What is not the real thing somewhere, in words.
    pub stand_ins: Vec<String>,
}

pub const API_VERSION: &str = "muster/v1";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StatusSource {
    #[default]
    Provisioner,
    Lan,
    /// From a newer muster.
    #[serde(untagged)]
    Other(String),
}

/// One word in JSON and on the screen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MachineState {
    /// Its agent was never heard.
    #[default]
    Unseen,
    /// It restarts, or loads its boot file.
    Starting,
    Silent,
    #[serde(untagged)]
    Reported(State),
    /// From a newer agent or provisioner. It is only shown.
    #[serde(untagged)]
    Other(String),
}

/// Reads the word that an agent sends.
impl From<&str> for MachineState {
    fn from(word: &str) -> Self {
        serde_json::from_value(word.into()).unwrap_or_else(|_| Self::Other(word.into()))
    }
}

impl fmt::Display for MachineState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ClassFit {
    Fits(Fit),
    /// Why the hardware does not fit the class, or a word of a newer provisioner.
    Other(String),
}

impl fmt::Display for ClassFit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPart {
    pub name: String,
    pub id: String,
    pub topology: String,
    /// `none`, `initialising` or `up`.
    pub state: String,
    pub conditions: Conditions,
    /// How many servers `cluster.toml` lacks before the cluster is created.
    pub missing_servers: usize,
    /// Who makes or joins the cluster now.
    pub lock: Option<String>,
    #[serde(skip_serializing_if = "PermitsPart::is_empty")]
    pub permits: PermitsPart,
    /// Why nothing is handed out.
    pub frozen: Option<String>,
    /// Values of `cluster.toml` that the nodes cannot use.
    pub unusable: Vec<String>,
    pub k3s: String,
    /// The address of the API that the servers move between them.
    pub vip: Option<String>,
    /// The networks of pods and Services.
    pub networks: Vec<String>,
    /// Whether Traefik and ServiceLB are both enabled. Only the provisioner knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_ingress: Option<bool>,
    /// The provisioner's port for downloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_port: Option<u16>,
    /// Registries of container images that want a login.
    pub registries: Vec<RegistryPart>,
    /// Only the provisioner knows it.
    pub backup: Option<BackupPart>,
    /// Only from the provisioner, while the cluster is up and a node is heard.
    pub snapshot: Option<SnapshotPart>,
    pub rollout: RolloutPart,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AdmissionPart {
    pub open: bool,
    pub until_unix_ms: Option<u64>,
    pub taken: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClassPart {
    pub declared: Option<String>,
    pub detected: Option<String>,
    pub fit: Option<ClassFit>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachinePart {
    pub name: String,
    /// A [`Role`], or a word of a newer provisioner.
    pub role: Option<Word>,
    pub class: ClassPart,
    pub architecture: Option<String>,
    /// Vendor and product, as its firmware names them.
    pub model: Option<String>,
    /// As declared: by these the machine is recognised.
    pub macs: Vec<String>,
    /// As declared: Muster never installs it.
    pub keeps_system: bool,
    /// Why its network boot got no answer or stopped. It is also one of `reasons`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boot_failure: Option<String>,
    pub address: Option<String>,
    pub state: MachineState,
    pub step: Option<Progress>,
    /// What every display shows. Symptoms of a planned change are left out.
    pub conditions: Conditions,
    /// For scripts: why it is not ready, as sentences, including those symptoms.
    pub reasons: Vec<String>,
    /// For scripts: its warnings, as sentences.
    pub warnings: Vec<String>,
    /// Why Wake-on-LAN cannot work. `None`: it may, or nothing is known.
    pub cannot_wake: Option<String>,
    pub key: Option<String>,
    /// `key` was admitted.
    pub is_admitted: bool,
    /// A server without which the cluster was recovered. With its old data, it could form a second cluster.
    pub lost: bool,
    /// Keys that asked for this name and wait for the operator.
    pub pending: Vec<PendingPart>,
    pub order: Option<OrderPart>,
    /// What it goes through now.
    pub change: Option<ChangePart>,
    /// Shown in place of `state` and `reasons`. Only the provisioner knows it.
    pub activity: Option<Activity>,
    pub evidence: Evidence,
    /// No new pods start on it. `None`: not known.
    pub cordoned: Option<bool>,
    pub taints: Vec<String>,
    pub labels: BTreeMap<String, String>,
    pub stages: Vec<StageRow>,
    pub stand_ins: Vec<String>,
    /// Its NVIDIA GPUs and their driver, in words. The evidence has the details.
    pub gpu: Option<String>,
    pub usage: UsagePart,
    pub versions: Versions,
    /// What its agent can do. `None`: it has not reported, or the source does not pass the list on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Capabilities>,
    /// Only of a machine that runs Muster's node image.
    pub system: Option<SystemPart>,
    /// It keeps its own system, whose updates wait for a restart.
    pub needs_restart: bool,
    /// `None`: it has reported none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_data: Option<ReportedPodData>,
    pub last_seen_unix_ms: Option<u64>,
}

/// The data of pods on a node's system disk. The node measures it every ten minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedPodData {
    pub reported_unix_ms: u64,
    /// How long before that report it was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    pub volumes: Vec<LocalVolume>,
    pub empty_dirs: Vec<LocalVolume>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Versions {
    pub agent: Option<String>,
    pub kernel: Option<String>,
    pub k3s: Option<String>,
    pub kata: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PendingPart {
    pub key: String,
    pub mac: String,
    pub detected: String,
    pub last_unix_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OrderPart {
    pub number: String,
    pub state: String,
    pub disk: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdPart {
    pub members: Vec<EtcdMemberPart>,
    /// The leader's member name.
    pub leader: Option<String>,
    /// Decimal, as text: it is larger than what JSON numbers hold exactly.
    pub cluster_id: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EtcdMemberPart {
    pub name: String,
    /// Decimal, as text.
    pub id: String,
    pub learner: bool,
}

impl ClusterStatus {
    /// Whether the cluster exists, and the applied configuration allows only one server.
    pub fn runs_with_one_server(&self) -> bool {
        self.cluster.is_up() && self.cluster.topology == "single"
    }

    /// Nobody on the LAN answered.
    pub fn is_silent(&self) -> bool {
        self.source == StatusSource::Lan && self.machines.iter().all(MachinePart::is_silent)
    }

    /// What the LAN leaves out and does not change, as it was known last.
    pub fn complete(&mut self, last: Self) {
        self.cluster.topology = last.cluster.topology;
        let mut last: BTreeMap<String, MachinePart> =
            last.machines.into_iter().map(|machine| (machine.name.clone(), machine)).collect();
        for machine in &mut self.machines {
            let Some(last) = last.remove(&machine.name) else { continue };
            if machine.class == ClassPart::default() {
                machine.class = last.class;
            }
            machine.architecture = machine.architecture.take().or(last.architecture);
            // `muster node wake` needs these when everything is off.
            machine.macs = last.macs;
            machine.model = last.model;
            machine.keeps_system |= last.keeps_system;
            machine.lost = last.lost;
            if machine.evidence.health.wake_on_lan.is_none() {
                machine.cannot_wake = last.cannot_wake;
            }
            machine.gpu = machine.gpu.take().or(last.gpu);
            machine.address = machine.address.take().or(last.address);
            machine.last_seen_unix_ms = machine.last_seen_unix_ms.or(last.last_seen_unix_ms);
        }
    }
}

impl ClusterPart {
    /// Its conditions for a person, who knows that a stopped cluster has no quorum.
    pub fn shown_conditions(&self) -> impl Iterator<Item = &Condition> {
        let is_stopped = self.conditions.has(ConditionCode::ClusterStopped);
        self.conditions
            .iter()
            .filter(move |it| !(is_stopped && it.known_code() == ConditionCode::QuorumUnknown))
    }

    /// Whether the cluster was created. It says nothing about its health.
    pub fn is_up(&self) -> bool {
        self.state == "up"
    }
}

impl EtcdPart {
    pub fn of(members: &[EtcdMember], leader: Option<u64>, cluster_id: Option<u64>) -> Self {
        let name = |member: &EtcdMember| {
            member.name.clone().unwrap_or_else(|| format!("{:x} (not started)", member.id))
        };
        let parts = members.iter().map(|member| EtcdMemberPart {
            name: name(member),
            id: member.id.to_string(),
            learner: member.learner,
        });
        Self {
            members: parts.collect(),
            leader: members.iter().find(|member| Some(member.id) == leader).map(name),
            cluster_id: cluster_id.map(|id| id.to_string()),
        }
    }
}

impl MachinePart {
    /// The state for display. `waiting` and `failed` need the operator, so no activity hides them.
    pub fn shown_state(&self) -> MachineState {
        match (&self.activity, &self.state) {
            (None, _) | (_, MachineState::Reported(State::Waiting | State::Failed)) => self.state.clone(),
            (Some(activity), _) => MachineState::Other(activity.name.clone()),
        }
    }

    pub fn is_removed(&self) -> bool {
        self.activity.as_ref().is_some_and(Activity::is_removed)
    }

    /// The step of its planned change and what holds that up, for commands that wait.
    pub fn describe_activity(&self) -> Option<String> {
        let summary = self.activity.as_ref()?.summary();
        let mut obstacles = self.conditions.clone();
        obstacles.retain(|it| it.severity != Severity::Warning || it.code == ConditionCode::Download);
        Some(obstacles.most_relevant().map_or_else(|| summary.clone(), |why| format!("{summary}; {why}")))
    }

    /// The sentences for `muster node explain`.
    pub fn shown_reasons(&self) -> &[String] {
        self.activity.as_ref().map_or(&self.reasons, |activity| &activity.reasons)
    }

    pub fn is_silent(&self) -> bool {
        self.state == MachineState::Silent
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.role.as_ref().is_some_and(|word| *word == role)
    }

    /// Whether its agent has reported, and has not shown this capability.
    pub fn agent_lacks(&self, capability: Capability) -> bool {
        let infer = || Some(compat::infer_capabilities(self.versions.agent.as_ref()?, &self.evidence));
        self.capabilities.clone().or_else(infer).is_some_and(|known| !known.contains(capability))
    }

    /// What the machine's own agent says of it.
    pub fn add_status(&mut self, status: &Status, now_unix_ms: u64) {
        (self.system, self.needs_restart) = (SystemPart::of(status, now_unix_ms), status.needs_restart);
        self.state = status.state.as_str().into();
        self.step = status.step.clone();
        self.conditions.extend(status.conditions());
        self.architecture = Some(status.arch.to_string());
        if let Some(address) = status.address {
            self.address = Some(address.to_string());
        }
        self.class.detected = Some(status.detected.to_string());
        self.class.fit = status.fit.map(ClassFit::Fits).or(self.class.fit.take());
        self.evidence = status.evidence.clone();
        self.cordoned = status.evidence.node.as_ref().and_then(|node| node.cordoned);
        self.cannot_wake = status.evidence.health.wake_on_lan.and_then(|card| card.fault()).map(Into::into);
        self.stand_ins = status.stand_ins.clone();
        self.gpu = status.evidence.gpu.as_ref().map(ToString::to_string);
        self.usage = UsagePart::of(status);
        self.capabilities = Some(compat::capabilities_of_status(status));
        self.versions = Versions {
            agent: Some(status.agent_version.clone()),
            kernel: Some(status.kernel.clone()),
            k3s: status.evidence.k3s.as_ref().map(|k3s| k3s.version.clone()),
            kata: status.evidence.kata.as_ref().map(|kata| kata.version.clone()),
        };
    }
}

/// The stand-ins of all machines, each once.
pub(crate) fn stand_ins(machines: &[MachinePart]) -> Vec<String> {
    let all: BTreeSet<&String> = machines.iter().flat_map(|machine| &machine.stand_ins).collect();
    all.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_plain_words_in_json_and_unknown_ones_are_kept() {
        for (word, state) in [
            ("silent", MachineState::Silent),
            ("ready", MachineState::Reported(State::Ready)),
            ("asleep", MachineState::Other("asleep".into())),
        ] {
            assert_eq!(serde_json::from_value::<MachineState>(word.into()).unwrap(), state);
            assert_eq!(serde_json::to_value(&state).unwrap(), word);
            assert_eq!(state.to_string(), word);
        }
        for (word, fit) in [
            ("declared, not detected", ClassFit::Fits(Fit::DeclaredOnly)),
            ("no", ClassFit::Other("no".into())),
        ] {
            assert_eq!(serde_json::from_value::<ClassFit>(word.into()).unwrap(), fit);
            assert_eq!(fit.to_string(), word);
        }
    }

    #[test]
    fn what_the_lan_leaves_out_is_as_it_was_known_last() {
        let class = |word: &str| ClassPart { declared: Some(word.into()), ..ClassPart::default() };
        let machine = |name: &str| MachinePart { name: name.into(), ..MachinePart::default() };
        let status = |machines| ClusterStatus { machines, ..ClusterStatus::default() };
        let known = |name: &str| MachinePart {
            class: class("mini-pc"),
            architecture: Some("x86_64".into()),
            gpu: Some("NVIDIA GB10, driver 580.95.05".into()),
            address: Some("10.77.0.11".into()),
            last_seen_unix_ms: Some(5),
            state: "ready".into(),
            macs: vec!["02:00:00:00:00:01".into()],
            ..machine(name)
        };
        let answered = MachinePart {
            class: class("generic"),
            address: Some("10.77.0.99".into()),
            last_seen_unix_ms: Some(9),
            ..machine("two")
        };
        let mut seen = status(vec![machine("one"), answered.clone(), machine("three")]);
        seen.complete(status(vec![known("two"), known("one")]));
        let one = MachinePart { state: MachineState::Unseen, ..known("one") };
        let MachinePart { architecture, gpu, macs, .. } = one.clone();
        let two = MachinePart { architecture, gpu, macs, ..answered };
        assert_eq!(seen.machines, [one, two, machine("three")]);
    }
}
