//! Ends an operation before it is done. A cancel, an unlock, a repair and an undone edit all end it here.
//!
//! What the operation has left in the store's other rows follows from the new record (`core/ending.rs`).

use super::{Controller, Moment, Unsaved, cordons};
use crate::cluster::change::answers::is_about;
use crate::cluster::evidence::others;
use crate::cluster::permit::Disruption;
use crate::cluster::phases::{LeavePhase, RemovePhase, UpgradePhase, Work};
use crate::cluster::reachable::{Life, worker_life};
use crate::cluster::reasons::Refusal;
use crate::cluster::record::{Change, Cluster};
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Number};
use std::sync::Arc;

/// A worker is stuck if one phase of its upgrade takes this long.
const STUCK_MS: u64 = 60_000;

/// What the operator must know after a cancel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CancelNote {
    #[error("the rollout is paused (hint: muster rollout resume)")]
    Paused,
    #[error("the upgrade continues once {0} is repaired or replaced (hint: muster rollout pause stops it)")]
    ContinuesAfter(NodeName),
    #[error(
        "it was stuck, so the upgrade continues with the other workers (hint: muster rollout pause stops it)"
    )]
    Skipped,
    #[error("it has switched to the new versions already, and keeps them")]
    HasSwitched,
    #[error("it may have begun to stop or restart already, which cannot be undone")]
    MayStop,
    #[error("it has booted the new OS already, and finishes its trial")]
    OnTrial,
    #[error("it has the new settings already, and finishes its trial")]
    HasSettings,
    #[error("it has left the cluster already, and joins again if it still has its install")]
    HasLeft,
    #[error("the install has begun and the disk's data is lost, so the install continues")]
    Installs,
    #[error(
        "it has its previous machine and disk again (hint: muster config pull updates your cluster.toml)"
    )]
    HasOldHardware,
}

impl Unsaved {
    /// Withdraws the change of this node with its commands. A later decision lifts its cordon and starts its k3s.
    pub(super) fn end_change(&mut self, moment: &Moment<'_>, node: &NodeName) -> Option<Change> {
        self.cancel_drain(moment, node);
        let record = &mut self.next.record;
        let lock = record.change.take_if(|change| change.node == *node);
        let had_lock = lock.is_some();
        let change = lock.or_else(|| record.workers.extract_if(.., |change| change.node == *node).next())?;
        self.end_commands(|row| match row.action {
            Action::RemoveMember { .. } => had_lock,
            _ => is_about(&row.action, &row.node, node),
        });
        // It keeps the versions with which its k3s has started.
        if let Some(to) = change.upgrade_from(UpgradePhase::Ready) {
            self.to_save.versions.push((node.clone(), to.clone()));
        }
        if had_lock && change.upgrade_from(UpgradePhase::Switch).is_some() {
            self.next.record.pauses.unproven = Some(node.clone());
        }
        self.next.grants.clear();
        self.next.waiting.remove(node);
        Some(change)
    }

    /// An init or a join continues, because its disk may hold a grant.
    pub(super) fn drop_intentions(&mut self, moment: &Moment<'_>, kept_from: Option<Number>) {
        let is_old = |it: &&Change| !it.has_grants() && kept_from.is_none_or(|kept| it.fence < kept);
        for change in Vec::from_iter(self.next.record.changes().filter(is_old).cloned()) {
            self.end_change(moment, &change.node);
            // `cluster.toml` would begin it again.
            let is_upgrade = matches!(change.work, Work::Upgrade { .. });
            self.next.record.pauses.rollouts.extend(is_upgrade.then_some(Disruption::Upgrade));
            self.note(Some(&change.node), "its operation was in the backup, and is stopped");
        }
        self.next.record.is_unconfirmed = true;
        if kept_from.is_none() {
            self.end_commands(|_| true);
            let fence = self.number();
            let Controller { record, timers, grants, .. } = &mut self.next;
            let has_trial = timers.trials.values().any(|trial| !trial.has_failed);
            record.pauses.rollouts.extend(has_trial.then_some(Disruption::Settings));
            record.rollout.queue.clear();
            record.renumber_grants(fence);
            grants.clear();
        }
    }

    /// Ends the change of a server that is in the way of this node's repair. Its rollout begins it again afterwards.
    pub(super) fn yield_lock_to(&mut self, moment: &Moment<'_>, repaired: &NodeName) {
        let lock = self.next.record.change.as_ref().map(|lock| lock.node.clone());
        if let Some(holder) = lock.filter(|holder| holder != repaired) {
            self.end_change(moment, &holder);
            self.note(Some(&holder), format!("its change starts over after the repair of {repaired}"));
        }
    }

