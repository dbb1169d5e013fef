//! Which server holds the permit to stop, which ones wait for it, and what is paused.

use super::Sources;
use crate::api::rollout::{DisruptionPart, PermitsPart};
use crate::cluster::permit::Disruption;
use crate::cluster::versions::{gap, runs, wanted};
use crate::context::Now;
use crate::machines::held_settings::list_behind;
use crate::machines::pinned;
use crate::status::live::SILENT_MS;
use crate::store::{Read, StoreError};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::NodeName;

impl Sources<'_> {
    /// The nodes on which a rollout has yet to finish.
    pub fn list_due(&self, view: &impl Read) -> Result<Vec<(NodeName, Disruption)>, StoreError> {
        let config = &self.cx.config;
        let mut due = Vec::new();
        for (node, has) in pinned::installed(view, config)? {
            let to = config.machine(&node).map(|machine| wanted(config, machine));
            let is_outdated = to.is_some_and(|to| !runs(&has, &to) && gap(&has.k3s, &to.k3s).is_none());
            due.extend(is_outdated.then_some((node, Disruption::Upgrade)));
        }
        let updates = self.cluster.record().rollout.queue.iter().filter(|next| !next.to.is_rollback());
        due.extend(updates.map(|next| (next.node.clone(), Disruption::OsUpdate)));
        due.extend(list_behind(view, config)?.into_iter().map(|node| (node, Disruption::Settings)));
        Ok(due)
    }

    pub(super) fn permits_part(&self, view: &impl Read, now: Now) -> Result<PermitsPart, StoreError> {
        let record = self.cluster.record();
        let mut part = PermitsPart {
            paused: record.pauses.rollouts.iter().map(|rollout| (*rollout).into()).collect(),
            skipped: record.pauses.skipped.iter().cloned().collect(),
            ..PermitsPart::default()
        };
        let permits = self.cluster.permits(&self.cx.moment(view, now)?);
        let due = self.list_due(view)?;
        for name in self.cx.config.servers().map(|server| &server.name) {
            let entry = |reason: Disruption| DisruptionPart { node: name.clone(), reason: reason.into() };
            let held = permits.iter().find(|permit| permit.node == *name).map(|permit| permit.reason);
            part.holders.extend(held.map(entry));
            let latest = self.cluster.servers().get(name);
            let joins =
                latest.is_some_and(|it| it.wants_grant && now.mono_ms.saturating_sub(it.at_ms) <= SILENT_MS);
            let rolls_back =
                record.rollout.queue.iter().any(|next| next.node == *name && next.to.is_rollback());
            let wanted = due.iter().filter(|(node, _)| node == name).map(|(_, reason)| *reason);
            let wanted = wanted
                .chain(joins.then_some(Disruption::Join))
                .chain(rolls_back.then_some(Disruption::OsRollback));
            part.waiting.extend(wanted.filter(|reason| Some(*reason) != held).map(entry));
        }
        Ok(part)
    }
}

pub(super) fn describe_permits(PermitsPart { holders, waiting, paused, .. }: &PermitsPart) -> Vec<Condition> {
    let list = |all: &[DisruptionPart]| {
        all.iter().map(|it| format!("{} ({})", it.node, it.reason)).collect::<Vec<_>>().join(", ")
    };
    let mut found = Vec::new();
    // A stopped cluster has its own line.
    if holders.iter().any(|holder| holder.reason != Disruption::Shutdown) {
        let next = if waiting.is_empty() { String::new() } else { format!("; waiting: {}", list(waiting)) };
        found.push(
            ConditionCode::PermitHeld.because(format!("the permit is held by {}{next}", list(holders))),
        );
    }
    if !paused.is_empty() {
        let names = paused.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let message = format!("the rollout is paused: {names}");
        found.push(ConditionCode::RolloutPaused.because(message).with_hint("muster rollout resume"));
    }
    found
}
