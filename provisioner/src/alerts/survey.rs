//! Reads from the status what is wrong, and whether that was planned. Pure.

use super::ordered_stops::{OrderedStops, StopKind};
use crate::api::status::{ClusterStatus, MachinePart, MachineState};
use crate::status::cluster_conditions::is_healthy_voter;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::Role;
use muster_protocol::status::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What will stop a node that still runs, or endangers it. Each is an incident of its own, as each sickness is.
const POSTED_WARNINGS: [ConditionCode; 6] = [
    ConditionCode::AddressConflict,
    ConditionCode::CertificatesExpire,
    ConditionCode::Cloned,
    ConditionCode::NicReset,
    ConditionCode::OsOutdated,
    ConditionCode::SystemDiskFull,
];

/// What an incident is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Subject {
    Server(String),
    Worker(String),
    OsUpdate,
    /// The new settings of this node.
    Settings(String),
    /// A sickness, or one of [`POSTED_WARNINGS`]. The code is text, because a newer release may have saved it.
    Warning {
        node: String,
        code: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    Healthy,
    Failed(Condition),
    /// It is down, but on its way back.
    Changing(Condition),
    /// No incident begins or ends, for example because the cluster was stopped.
    Suspended,
}

pub(super) struct Survey {
    pub(super) findings: BTreeMap<Subject, Finding>,
    /// The lost redundancy or quorum. It is a consequence of the servers' findings, so it is only posted with them.
    pub(super) etcd: Option<Condition>,
}

/// The trial of new settings on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trial<'a> {
    pub(super) node: &'a str,
    pub(super) has_failed: bool,
}

pub(super) fn survey_cluster(
    status: &ClusterStatus,
    stops: &OrderedStops,
    trial: Option<Trial<'_>>,
) -> Survey {
    let nodes =
        || status.machines.iter().filter(|it| (it.is_admitted || it.change.is_some()) && !it.is_removed());
    let servers = || nodes().filter(|node| node.has_role(Role::Server));
    let is_shut_down = |node: &MachinePart| stops.kind_of(&node.name) == Some(StopKind::Shutdown);
    let is_planned = |node: &MachinePart| {
        node.change.is_some()
            || stops.kind_of(&node.name).is_some()
            || trial == Some(Trial { node: &node.name, has_failed: false })
    };
    // Without a majority of the servers, the nodes that still run are unhealthy through no fault of their own.
    let breaks_quorum = |count: usize| count > 0 && 2 * count >= servers().count();
    let is_cluster_stopped = breaks_quorum(servers().filter(|it| is_shut_down(it)).count());
    let is_cluster_changing = breaks_quorum(servers().filter(|it| is_planned(it)).count());

    let mut findings = BTreeMap::new();
    for node in nodes() {
        let is_server = node.has_role(Role::Server);
        let is_running = matches!(node.state, MachineState::Reported(State::Ready | State::Degraded));
        let finding = if is_running && (!is_server || is_healthy_voter(node)) {
            Finding::Healthy
        } else if is_shut_down(node) || (is_cluster_stopped && !node.is_silent()) {
            Finding::Suspended
        } else if !is_planned(node) && (node.is_silent() || (is_running && !is_cluster_changing)) {
            Finding::Failed(find_cause(node))
        } else {
            Finding::Changing(find_cause(node))
        };
        // Agents also report settings that merely wait for a restart under this code.
        let has_failed_trial = trial == Some(Trial { node: &node.name, has_failed: true });
        let settings = match node.conditions.find(ConditionCode::SettingsFailed).filter(|_| has_failed_trial)
        {
            _ if finding != Finding::Healthy => Finding::Suspended,
            Some(condition) => Finding::Failed(condition.clone()),
            None => Finding::Healthy,
        };
        let subject = if is_server { Subject::Server } else { Subject::Worker };
        findings.insert(subject(node.name.clone()), finding);
        findings.insert(Subject::Settings(node.name.clone()), settings);
        for code in POSTED_WARNINGS.into_iter().chain(ConditionCode::SICKNESSES) {
            let finding = match node.conditions.find(code) {
                Some(condition) if !node.is_silent() => Finding::Failed(condition.clone()),
                // A planned change hides some conditions.
                None if is_running && !is_planned(node) => Finding::Healthy,
                Some(_) | None => Finding::Suspended,
            };
            findings.insert(Subject::Warning { node: node.name.clone(), code: code.to_string() }, finding);
        }
    }
    let rollback =
        status.cluster.rollout.stopped.as_ref().map(|why| ConditionCode::OsUpdateFailed.because(why));
    findings.insert(Subject::OsUpdate, rollback.map_or(Finding::Healthy, Finding::Failed));
    let conditions = &status.cluster.conditions;
    let etcd = [ConditionCode::ClusterStopped, ConditionCode::QuorumUnknown, ConditionCode::RedundancyLost]
        .into_iter()
        .find_map(|code| conditions.find(code));
    Survey { findings, etcd: etcd.cloned() }
}

fn find_cause(node: &MachinePart) -> Condition {
    // The advice for a lost quorum is a recovery, and it may be outdated by the time that somebody reads the chat.
    let mut conditions = node.conditions.clone();
    conditions.retain(|condition| condition.code != ConditionCode::QuorumLost);
    let known = conditions.find(ConditionCode::Silent).or(conditions.most_relevant()).cloned();
    let mut cause = known.unwrap_or_else(|| ConditionCode::Other.because(format!("it is {}", node.state)));
    if let Some(activity) = &node.activity {
        cause.message = format!("{}; {}", activity.summary(), cause.message);
    }
    cause.hint.get_or_insert_with(|| format!("muster node explain {}", node.name));
    cause
}
