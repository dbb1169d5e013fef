//! What an operator asks for. Each may be refused, with the reason.

use super::{Controller, Moment, Unsaved, cordons};
use crate::api::recovery::RestoreOrder;
use crate::cluster::change::{permission, reachable};
use crate::cluster::evidence::DeclaredServer;
use crate::cluster::maintenance;
use crate::cluster::phases::{RemovePhase, ReplacePhase, UpgradePhase, Work};
use crate::cluster::reasons::Refusal;
use crate::cluster::record::{Change, Cluster, Queued, Record, Rollout};
use crate::cluster::{repair, restore, versions};
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Number, Role};

/// Another server is not restarted before this one has had the time to go down.
const REBOOT_MS: u64 = 60_000;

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
    /// End a drain, replacement, removal or upgrade, or the rollout of a system.
    Cancel(&'a NodeName),
    Drain {
        node: &'a NodeName,
        force: bool,
    },
    Uncordon(&'a NodeName),
    Reboot(&'a NodeName),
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
        let (name, leaves, is_about_etcd) = match request {
            Request::Replace { node, .. } if self.waits_for_install(node) => return Ok(()),
            Request::Replace { node, .. } | Request::Remove { node, .. } => (*node, true, true),
            // A single server is down for a while, and the operator was asked.
            Request::Reboot(node) => {
                (*node, false, moment.servers().len() > 1 && !self.has_no_vote(moment, node))
            }
            Request::CutPower(node) if !self.may_vote(moment, node) => return Ok(()),
            Request::CutPower(node) => return self.may(moment, &Request::Reboot(node)),
            Request::ShutDown { force: true, .. } => return Ok(()),
            Request::ShutDown { .. } => {
                // A machine that is to be installed may be away for days.
                let mut busy = self.record.changes().filter(|change| !change.waits_for_install());
                return busy.try_for_each(|change| self.is_free(&change.node, false));
            }
            Request::Drain { node, .. } | Request::Uncordon(node) => (*node, false, false),
            Request::Rollout(_) => return self.may_roll_out(),
            // It waits for its turn, and for the quorum.
            Request::Rollback(back) => (&back.node, false, false),
            Request::Recovered(_) | Request::Restore(_) if moment.config.missing_servers() > 0 => {
                return Err(Refusal::Incomplete(moment.config.missing_servers()));
            }
            // Their own functions decide.
            Request::Cancel(_) | Request::Without(_) | Request::Abandon(_) => return Ok(()),
            Request::Recovered(_) | Request::Restore(_) | Request::Unlock => return Ok(()),
        };
        // A restart is how an operator ends a trial.
        if !(matches!(request, Request::Reboot(_))
            && self.record.change_of(name).is_some_and(Change::is_trial))
        {
            self.is_free(name, leaves)?;
        }
        let server = moment.servers().into_iter().find(|server| server.name == *name);
        match server.filter(|_| is_about_etcd) {
            Some(server) => self.may_begin(moment, &server),
            None if matches!(self.record.cluster, Cluster::Up { .. }) => Ok(()),
            None => Err(Refusal::NoCluster(name.clone())),
        }
    }

    /// A node that has gone back would stop the new rollout, too.
    fn may_roll_out(&self) -> Result<(), Refusal> {
        let back =
            self.record.changes().find(|change| matches!(change.work, Work::System { fell_back: true, .. }));
        back.map_or(Ok(()), |change| Err(Refusal::Changing(change.node.clone(), change.work.clone())))
    }

    /// Whether it can be a member of etcd.
    fn may_vote(&self, moment: &Moment<'_>, node: &NodeName) -> bool {
        let is_server = moment.config.servers().any(|server| server.name == *node);
        is_server && self.record.cluster != Cluster::None && !self.waits_for_install(node)
    }

    fn may_begin(&self, moment: &Moment<'_>, server: &DeclaredServer) -> Result<(), Refusal> {
        let mut record = self.record.clone();
        end_upgrade(&mut record, &server.name);
        self.with_view(moment, |view| permission::may_begin(&record, view, server))
    }

    /// Its replacement may be ordered again, for example after an install that failed.
    pub fn waits_for_install(&self, node: &NodeName) -> bool {
        let change = self.record.change_of(node);
        change.is_some_and(Change::waits_for_install)
    }

    /// It goes through no change, or through one that this ends.
    fn is_free(&self, node: &NodeName, leaves: bool) -> Result<(), Refusal> {
        let Some(change) = self.record.change_of(node) else { return Ok(()) };
        // A node that does not come back from an upgrade may be reinstalled, and so may a server that fails to join.
        if leaves && (change.work.upgrade_phase().is_some() || permission::is_own_join(change, node)) {
            return Ok(());
        }
        Err(Refusal::Changing(node.clone(), change.work.clone()))
    }

    pub fn request(&self, moment: &Moment<'_>, request: &Request<'_>) -> Result<Unsaved, Refusal> {
        self.may(moment, request)?;
        let mut unsaved = Unsaved::after(self, moment);
        match *request {
            Request::Replace { node, installed, .. } if self.waits_for_install(node) => {
                unsaved.install_again(node, installed);
            }
            Request::Replace { node, force, .. } => {
                let change = Change { force, ..unsaved.change(node, Work::replace(false)) };
                unsaved.begin(moment, change);
            }
            Request::Remove { node, force, adopted } => {
                let change = Change { force, ..unsaved.change(node, Work::remove(adopted)) };
                unsaved.begin(moment, change);
            }
            Request::Rollout(queue) => unsaved.roll_out(queue.to_vec()),
            Request::Rollback(back) => {
                let others = self.record.rollout.queue.iter();
                let others = others.filter(|next| next.to.is_rollback() && next.node != back.node);
                unsaved.roll_out(others.chain([back]).cloned().collect());
            }
            Request::Cancel(node) => unsaved.cancel(self, moment, node)?,
            Request::Drain { node, force } => {
                cordons::drain_by_hand(&mut unsaved.next, moment, node);
                let action = Action::Drain { node: node.clone(), force };
                unsaved.command_by_hand(moment, node, self.helper(moment)?, action);
            }
            Request::Uncordon(node) => unsaved.uncordon(self, moment, node)?,
            Request::Reboot(node) => unsaved.reboot(moment, node)?,
            Request::CutPower(node) => {
                if self.may_vote(moment, node) {
                    unsaved.goes_down(moment, node)?;
                }
                unsaved.note(Some(node), format!("cutting the power of {node}"));
            }
            Request::ShutDown { node, step, .. } => unsaved.shut_down(moment, node, step),
            Request::Without(node) => {
                let record = self.with_view(moment, |view| repair::without(&self.record, view, node))?;
                unsaved.by_hand(record, format!("the cluster no longer waits for {node}"));
            }
            Request::Abandon(node) => {
                let record = self.with_view(moment, |view| repair::abandon(&self.record, view, node))?;
                let what = match self.record.cluster {
                    Cluster::Up { .. } => {
                        self.with_view(moment, |view| self.life.may_give_up(view))?;
                        format!("the cluster was abandoned because the disk of {node} is lost")
                    }
                    Cluster::None | Cluster::Initialising { .. } => {
                        format!("the init on {node} was abandoned")
                    }
                };
                unsaved.by_hand(record, what);
            }
            Request::Recovered(node) => {
                let record = self.with_view(moment, |view| repair::recovered(&self.record, view, node))?;
                unsaved.release(Some(node));
                unsaved.by_hand(record, format!("{node} was recovered as the only server"));
            }
            Request::Restore(order) => unsaved.restore(self, moment, order)?,
            Request::Unlock => {
                let record = repair::unlock(&self.record)?;
                unsaved.release(None);
                unsaved.by_hand(record, "the lock was released manually".into());
            }
        }
        Ok(unsaved.compared_with(self))
    }

    /// A server whose Kubernetes API works. One that changes or restarts is the last choice, because its newest report may
    /// be from just before its API stopped.
    fn helper(&self, moment: &Moment<'_>) -> Result<NodeName, Refusal> {
        let rebooted =
            self.rebooted.as_ref().filter(|(_, until)| moment.now_ms < *until).map(|(node, _)| node);
        let unsteady = self.record.change.as_ref().map(|change| &change.node).or(rebooted);
        let helper = self.with_view(moment, |view| {
            reachable::helper(view, unsteady)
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
        self.cancel_drain(moment, node);
        // A drain that failed a moment ago may have lacked `force`.
        self.next
            .tried
            .remove(&maintenance::subject(node, &Action::Drain { node: node.clone(), force: false }));
        let record = &mut self.next.record;
        end_upgrade(record, node);
        match moment.config.machine(node).map(|machine| machine.role) {
            Some(Role::Server) => record.change = Some(change),
            Some(Role::Worker) | None => record.workers.push(change),
        }
        self.next.grants.clear();
    }

    fn roll_out(&mut self, queue: Vec<Queued>) {
        for next in &queue {
            self.note(
                Some(&next.node),
                format!("{} will be updated to the OS image {}", next.node, next.to.version),
            );
            let own = self.next.record.changes_mut().filter(|change| change.node == next.node);
            for change in own.filter(|change| change.work.upgrade_phase().is_some()) {
                change.force |= next.force;
            }
        }
        self.next.record.rollout = Rollout { queue, stopped: None };
    }

    /// An operator's change of the record. The next decision begins with it.
    fn by_hand(&mut self, record: Record, what: String) {
        self.to_save.forget_secrets = record.cluster == Cluster::None;
        self.note(None, what);
        self.next.record = record;
        self.next.grants.clear();
        self.next.waiting.clear();
    }

    /// Ends the commands of the lock's holder, and forgets its last report. Its disk may still hold a grant, so no other
    /// server joins until it has reported again, or an operator has excepted it with `--without`.
    fn release(&mut self, except: Option<&NodeName>) {
        let Some(node) = self.next.record.change.as_ref().map(|change| change.node.clone()) else { return };
        self.end_change_of(&node);
        if except != Some(&node) {
            self.next.servers.remove(&node);
        }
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

    fn install_again(&mut self, node: &NodeName, installed: Option<Number>) {
        let mut record = self.next.record.clone();
        for change in record.changes_mut().filter(|change| change.node == *node) {
            let by_itself = matches!(change.work, Work::Replace { by_itself: true, .. });
            change.goes_on(Work::Replace { phase: ReplacePhase::Restart, by_itself });
            // This change has installed it, and it did not come up. Only a higher fence replaces that install.
            if installed.is_some_and(|installed| installed > change.fence) {
                change.fence = self.number();
            }
        }
        self.by_hand(record, format!("{node} will be reinstalled"));
    }

    /// k3s that was stopped starts again, and a server that had left asks to join. An upgrade starts over when all servers are
    /// well. It does no harm if the node has switched its files already.
    fn cancel(&mut self, before: &Controller, moment: &Moment<'_>, node: &NodeName) -> Result<(), Refusal> {
        let change = before.record.change_of(node);
        let change = change.filter(|change| !matches!(change.work, Work::Init { .. } | Work::Join { .. }));
        let is_queued = before.record.rollout.queue.iter().any(|next| next.node == *node);
        if change.map_or(is_queued, |change| matches!(change.work, Work::System { .. })) {
            self.next.record.rollout.queue.clear();
            self.note(None, "the OS update was cancelled");
        }
        self.cancel_drain(moment, node);
        // If no server answers, a later decision uncordons it.
        if cordons::give_back(&mut self.next.record, node) {
            let _later = self.uncordon(before, moment, node);
        }
        let Some(change) = change else {
            let is_over = is_queued || before.drain_of(node).is_some();
            return if is_over { Ok(()) } else { Err(Refusal::NothingToCancel(node.clone())) };
        };
        if matches!(change.work, Work::Remove { phase: RemovePhase::Uninstall, .. }) {
            return Err(Refusal::Uninstalls(node.clone()));
        }
        // It keeps the versions with which its k3s has started.
        self.to_save
            .versions
            .extend(change.upgrade_from(UpgradePhase::Ready).map(|to| (node.clone(), to.clone())));
        self.end_change_of(node);
        let mut record = self.next.record.clone();
        record.change.take_if(|change| change.node == *node);
        record.workers.retain(|change| change.node != *node);
        self.by_hand(record, format!("the operation on {node} was cancelled"));
        Ok(())
    }

    /// The server that drains the node does it, so that the drain has ended before.
    fn uncordon(&mut self, before: &Controller, moment: &Moment<'_>, node: &NodeName) -> Result<(), Refusal> {
        let by = before.drain_of(node).map_or_else(|| before.helper(moment), |(_, by)| Ok(by.clone()))?;
        self.command_by_hand(moment, node, by, Action::Uncordon { node: node.clone() });
        Ok(())
    }

    /// Reports do not show at once that a server is down, so the next one must wait.
    fn goes_down(&mut self, moment: &Moment<'_>, node: &NodeName) -> Result<(), Refusal> {
        if moment.config.servers().any(|server| server.name == *node) {
            let other = self.next.rebooted.as_ref();
            if let Some((other, _)) = other.filter(|(other, until)| other != node && moment.now_ms < *until) {
                return Err(Refusal::OtherRestarts(other.clone()));
            }
            self.next.rebooted = Some((node.clone(), moment.now_ms + REBOOT_MS));
        }
        Ok(())
    }

    fn reboot(&mut self, moment: &Moment<'_>, node: &NodeName) -> Result<(), Refusal> {
        self.goes_down(moment, node)?;
        self.command_by_hand(moment, node, node.clone(), Action::Reboot { reinstall: false });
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

/// If the node was getting a system, that may be what broke it. So no further node gets it.
fn end_upgrade(record: &mut Record, node: &NodeName) {
    if record.change_of(node).is_some_and(|change| matches!(change.work, Work::System { .. })) {
        record.rollout.queue.clear();
    }
    let is_meant = |change: &Change| change.node == *node && change.work.upgrade_phase().is_some();
    record.change.take_if(|change| is_meant(change));
    record.workers.retain(|change| !is_meant(change));
}
