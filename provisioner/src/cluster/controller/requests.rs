//! What an operator asks for. Each may be refused, with the reason.

use super::{Controller, Moment, Unsaved, cordons};
use crate::api::recovery::RestoreOrder;
use crate::cluster::disruption::holders;
use crate::cluster::evidence::{ClusterView, check_is_server};
use crate::cluster::maintenance;
use crate::cluster::permit::Disruption;
use crate::cluster::phases::{ReplacePhase, Work};
use crate::cluster::reachable;
use crate::cluster::reasons::Refusal;
use crate::cluster::record::{Change, Cluster, Queued, Record, Rollout};
use crate::cluster::{repair, restore, versions};
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Number, Role};

/// With `force`, pods that no controller starts again are evicted, too.
#[derive(Debug, Clone, Copy)]
pub enum Request<'a> {
    /// Take the node out of the cluster, and reinstall it. Ordered once more while it waits for its install, it is
    /// installed again. `installed` is the order under which its disk was installed last.
    Replace {
        node: &'a NodeName,
        force: bool,
        installed: Option<Number>,
    },
    /// Take the node out of the cluster for good. An adopted machine keeps its own system.
    Remove {
        node: &'a NodeName,
        force: bool,
        adopted: bool,
    },
    /// These nodes get a new system, in place of those that still waited for one.
    Rollout(&'a [Queued]),
    /// The node goes back to its previous system. No further node gets a new one.
    Rollback(&'a Queued),
    /// End what the node is going through. If that is nothing, pause the `rollouts`: all that are due, if one concerns it.
    Cancel {
        node: &'a NodeName,
        rollouts: &'a [Disruption],
    },
    /// These rollouts reach no further node.
    Pause(&'a [Disruption]),
    Resume,
    Drain {
        node: &'a NodeName,
        force: bool,
    },
    Uncordon(&'a NodeName),
    Reboot(&'a NodeName),
    Defragment(&'a NodeName),
    /// The operator is about to cut this machine's power.
    CutPower(&'a NodeName),
    /// The whole cluster is stopped, so the quorum is given up on purpose. With `force`, also during a change, which
    /// continues as after a power cut. `step` is the shutdown, or a command that prepares it.
    ShutDown {
        node: &'a NodeName,
        force: bool,
        step: &'a Action,
    },
    /// The cluster does not wait for this server.
    Without(&'a NodeName),
    /// The disk is lost on which the cluster began.
    Abandon(&'a NodeName),
    /// As `Abandon`, even if a snapshot could restore the cluster.
    AbandonRestorable(&'a NodeName),
    /// This server was made the only one of the cluster.
    Recovered(&'a NodeName),
    /// All servers are lost: make the cluster again from a snapshot.
    Restore(&'a RestoreOrder),
    /// The server that changes will not go on.
    Unlock,
}

impl Controller {
    /// Whether it may be asked for now.
    pub fn may(&self, moment: &Moment<'_>, request: &Request<'_>) -> Result<(), Refusal> {
        let (node, kind) = match *request {
            Request::Replace { node, .. } | Request::CutPower(node) if self.waits_for_install(node) => {
                return Ok(());
            }
            Request::Replace { node, .. } => (node, Some(Disruption::Reinstall)),
            Request::Remove { node, .. } => (node, Some(Disruption::Removal)),
            Request::Reboot(node) => return Ok(self.may_begin(moment, node, Disruption::Reboot)?),
            Request::Defragment(node) => {
                self.with_view(moment, |view| check_is_server(view, node))?;
                (node, Some(Disruption::Defragmentation))
            }
            // A worker may hang in the middle of a change.
            Request::CutPower(node) if moment.config.servers().all(|server| server.name != *node) => {
                return Ok(());
            }
            Request::CutPower(node) => return Ok(self.may_begin(moment, node, Disruption::PowerCut)?),
            Request::ShutDown { force: true, .. } => return Ok(()),
            Request::ShutDown { node, .. } => {
                return Ok(self.may_begin(moment, node, Disruption::Shutdown)?);
            }
            Request::Drain { node, .. } | Request::Uncordon(node) => (node, None),
            Request::Rollout(_) => return self.may_roll_out(),
            // It asks for its permit when it is its turn.
            Request::Rollback(back) => (&back.node, None),
            Request::Recovered(_) | Request::Restore(_) if moment.config.missing_servers() > 0 => {
                return Err(Refusal::Incomplete(moment.config.missing_servers()));
            }
            Request::Pause([]) => return Err(Refusal::NothingToPause),
            Request::Resume
                if self.record.pauses.rollouts.is_empty() && self.record.pauses.skipped.is_empty() =>
            {
                return Err(Refusal::NothingToResume);
            }
            Request::Pause(_) | Request::Resume => return Ok(()),
            // Their own functions decide.
            Request::Cancel { .. }
            | Request::Without(_)
            | Request::Abandon(_)
            | Request::AbandonRestorable(_) => return Ok(()),
            Request::Recovered(_) | Request::Restore(_) | Request::Unlock => return Ok(()),
        };
        match (kind, self.record.change_of(node)) {
            (Some(kind), _) => self.may_begin(moment, node, kind)?,
            (None, Some(change)) => return Err(Refusal::Changing(node.clone(), change.work.clone())),
            (None, None) => {}
        }
        match self.record.cluster {
            Cluster::Up { .. } => Ok(()),
            Cluster::None | Cluster::Initialising { .. } => Err(Refusal::NoCluster(node.clone())),
        }
    }

    /// A node that has gone back would stop the new rollout, too.
    fn may_roll_out(&self) -> Result<(), Refusal> {
        let back =
            self.record.changes().find(|change| matches!(change.work, Work::System { fell_back: true, .. }));
        back.map_or(Ok(()), |change| Err(Refusal::Changing(change.node.clone(), change.work.clone())))
    }

    /// Its replacement may be ordered again, for example after an install that failed.
    pub fn waits_for_install(&self, node: &NodeName) -> bool {
        let change = self.record.change_of(node);
        change.is_some_and(Change::waits_for_install)
    }

    pub fn request(&self, moment: &Moment<'_>, request: &Request<'_>) -> Result<Unsaved, Refusal> {
        self.may(moment, request)?;
        let mut unsaved = Unsaved::after(self, moment);
        match *request {
            Request::Replace { node, installed, .. } if self.waits_for_install(node) => {
                let is_listed =
                    self.servers.values().any(|it| it.report.nodes.iter().any(|seen| seen.name == *node));
                let may_have_joined = moment.config.servers().all(|server| server.name != *node)
                    && (is_listed || self.is_reinstalled(node) || self.helper(moment).is_err());
                unsaved.install_again(node, installed, may_have_joined);
            }
            Request::Replace { node, force, .. } => {
                let change = Change { force, ..unsaved.change(node, Work::replace(false)) };
                unsaved.begin(moment, change);
            }
            Request::Remove { node, force, adopted } => {
                let change = Change { force, ..unsaved.change(node, Work::remove(adopted)) };
                unsaved.begin(moment, change);
            }
            Request::Rollout(queue) => {
                unsaved.next.record.pauses.rollouts.remove(&Disruption::OsUpdate);
                unsaved.roll_out(queue);
            }
            Request::Rollback(back) => unsaved.roll_out(std::slice::from_ref(back)),
            Request::Cancel { node, rollouts } => unsaved.cancel(self, moment, node, rollouts)?,
            Request::Pause(rollouts) => unsaved.pause(rollouts),
            Request::Resume => {
                unsaved.next.record.pauses.rollouts.clear();
                unsaved.next.record.pauses.skipped.clear();
                unsaved.note(None, "the rollout was resumed");
            }
            Request::Drain { node, force } => {
                cordons::drain_by_hand(&mut unsaved.next, moment, node);
                let action = Action::Drain { node: node.clone(), force, skips_stuck_pods: false };
                unsaved.command_by_hand(moment, node, self.helper(moment)?, action);
            }
            Request::Uncordon(node) => unsaved.uncordon(self, moment, node)?,
            Request::Reboot(node) => {
                unsaved.command_by_hand(moment, node, node.clone(), Action::Reboot { reinstall: false });
            }
            Request::Defragment(node) => {
                unsaved.command_by_hand(moment, node, node.clone(), Action::Defragment)
            }
            Request::CutPower(node) => {
                holders::note_power_cut(&mut unsaved.next.record, &mut unsaved.next.timers, node);
                unsaved.note(Some(node), format!("cutting the power of {node}"));
            }
            Request::ShutDown { node, step, .. } => unsaved.shut_down(moment, node, step),
            Request::Without(node) => {
                let record = self.with_view(moment, |view| repair::without(&self.record, view, node))?;
                unsaved.by_hand(record, format!("the cluster no longer waits for {node}"));
            }
            Request::Abandon(node) | Request::AbandonRestorable(node) => {
                let mut record = self.with_view(moment, |view| {
                    // A server that waits in the installer with an empty disk sends no report.
                    let mut declared = view.declared.to_vec();
                    declared
                        .retain(|it| it.name == *node || !self.life.waits_with_empty_disk(view, &it.name));
                    unsaved.next.servers.retain(|name, _| declared.iter().any(|it| it.name == *name));
                    repair::abandon(&self.record, &ClusterView { declared: &declared, ..*view }, node)
                })?;
                let what = match self.record.cluster {
                    Cluster::Up { .. } => {
                        self.with_view(moment, |view| self.life.may_give_up(view))?;
                        format!("the cluster was abandoned because the disk of {node} is lost")
                    }
                    Cluster::None | Cluster::Initialising { .. } => {
                        format!("the init on {node} was abandoned")
                    }
                };
                // The restore starts over, so whatever the abandoned attempt still makes is old data. An unconfirmed one may have
                // ended long ago.
                if let Some(restore) = record.restore.as_mut().filter(|_| !self.record.is_unconfirmed) {
                    restore.fence = unsaved.number();
                }
                // Its last report is from the lost disk, and would get it the lock again.
                unsaved.next.servers.remove(node);
                unsaved.by_hand(record, what);
            }
            Request::Recovered(node) => {
                let record = self.with_view(moment, |view| repair::recovered(&self.record, view, node))?;
                if let Some(holder) = self.record.change.as_ref().map(|lock| &lock.node)
                    && record.change.is_none()
                {
                    unsaved.end_change(moment, holder);
                    // Its disk may still hold a grant, so it must report again before a server joins.
                    unsaved.next.servers.retain(|name, _| name != holder || name == node);
                }
                unsaved.by_hand(record, format!("{node} was recovered as the only server"));
            }
            Request::Restore(order) => unsaved.restore(self, moment, order)?,
            Request::Unlock => unsaved.unlock(self, moment)?,
        }
        Ok(unsaved.compared_with(self, moment))
    }

    /// A server whose Kubernetes API works. One that changes or restarts is the last choice, because its newest report may
    /// be from just before its API stopped.
    fn helper(&self, moment: &Moment<'_>) -> Result<NodeName, Refusal> {
        let mut holders = self.permits(moment).into_iter().map(|permit| permit.node);
        let unsteady = holders.find(|node| self.servers.contains_key(node));
        let helper = self.with_view(moment, |view| {
            reachable::helper(view, unsteady.as_ref())
                .or_else(|| reachable::helper(view, None))
                .map(|(by, _)| by.clone())
        });
        helper.ok_or(Refusal::NoApi)
    }
}

impl Unsaved {
    pub(super) fn change(&mut self, node: &NodeName, work: Work) -> Change {
        Change::new(node.clone(), self.number(), work)
    }

    pub(super) fn begin(&mut self, moment: &Moment<'_>, change: Change) {
        let Change { node, work, .. } = &change;
        let verb = if matches!(work, Work::Remove { .. }) { "removed" } else { "replaced" };
        let what = format!("{node} will be {verb}");
        self.note(None, what.clone());
        self.note(Some(node), what);
        // If the node was getting a system, that may be what broke it. So no further node gets it.
        if self.end_change(moment, node).is_some_and(|ended| matches!(ended.work, Work::System { .. })) {
            self.next.record.rollout.stop_at(node);
        }
        // A drain that failed a moment ago may have lacked `force`.
        self.next.tried.remove(&maintenance::subject(
            node,
            &Action::Drain { node: node.clone(), force: false, skips_stuck_pods: false },
        ));
        match moment.config.machine(node).map(|machine| machine.role) {
            Some(Role::Server) => {
                self.yield_lock_to(moment, node);
                self.next.record.pauses.unproven.take_if(|unproven| unproven == node);
                self.next.record.change = Some(change);
            }
            Some(Role::Worker) | None => self.next.record.workers.push(change),
        }
        self.next.grants.clear();
    }

    /// Replaces the queue, except the rollbacks of other nodes.
    fn roll_out(&mut self, added: &[Queued]) {
        for next in added {
            self.note(
                Some(&next.node),
                format!("{} will be updated to the OS image {}", next.node, next.to.version),
            );
            let own = self.next.record.changes_mut().filter(|change| change.node == next.node);
            for change in own.filter(|change| change.work.upgrade_phase().is_some()) {
                change.force |= next.force;
            }
        }
        let Rollout { queue, stopped } = &mut self.next.record.rollout;
        queue.retain(|old| old.to.is_rollback() && added.iter().all(|next| next.node != old.node));
        queue.extend_from_slice(added);
        *stopped = None;
    }

    /// An operator's change of the record. The next decision begins with it.
    fn by_hand(&mut self, record: Record, what: String) {
        self.to_save.forget_secrets = record.cluster == Cluster::None;
        self.note(None, what);
        self.next.record = record;
        self.next.grants.clear();
        self.next.waiting.clear();
    }

    fn restore(
        &mut self,
        before: &Controller,
        moment: &Moment<'_>,
        order: &RestoreOrder,
    ) -> Result<(), Refusal> {
        let (config, fence) = (moment.config, self.number());
        let record = before.with_view(moment, |view| restore::ordered(&before.record, view, order, fence))?;
        before.with_view(moment, |view| before.life.may_give_up(view))?;
        // What the old servers were told, and what they have said, no longer counts.
        self.end_commands(|row| config.servers().any(|server| server.name == row.node));
        self.next.servers.clear();
        self.next.quorum = Default::default();
        // Also in the middle of an upgrade: the snapshot may be from a server that had the new version.
        let gets = |server| versions::of_restore(versions::wanted(config, server), &order.k3s);
        self.to_save.versions.extend(config.servers().map(|server| (server.name.clone(), gets(server))));
        self.by_hand(record, "the cluster will be restored from a snapshot".into());
        Ok(())
    }

    /// A worker joins without asking, so its new install may have a Node with pods.
    fn install_again(&mut self, node: &NodeName, installed: Option<Number>, may_have_joined: bool) {
        let mut record = self.next.record.clone();
        for change in record.changes_mut().filter(|change| change.node == *node) {
            let by_itself = matches!(change.work, Work::Replace { by_itself: true, .. });
            change.goes_on(Work::Replace { phase: ReplacePhase::Restart, by_itself });
            // This change has installed it, and it did not come up. Only a higher fence replaces that install.
            if installed.is_some_and(|installed| installed > change.fence) {
                change.fence = self.number();
                // That was for the content which the install has replaced.
                change.confirmed_disk = None;
                if may_have_joined {
                    change.goes_on(Work::replace(by_itself));
                }
            }
        }
        self.by_hand(record, format!("{node} will be reinstalled"));
    }

    /// The server that drains the node does it, so that the drain has ended before.
    pub(super) fn uncordon(
        &mut self,
        before: &Controller,
        moment: &Moment<'_>,
        node: &NodeName,
    ) -> Result<(), Refusal> {
        let by = before.drain_of(node).map_or_else(|| before.helper(moment), |(_, by)| Ok(by.clone()))?;
        self.command_by_hand(moment, node, by, Action::Uncordon { node: node.clone() });
        Ok(())
    }

    /// A repeated request gets the same command. A second one would switch the machine off again after its next boot.
    fn shut_down(&mut self, moment: &Moment<'_>, node: &NodeName, step: &Action) {
        let mut pending = self.next.commands.iter().filter(|(_, row)| row.node == *node);
        match pending.find(|(_, row)| row.action == *step && row.expires_at >= moment.now_unix) {
            Some((fence, _)) => self.command = Some(*fence),
            None => self.command_by_hand(moment, node, node.clone(), step.clone()),
        }
    }

    fn command_by_hand(&mut self, moment: &Moment<'_>, about: &NodeName, to: NodeName, action: Action) {
        let word = maintenance::kind(&action).word;
        let fence = self.command(moment, to, action);
        self.command = Some(fence);
        self.note(Some(about), format!("command {fence} ({word}) for {about}"));
    }
}
