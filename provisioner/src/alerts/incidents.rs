//! Decides which findings are worth a message, and when. Pure.

use super::ordered_stops::PLANNED_DOWNTIME_MS;
use super::survey::{Finding, Subject, Survey};
use muster_protocol::condition::Condition;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long a failure lasts before it is posted. A node counts as silent only after 30 s, which come on top.
const FAILURE_DELAY_MS: u64 = 60_000;
/// How long a recovery lasts before it is posted, so that a flapping node is one incident.
const RECOVERY_DELAY_MS: u64 = 120_000;
/// A failure or recovery of this age joins a message that is due anyway, so that an outage is one message.
const JOIN_DELAY_MS: u64 = 15_000;
/// How long the nodes get to find a provisioner that has just started.
const STARTUP_DELAY_MS: u64 = 120_000;

/// The incidents that were posted and have not ended. They are saved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OpenIncidents {
    subjects: BTreeSet<Subject>,
    /// Whether lost redundancy or quorum was posted.
    etcd: bool,
    /// The subjects that release 0.3.0 does not know. It would not start with them in `subjects`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    warnings: BTreeSet<Subject>,
}

impl OpenIncidents {
    fn contains(&self, subject: &Subject) -> bool {
        self.subjects.contains(subject) || self.warnings.contains(subject)
    }

    fn update(&mut self, begun: &BTreeSet<Subject>, ended: &BTreeSet<Subject>) {
        let open = self.subjects.iter().chain(&self.warnings).chain(begun).filter(|it| !ended.contains(it));
        (self.warnings, self.subjects) = open.cloned().partition(|it| matches!(it, Subject::Warning { .. }));
    }
}

/// Measures how long each finding has lasted.
#[derive(Debug, Default)]
pub(super) struct IncidentTimers {
    failed: Stopwatches,
    /// The subjects that have failed or are changing.
    down: Stopwatches,
    recovered: Stopwatches,
}

impl IncidentTimers {
    /// Returns the lines of the message that is due, if any. `now_ms` counts from the provisioner's start.
    pub(super) fn handle(&mut self, now_ms: u64, survey: &Survey, open: &mut OpenIncidents) -> Vec<String> {
        self.update(now_ms, survey, open);
        if now_ms < STARTUP_DELAY_MS {
            return Vec::new();
        }
        let mut begun = self.failed.select_batch(now_ms, FAILURE_DELAY_MS, JOIN_DELAY_MS);
        begun.extend(self.down.select_batch(
            now_ms,
            PLANNED_DOWNTIME_MS,
            PLANNED_DOWNTIME_MS - FAILURE_DELAY_MS,
        ));
        let ended = self.recovered.select_batch(now_ms, RECOVERY_DELAY_MS, JOIN_DELAY_MS);
        open.update(&begun, &ended);

        let is_server = |subject: &Subject| matches!(subject, Subject::Server(_));
        let mut lines = Vec::new();
        match &survey.etcd {
            Some(condition) if begun.iter().chain(&ended).any(is_server) => {
                open.etcd = true;
                // The hint of a single server is in its own line.
                let has_one_cause = begun.iter().filter(|subject| is_server(subject)).count() == 1;
                let mut condition = condition.clone();
                condition.hint.take_if(|_| has_one_cause);
                condition.message.extend(name_unhealthy_servers(survey, &begun));
                lines.push(format!("PROBLEM: {condition}"));
            }
            None if open.etcd && !open.subjects.iter().any(is_server) => {
                open.etcd = false;
                lines.push("RESOLVED: all servers are healthy".into());
            }
            Some(_) | None => {}
        }
        for subject in &begun {
            if let Some(Finding::Failed(cause) | Finding::Changing(cause)) = survey.findings.get(subject) {
                // A sickness can also be the cause of a server's failure.
                let line = describe_failure(subject, cause);
                if !lines.contains(&line) {
                    lines.push(line);
                }
            }
        }
        lines.extend(ended.iter().map(|subject| describe_end(subject, survey)));
        lines
    }

    fn update(&mut self, now_ms: u64, survey: &Survey, open: &OpenIncidents) {
        let select_unposted = |is_wanted: fn(&Finding) -> bool| {
            let wanted = survey.findings.iter().filter(move |(_, finding)| is_wanted(finding));
            wanted.map(|(subject, _)| subject).filter(|subject| !open.contains(subject))
        };
        self.failed.run_only(now_ms, select_unposted(|it| matches!(it, Finding::Failed(_))));
        self.down
            .run_only(now_ms, select_unposted(|it| matches!(it, Finding::Failed(_) | Finding::Changing(_))));
        let is_over =
            |subject: &&Subject| survey.findings.get(subject).is_none_or(|it| *it == Finding::Healthy);
        self.recovered.run_only(now_ms, open.subjects.union(&open.warnings).filter(is_over));
    }
}

/// The time at which each subject entered one state.
#[derive(Debug, Default)]
struct Stopwatches(BTreeMap<Subject, u64>);

impl Stopwatches {
    fn run_only<'a>(&mut self, now_ms: u64, subjects: impl Iterator<Item = &'a Subject>) {
        self.0 = subjects.map(|it| (it.clone(), self.0.get(it).copied().unwrap_or(now_ms))).collect();
    }

    /// Once one subject has reached `due_ms`, returns all that have reached `join_ms`.
    fn select_batch(&self, now_ms: u64, due_ms: u64, join_ms: u64) -> BTreeSet<Subject> {
        let older_than =
            |age_ms| self.0.iter().filter(move |(_, since)| now_ms.saturating_sub(**since) >= age_ms);
        let is_due = older_than(due_ms).next().is_some();
        older_than(join_ms).filter(|_| is_due).map(|(subject, _)| subject.clone()).collect()
    }
}

/// `None` if each of them has a line of its own in this message.
fn name_unhealthy_servers(survey: &Survey, begun: &BTreeSet<Subject>) -> Option<String> {
    let mut names = Vec::new();
    let mut lacks_line = false;
    for (subject, finding) in &survey.findings {
        if let Subject::Server(name) = subject
            && *finding != Finding::Healthy
        {
            names.push(name.as_str());
            lacks_line |= !begun.contains(subject);
        }
    }
    lacks_line.then(|| format!("; not healthy: {}", names.join(", ")))
}

fn describe_failure(subject: &Subject, cause: &Condition) -> String {
    match subject {
        Subject::Server(node)
        | Subject::Worker(node)
        | Subject::Settings(node)
        | Subject::Warning { node, .. } => {
            format!("PROBLEM: {node}: {cause}")
        }
        Subject::OsUpdate => format!("PROBLEM: {cause}"),
    }
}

fn describe_end(subject: &Subject, survey: &Survey) -> String {
    match subject {
        Subject::Server(node) | Subject::Worker(node) => match survey.findings.contains_key(subject) {
            true => format!("RESOLVED: {node} is back"),
            false => format!("RESOLVED: {node} was removed from the cluster"),
        },
        Subject::Settings(node) => format!("RESOLVED: {node} no longer has failed settings"),
        Subject::Warning { node, code } => format!("RESOLVED: {node} no longer has the condition {code}"),
        Subject::OsUpdate => "RESOLVED: the OS update is no longer stopped by a rollback".into(),
    }
}

#[cfg(test)]
mod tests;
