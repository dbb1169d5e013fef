//! The owner's Kubernetes YAML: two files, the objects that they make, and a server that applies them.
//!
//! A file is one comment with its version. Kubernetes refuses an odd one.

use super::Site;
use muster::api::status::ClusterStatus;
use muster::api::workloads::{ListedFile, PackedText, WorkloadUpload};
use muster::workloads::packing::{pack_text, unpack_text};
use muster_protocol::condition::ConditionCode;
use muster_protocol::ids::Digest;
use muster_protocol::sync::{SyncReply, SyncRequest};
use muster_protocol::workloads::{Ledger, WorkloadFile, WorkloadReport};
use std::collections::BTreeMap;

const ON_CHANGE: &str = "app.yaml";
const ONCE: &str = "once.yaml";

/// What etcd has, so a restore rewinds it.
#[derive(Clone, Default)]
pub(super) struct AppliedFiles {
    ledger: Ledger,
    versions: BTreeMap<String, u16>,
}

/// A server's job.
#[derive(Clone, Default)]
pub(super) struct Applier {
    pub(super) report: Option<WorkloadReport>,
    /// When kubectl writes the objects of this file, and their version.
    writing: Option<(u64, WorkloadFile, u16)>,
}

pub(super) fn upload_files(version: u16) -> WorkloadUpload {
    let text = format!("#{version}");
    let digest = Digest::of(text.as_bytes());
    let listings =
        [ON_CHANGE, ONCE].map(|name| (name.into(), vec![ListedFile { name: name.into(), digest }]));
    WorkloadUpload { listings: listings.into(), contents: [(digest, pack_text(&text).unwrap())].into() }
}

impl Site {
    pub(super) fn take_job(&mut self, id: usize, request: &SyncRequest, reply: &SyncReply) {
        let node = &mut self.nodes[id];
        node.run
            .applier
            .report
            .take_if(|it| it.outcome.is_some() && Some(&*it) == request.workloads.as_ref());
        let Some(delivery) = reply.workloads.clone().filter(|_| node.run.applier.report.is_none()) else {
            return;
        };
        let Some(job) = node.verify(&Some(delivery.job), None, None) else { return };
        let job = job.into_inner();
        node.run.applier.report = Some(WorkloadReport { job: job.id, outcome: None });
        let Some(file) =
            job.apply.filter(|file| self.has_current_api(id) && self.applied.ledger.begin(job.id, file))
        else {
            return;
        };
        let version = unpack_text(&PackedText(delivery.packed), file.digest).unwrap()[1..].parse().unwrap();
        if self.applied.versions.get(&file.name) > Some(&version) {
            self.violate(format!("a manifest is reverted: {} to {version}", file.name));
        }
        self.nodes[id].run.applier.writing = Some((self.now + self.faults.stop_delay_ms, file, version));
    }

    /// Call this once a second.
    pub(super) fn continue_job(&mut self, id: usize) {
        let Applier { report: Some(WorkloadReport { job, outcome: None }), ref writing } =
            self.nodes[id].run.applier
        else {
            return;
        };
        if writing.as_ref().is_some_and(|(due, ..)| *due > self.now) {
            return;
        }
        let mut has_succeeded = self.has_current_api(id);
        if let Some((_, file, version)) = self.nodes[id].run.applier.writing.take().filter(|_| has_succeeded)
        {
            has_succeeded = version.is_multiple_of(2);
            self.applied.ledger.finish(job, &file, has_succeeded);
            self.applied.versions.extend(has_succeeded.then_some((file.name, version)));
        }
        let outcome =
            has_succeeded.then(|| self.applied.ledger.clone()).ok_or_else(|| "kubectl fails".into());
        self.nodes[id].run.applier.report = Some(WorkloadReport { job, outcome: Some(outcome) });
    }

    fn has_current_api(&self, id: usize) -> bool {
        self.world.is_ready(self.nodes[id].slot) && self.find_voter(&self.nodes[id]).is_some()
    }

    /// The owner never corrects a refused file, because that must block no repair.
    pub(super) fn lacks_manifests(&self, status: &ClusterStatus) -> bool {
        let (versions, wanted) = (&self.applied.versions, self.owner.manifests_version);
        let is_settled = match wanted.is_multiple_of(2) {
            true => versions.get(ON_CHANGE) == Some(&wanted) && versions.contains_key(ONCE),
            false => status.cluster.conditions.has(ConditionCode::ManifestsFailed),
        };
        !is_settled && !self.service.config().workloads.is_empty()
    }
}
