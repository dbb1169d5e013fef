//! Connects the files of `[[manifests]]` to `muster apply`, the servers' reports and the status.

use super::Core;
use super::operator::OperatorError;
use crate::api::apply::{Apply, ApplyPlan};
use crate::api::workloads::{PackedText, WorkloadOverview};
use crate::cluster::record::Cluster;
use crate::config::checked::Config;
use crate::context::Now;
use crate::store::{StoreError, events};
use crate::workloads::dispatch::Dispatcher;
use crate::workloads::stored::{StoredWorkloads, list_file_edits, read_contents};
use muster_protocol::capability::Capability;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::{Digest, NodeName};
use muster_protocol::keys::Fingerprint;
use muster_protocol::sync::SyncRequest;
use muster_protocol::workloads::{WorkloadDelivery, WorkloadJob};
use std::collections::BTreeMap;

pub(super) struct PlannedWorkloads {
    pub(super) next: StoredWorkloads,
    pub(super) contents: BTreeMap<Digest, PackedText>,
}

impl Core {
    /// Adds the files' changes to the plan. Returns what to save, if anything.
    pub(super) fn plan_workloads(
        &self,
        now: Now,
        new: &Config,
        ask: &Apply,
        plan: &mut ApplyPlan,
    ) -> Result<Option<PlannedWorkloads>, OperatorError> {
        let view = self.cx.store.view()?;
        let stored = StoredWorkloads::read(&view)?;
        let ledger = self.workloads.ledger();
        let next = stored.plan_next(&new.workloads, &ask.manifests.listings, &ledger, now.unix_ms);
        plan.edits.extend(list_file_edits(&stored.listings, &next.listings));
        plan.warnings.extend(stored.list_warnings(&next, &ledger));
        // A reinstall saves the result of a dry run, but sends no files.
        if next == stored || (ask.dry_run && !ask.manifests.listings.is_empty()) {
            return Ok(None);
        }
        let contents = next.check_contents(&stored.read_all_contents(&view)?, &ask.manifests);
        let contents = contents.map_err(|error| OperatorError::Edits(vec![format!("{error:#}")]))?;
        Ok(Some(PlannedWorkloads { next, contents }))
    }

    pub fn describe_workloads(&self) -> Result<WorkloadOverview, StoreError> {
        let record = self.cluster.record();
        Ok(WorkloadOverview {
            listings: StoredWorkloads::read(&self.cx.store.view()?)?.listings,
            is_new_cluster: !matches!(record.cluster, Cluster::Up { .. }) && record.restore.is_none(),
        })
    }

    pub fn read_workload(&self, digest: Digest) -> Result<Option<PackedText>, StoreError> {
        read_contents(&self.cx.store.view()?, digest)
    }

    /// Takes a server's report, and returns its next job.
    pub(super) fn exchange_workloads(
        &mut self,
        now: Now,
        name: &NodeName,
        key: Fingerprint,
        request: &SyncRequest,
    ) -> Result<Option<WorkloadDelivery>, StoreError> {
        let record = self.cluster.record();
        let sources = &self.cx.config.workloads;
        if sources.is_empty() || matches!(record.cluster, Cluster::None) {
            self.workloads = Dispatcher::default();
            return Ok(None);
        }
        if let Some(report) = &request.workloads {
            if let Some(file) = self.workloads.note_report(now.mono_ms, name, report) {
                let what = format!("{name} has applied `{}`", file.name);
                self.cx.store.write(|tx| events::note(tx, now.unix_ms, events::CLUSTER, what, None))?;
            }
            if report.outcome.is_none() {
                return Ok(None);
            }
        }
        let view = self.cx.store.view()?;
        let stored = StoredWorkloads::read(&view)?;
        let own = request.server.as_ref().and_then(|server| server.own.as_ref());
        let is_member = match &record.cluster {
            Cluster::Up { identity } => own.and_then(|own| own.identity) == Some(*identity),
            // The cluster is up only once this server's Node is ready, which may need a CNI plugin from these files.
            Cluster::Initialising { node, .. } => node == name,
            Cluster::None => false,
        };
        let can_apply = is_member
            && own.is_some_and(|own| own.ready)
            && !record.lost.contains(name)
            && request.status.supports(Capability::Workloads);
        if !can_apply || stored.find_unread(sources).is_some() || self.alarms.frozen(&view, now)?.is_some() {
            return Ok(None);
        }
        let Some(job) = self.workloads.assign_job(now, name, &stored.files) else { return Ok(None) };
        let packed = job.file.as_ref().map(|file| read_contents(&view, file.digest)).transpose()?;
        let names = stored.files.into_iter().map(|file| file.name).collect();
        let job = WorkloadJob { id: job.id, node: name.clone(), key, apply: job.file.clone(), names };
        Ok(Some(WorkloadDelivery { job: self.cx.sign(&job), packed: packed.flatten().unwrap_or_default().0 }))
    }

    pub(super) fn check_workloads(&self) -> Result<Vec<Condition>, StoreError> {
        let config = &self.cx.config;
        if config.workloads.is_empty() {
            return Ok(Vec::new());
        }
        let stored = StoredWorkloads::read(&self.cx.store.view()?)?;
        let heard: Vec<_> =
            config.servers().filter_map(|server| self.observed.status(&server.name)).collect();
        let (why, hint) = if let Some(source) = stored.find_unread(&config.workloads) {
            (
                format!("the provisioner does not have `{}` yet", source.path),
                "run muster apply on the host that has it",
            )
        } else if !heard.is_empty() && !heard.iter().any(|status| status.supports(Capability::Workloads)) {
            (
                "the servers' agents are too old".into(),
                "muster image build, then muster apply --system; adopt an adopted server again",
            )
        } else {
            return Ok(self.workloads.list_conditions(&stored.files));
        };
        Ok(vec![
            ConditionCode::ManifestsBlocked
                .because(format!("no manifest is applied, because {why}"))
                .with_hint(hint),
        ])
    }
}