    /// Ends whatever this node is going through, and stops its rollout. A pause holds all of `rollouts`.
    pub(super) fn cancel(
        &mut self,
        before: &Controller,
        moment: &Moment<'_>,
        node: &NodeName,
        rollouts: &[Disruption],
    ) -> Result<(), Refusal> {
        let change = before.record.change_of(node).filter(|it| Disruption::of(&it.work) != Disruption::Join);
        if change.is_some_and(|it| matches!(it.work, Work::Remove { phase: RemovePhase::Uninstall, .. })) {
            return Err(Refusal::Uninstalls(node.clone()));
        }
        let is_queued = before.record.rollout.queue.iter().any(|next| next.node == *node);
        if change.map_or(is_queued, |change| matches!(change.work, Work::System { .. })) {
            self.next.record.rollout.stop_at(node);
            self.note(None, "the OS update was cancelled");
        }
        let reboots =
            self.end_commands(|row| row.node == *node && row.action == Action::Reboot { reinstall: false });
        self.cancel_drain(moment, node);
        // If no server answers, a later decision uncordons it.
        if cordons::give_back(&mut self.next.record, node) {
            let _later = self.uncordon(before, moment, node);
        }
        self.notes.extend(before.find_irreversible(node));
        match change {
            Some(change) => {
                if matches!(change.work, Work::Upgrade { .. }) {
                    // A node that may be switching gets the options of its new version from the rollout of settings.
                    let is_switching = change.work.upgrade_phase() == Some(UpgradePhase::Switch);
                    let due = rollouts.iter().filter(|it| !is_switching || **it != Disruption::Settings);
                    self.stop_upgrade(before, moment, change, &Vec::from_iter(due.copied()));
                }
                self.end_change(moment, node);
                self.note(None, format!("the operation on {node} was cancelled"));
            }
            None if is_queued || before.drain_of(node).is_some() || !reboots.is_empty() => {}
            None if rollouts.is_empty() => return Err(Refusal::NothingToCancel(node.clone())),
            None => {
                self.pause(rollouts);
                let has_trial = before.timers.trials.get(node).is_some_and(|trial| !trial.has_failed);
                self.notes.extend(has_trial.then_some(CancelNote::HasSettings));
            }
        }
        Ok(())
    }

    /// Ends the change that holds the lock, and forgets its holder's last report. That disk may still hold a grant, so no
    /// other server joins until it has reported again, or an operator has excepted it with `--without`.
    pub(super) fn unlock(&mut self, before: &Controller, moment: &Moment<'_>) -> Result<(), Refusal> {
        let lock = before.record.change.as_ref().ok_or(Refusal::NotLocked)?;
        if matches!(before.record.cluster, Cluster::Initialising { .. }) {
            return Err(Refusal::IsTheFirst(lock.node.clone()));
        }
        if lock.work.upgrade_phase().is_some() {
            // The next decision lifts the pause of a rollout that is not due.
            self.cancel(before, moment, &lock.node, &[Disruption::OsUpdate, Disruption::Settings])?;
        }
        self.end_change(moment, &lock.node);
        self.next.servers.remove(&lock.node);
        self.next.waiting.clear();
        self.note(None, "the lock was released manually");
        Ok(())
    }

    pub(super) fn pause(&mut self, rollouts: &[Disruption]) {
        self.next.record.pauses.rollouts.extend(rollouts);
        self.notes.push(CancelNote::Paused);
        self.note(None, "the rollout was paused");
    }

    fn stop_upgrade(
        &mut self,
        before: &Controller,
        moment: &Moment<'_>,
        change: &Change,
        due: &[Disruption],
    ) {
        let node = &change.node;
        if before.record.pauses.rollouts.contains(&Disruption::Upgrade) {
            return self.pause(due);
        }
        if let Some(dead) = before.find_other_failed_server(moment, node) {
            return self.notes.push(CancelNote::ContinuesAfter(dead));
        }
        if before.record.workers.contains(change) {
            let latest = before.workers.get(node).map(Arc::as_ref);
            let runs =
                matches!(before.with_view(moment, |view| worker_life(view, node, latest)), Life::Runs { .. });
            let since_ms = before.timers.phases.get(node).map_or(moment.now_ms, |(_, since_ms)| *since_ms);
            let is_slow = moment.now_ms.saturating_sub(since_ms) >= STUCK_MS;
            if !runs || is_slow || change.failed.is_some() || before.is_broken(moment, node) {
                // One that is off follows when it is back.
                self.next.record.pauses.skipped.extend(runs.then(|| node.clone()));
                return self.notes.push(CancelNote::Skipped);
            }
        }
        self.pause(&[due, &[Disruption::Upgrade]].concat());
    }
}

impl Controller {
    /// What a cancel can no longer undo on this node.
    fn find_irreversible(&self, node: &NodeName) -> Option<CancelNote> {
        match self.record.change_of(node).map(|change| &change.work) {
            Some(Work::Upgrade { phase, .. }) if *phase >= UpgradePhase::Ready => {
                Some(CancelNote::HasSwitched)
            }
            Some(Work::System { phase, fell_back: false, .. }) if *phase >= UpgradePhase::Ready => {
                Some(CancelNote::OnTrial)
            }
            Some(work @ (Work::Replace { .. } | Work::Remove { .. }))
                if work.leaves().is_none_or(|phase| phase > LeavePhase::Member) =>
            {
                Some(CancelNote::HasLeft)
            }
            Some(_) | None => self.record.stops.contains_key(node).then_some(CancelNote::MayStop),
        }
    }

    /// A member that holds up the upgrade of this server.
    fn find_other_failed_server(&self, moment: &Moment<'_>, node: &NodeName) -> Option<NodeName> {
        let Cluster::Up { identity } = self.record.cluster else { return None };
        self.with_view(moment, |view| {
            let others = others(view, identity, view.server(node.as_str())?).ok();
            let missing = view.declared.iter().filter(|other| {
                other.name != *node
                    && others.as_ref().is_none_or(|it| it.lists(other).is_some() && !it.well.contains(other))
            });
            missing.map(|other| other.name.clone()).find(|other| self.is_broken(moment, other))
        })
    }
}
