//! Decides which server applies which file next. Nothing here is saved: after a restart, the cluster's ledger is read again.

use crate::context::Now;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::NodeName;
use muster_protocol::workloads::{APPLY_TIMEOUT_S, Ledger, Standing, WorkloadFile, WorkloadReport};

/// How often the ledger is read while nothing is due. A recovery of etcd may have rewound it.
const READ_INTERVAL_MS: u64 = 60_000;
/// A server that does not report its job for this long loses it.
const SILENCE_TIMEOUT_MS: u64 = 30_000;
/// Longer than all calls of kubectl in one job.
const JOB_TIMEOUT_MS: u64 = 2 * APPLY_TIMEOUT_S * 1000;
const MAX_RETRY_DELAY_MS: u64 = 60_000;
/// A server that keeps failing waits this much longer, so that another one gets the job.
const HANDOVER_DELAY_MS: u64 = 10_000;
/// These are normal: an object fails until Kubernetes serves its CRD, or has its namespace.
const EXPECTED_FAILURES: u32 = 2;

#[derive(Debug, Default)]
pub struct Dispatcher {
    /// `None` until a server has read it.
    ledger: Option<Ledger>,
    next_read_ms: u64,
    running: Option<RunningJob>,
    failure: Option<FailedJob>,
    last_id: u64,
}

#[derive(Debug)]
pub struct RunningJob {
    pub id: u64,
    pub file: Option<WorkloadFile>,
    node: NodeName,
    began_ms: u64,
    heard_ms: u64,
}

#[derive(Debug)]
struct FailedJob {
    job: RunningJob,
    why: String,
    count: u32,
}

impl Dispatcher {
    /// It is empty if it is not known.
    pub fn ledger(&self) -> Ledger {
        self.ledger.clone().unwrap_or_default()
    }

    /// Returns the file that this report shows to be applied.
    pub fn note_report(
        &mut self,
        now_ms: u64,
        node: &NodeName,
        report: &WorkloadReport,
    ) -> Option<WorkloadFile> {
        let Some(job) = self.running.as_mut().filter(|job| job.node == *node && job.id == report.job) else {
            // An abandoned job may have changed the ledger.
            if report.outcome.is_some() {
                self.next_read_ms = now_ms;
            }
            return None;
        };
        job.heard_ms = now_ms;
        let outcome = report.outcome.as_ref()?;
        let job = self.running.take()?;
        match outcome {
            Ok(ledger) => {
                self.ledger = Some(ledger.clone());
                self.failure = None;
                let is_own = |file: &WorkloadFile| {
                    ledger.0.get(&file.name).is_some_and(|it| it.is_complete && it.job == Some(job.id))
                };
                job.file.filter(is_own)
            }
            Err(error) => {
                self.note_failure(job, error.to_string());
                None
            }
        }
    }

    fn note_failure(&mut self, job: RunningJob, why: String) {
        let earlier = self.failure_of(job.file.as_ref()).map_or(0, |failure| failure.count);
        self.failure = Some(FailedJob { job, why, count: earlier.saturating_add(1) });
    }

    fn failure_of(&self, file: Option<&WorkloadFile>) -> Option<&FailedJob> {
        self.failure.as_ref().filter(|failure| failure.job.file.as_ref() == file)
    }

    fn find_due<'a>(&self, files: &'a [WorkloadFile]) -> Option<&'a WorkloadFile> {
        let ledger = self.ledger.as_ref()?;
        files.iter().find(|file| ledger.standing_of(file) == Standing::Due)
    }

    /// The job for a server that runs none, and whose API answers.
    pub fn assign_job(&mut self, now: Now, node: &NodeName, files: &[WorkloadFile]) -> Option<&RunningJob> {
        let now_ms = now.mono_ms;
        let is_lost = |job: &mut RunningJob| {
            now_ms > (job.heard_ms + SILENCE_TIMEOUT_MS).min(job.began_ms + JOB_TIMEOUT_MS)
        };
        if let Some(job) = self.running.take_if(is_lost) {
            self.note_failure(RunningJob { heard_ms: now_ms, ..job }, "it has reported no result".into());
        }
        let file = self.find_due(files);
        // This server never got its job, and an edit has outdated that.
        self.running.take_if(|job| job.node == *node && job.file.as_ref() != file);
        let due_ms = match self.failure_of(file) {
            Some(FailedJob { job, count, .. }) => {
                let handover_ms =
                    if job.node == *node && *count > EXPECTED_FAILURES { HANDOVER_DELAY_MS } else { 0 };
                job.heard_ms
                    + 2_u64.saturating_pow(*count).saturating_mul(1000).min(MAX_RETRY_DELAY_MS)
                    + handover_ms
            }
            None if file.is_some() => now_ms,
            None => self.next_read_ms,
        };
        if self.running.is_none() && now_ms >= due_ms {
            self.last_id = now.unix_ms.max(self.last_id + 1);
            self.next_read_ms = now_ms + READ_INTERVAL_MS;
            self.running = Some(RunningJob {
                id: self.last_id,
                file: file.cloned(),
                node: node.clone(),
                began_ms: now_ms,
                heard_ms: now_ms,
            });
        }
        self.running.as_ref().filter(|job| job.node == *node)
    }

    /// Empty if the cluster has all files.
    pub fn list_conditions(&self, files: &[WorkloadFile]) -> Vec<Condition> {
        let is_superseded = |file: &&WorkloadFile| {
            self.ledger.as_ref().is_some_and(|it| it.standing_of(file) == Standing::Superseded)
        };
        let superseded = files.iter().filter(is_superseded).map(|file| {
            ConditionCode::ManifestsSuperseded
                .because(format!("the cluster keeps a newer `{}` than this provisioner has", file.name))
                .with_hint("run muster apply with the newest file; to go back instead, change a comment in the old one first")
        });
        superseded.chain(self.describe_progress(files)).collect()
    }

    fn describe_progress(&self, files: &[WorkloadFile]) -> Option<Condition> {
        let due = self.find_due(files);
        let Some(FailedJob { job, why, .. }) = self.failure_of(due).filter(|it| it.count > EXPECTED_FAILURES)
        else {
            let message = match due {
                Some(file) => format!("applying `{}`", file.name),
                None if self.ledger.is_none() => "the manifests wait for a server whose API answers".into(),
                None => return None,
            };
            return Some(ConditionCode::ManifestsPending.because(message));
        };
        let node = &job.node;
        let (what, hint) = match due {
            Some(file) => (
                format!("apply `{}`", file.name),
                "Muster keeps trying, and later files wait; if the file is wrong, correct it and run muster apply".into(),
            ),
            None => ("tell which manifests are applied".into(), format!("muster node logs {node}")),
        };
        Some(
            ConditionCode::ManifestsFailed
                .because(format!("{node} cannot {what}: {why:.600}"))
                .with_hint(hint),
        )
    }
}
