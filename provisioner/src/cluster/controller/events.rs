//! What happens to the cluster, and what follows from it.

use super::{Controller, Moment, Unsaved, cordons};
use crate::cluster::change::upgrade::Outdated;
use crate::cluster::change::{answers, system, upgrade};
use crate::cluster::decision::{Decision, Numbers};
use crate::cluster::disruption::holders;
use crate::cluster::evidence::LastReport;
use crate::cluster::growth::is_growth;
use crate::cluster::identities::lock_for_promoted;
use crate::cluster::labels;
use crate::cluster::maintenance::{self, Addon};
use crate::cluster::membership::{decide, decide_workers};
use crate::cluster::permit::Disruption;
use crate::cluster::phases::{UpgradePhase, Work};
use crate::cluster::reasons::Wait;
use crate::cluster::record::{Change, Cluster, LabelsAndTaints, Queued, Record};
use crate::cluster::versions;
use crate::config::checked::{Config, Os};
use crate::config::identity::IdentityChange;
use muster_protocol::compat;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::ids::{InstanceId, NodeName, Number, Role};
use muster_protocol::manifest::Versions;
use muster_protocol::order::PlanId;
use muster_protocol::system::SystemId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Results that are kept for whoever gave the command.
const OUTCOMES: usize = 64;
/// A server that has not reported for so long may have died in the middle of a command.
const SILENT_MS: u64 = 30_000;
/// An agent of another release refuses an add-on until its server is reinstalled. It is asked only this often, so
/// that the refusals do not fill the event log.
const OTHER_RELEASE_MS: u64 = 3_600_000;

#[derive(Debug)]
pub enum Event<'a> {
    /// A node reports. `latest` is missing if its key is not trusted to speak for a server. With `facts`, it is decided what
    /// comes next: after each report of a server.
    Report {
        node: &'a NodeName,
        results: &'a [CommandResult],
        latest: Option<Arc<LastReport>>,
        facts: Option<&'a Facts>,
        /// A worker's load balancer reaches a server.
        reaches_server: bool,
    },
    /// A node is about to get its commands. From now on, they are valid only in this boot.
    Fetches { node: &'a NodeName, boot: InstanceId },
    /// A machine starts its boot image. `installed` is the order under which its disk was installed.
    Boots { node: &'a NodeName, installed: Option<Number>, adopted: bool },
    /// A worker came back with an empty disk, and `cluster.toml` allows to replace it then.
    LostDisk(&'a NodeName),
    /// A machine got its install order, or lacks the disk for one.
    ReachedInstaller(&'a NodeName),
    /// Another key speaks for this machine from now on.
    NewKey(&'a NodeName),
    /// An operator has ordered this node's reinstall, perhaps once more, and has confirmed this disk for it.
    ReinstallConfirmed { node: &'a NodeName, disk: Option<PlanId>, force: bool },
    /// A node that has left the cluster gets its new identity. Its reinstall continues under `fence`.
    NewIdentity { change: &'a IdentityChange, fence: Number },
    /// A new configuration comes into force. Upgrades with `force` evict also pods that no controller starts again.
    Configured { new: &'a Config, force: bool },
    /// This node already has the versions or the identity that the configuration declares, or an install that nobody knew of.
    ChangeObsolete(&'a NodeName),
    /// This node has rolled back an OS update. Its change may have ended before, for the repair of another server.
    UpdateFailed { node: &'a NodeName, system: SystemId },
    /// This server has got the permit to restart k3s by itself.
    Restarts(&'a NodeName),
    /// What the record has under way may have been finished or cancelled. Changes from `kept_from` on stay.
    Restored { kept_from: Option<Number> },
    /// A second has passed: it is decided what comes next.
    Tick(&'a Facts),
}

/// What a decision needs to know besides the reports.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// New settings have yet to reach a node.
    pub has_pending_settings: bool,
    /// Why nothing may be changed.
    pub frozen: Option<String>,
    /// Random bytes for the case that a cluster begins.
    pub nonce: [u8; 16],
    /// What each installed machine was last told to run.
    pub versions: BTreeMap<NodeName, Versions>,
    /// Upgrades evict also pods that no controller starts again.
    pub force: bool,
    /// What Nodes and cluster should carry.
    pub labels: Vec<LabelsAndTaints>,
    pub addons: Vec<Addon>,
    /// Sandbox nodes whose agent reports that no guest can start.
    pub without_kvm: Vec<NodeName>,
}

impl Controller {
    pub fn handle(&self, moment: &Moment<'_>, event: Event<'_>) -> Unsaved {
        let mut unsaved = Unsaved::after(self, moment);
        match event {
            Event::Report { node, results, latest, facts, reaches_server } => {
                if moment.config.servers().any(|server| server.name == *node) {
                    unsaved.next.life.note_report(moment.now_ms, node, latest.as_deref());
                } else if reaches_server {
                    unsaved.next.life.note_witness(moment.now_ms, node);
                }
                results.iter().for_each(|result| unsaved.answered(moment, node, result));
                if let Some(latest) = latest {
                    unsaved.note_stopped_drains(node, results, &latest.report);
                    unsaved.keep_report(moment, node, latest);
                }
                if let Some(facts) = facts {
                    unsaved.decide(moment, facts);
                }
            }
            Event::Fetches { node, boot } => {
                for (fence, row) in unsaved.next.commands.iter_mut().filter(|(_, row)| row.node == *node) {
                    row.boot.get_or_insert(boot);
                    unsaved.to_save.commands.insert(*fence, Some(row.clone()));
                }
            }
            Event::Boots { node, installed, adopted } => {
                if let Some(server) = moment.config.servers().find(|server| server.name == *node) {
                    let has_left = self.record.is_replacing(node, installed);
                    // The boot image knows nothing about the data of a system that Muster did not install.
                    let may_have_data = installed.is_some() && !has_left || adopted || server.os == Os::Keep;
                    unsaved.next.life.note_server(moment.now_ms, node, may_have_data);
                }
                unsaved.boots(moment, node, installed, adopted);
            }
            Event::LostDisk(node) => {
                let is_up = matches!(self.record.cluster, Cluster::Up { .. });
                if is_up && self.record.change_of(node).is_none() {
                    let change = unsaved.change(node, Work::replace(true));
                    unsaved.begin(moment, change);
                }
            }
            Event::ReachedInstaller(node) => answers::note_installer(&mut unsaved.next.record, node),
            Event::NewKey(node) => drop(unsaved.next.servers.remove(node)),
            Event::ReinstallConfirmed { node, disk, force } => {
                for change in unsaved.next.record.changes_mut().filter(|change| change.node == *node) {
                    change.confirmed_disk = disk;
                    change.force |= force;
                    if let Work::Replace { by_itself, .. } = &mut change.work {
                        *by_itself = false;
                    }
                }
            }
            Event::NewIdentity { change, fence } => unsaved.change_identity(change, fence),
            Event::Configured { new, force } => {
                let record = &mut unsaved.next.record;
                redirect(record, new, force);
                // This makes the first join take a new snapshot, instead of accepting the last hourly one.
                if is_growth(moment.config, new, record) {
                    record.changed_at = moment.now_unix;
                }
                let all = |config| labels::of_nodes(config, |_| true, |_| true);
                labels::note_dropped(record, &all(moment.config), &all(new));
            }
            Event::ChangeObsolete(node) => drop(unsaved.end_change(moment, node)),
            Event::UpdateFailed { node, system } => {
                system::note_failure(&mut unsaved.next.record, node, system)
            }
            Event::Restarts(node) => {
                holders::note_own_restart(&mut unsaved.next.record, &mut unsaved.next.timers, node)
            }
            Event::Restored { kept_from } => unsaved.drop_intentions(moment, kept_from),
            Event::Tick(facts) => unsaved.decide(moment, facts),
        }
        unsaved.compared_with(self, moment)
    }
}

impl Unsaved {
    /// The result of another node's command is ignored, and so is that of one that is over.
    fn answered(&mut self, moment: &Moment<'_>, node: &NodeName, result: &CommandResult) {
        let CommandResult { fence, outcome } = result;
        let switched = holders::note_result(&mut self.next.record, &mut self.next.timers, node, result);
        // A cancel, or a newer version, came too late.
        if let Some(to) = switched.filter(|to| self.next.record.upgrade_of(node) != Some(to)) {
            self.to_save.versions.push((node.clone(), to));
        }
        let known = self.next.commands.get(fence).filter(|row| row.node == *node);
        let Some(action) = known.map(|row| row.action.clone()) else { return };
        self.next.commands.remove(fence);
        self.to_save.commands.insert(*fence, None);
        let word = maintenance::kind(&action).word;
        let outcome = &match (&action, outcome) {
            (Action::Drain { .. }, Err(why)) => Err(why.without_kubectl_log()),
            _ => outcome.clone(),
        };
        self.note(
            Some(node),
            match outcome {
                Ok(_) => format!("command {fence} ({word}) done"),
                Err(why) => format!("command {fence} ({word}) failed: {why}"),
            },
        );
        let next = &mut self.next;
        answers::answered(&mut next.record, node, &action, outcome);
        match outcome {
            Ok(said) => {
                next.record.applied.extend(maintenance::applied(&action));
                cordons::note_done(next, moment, &action, said);
                labels::note_removed(&mut next.record, &action);
            }
            Err(why) if compat::is_unknown_addon(why) => {
                next.tried.insert(maintenance::subject(node, &action), moment.now_ms + OTHER_RELEASE_MS);
            }
            Err(_) => {}
        }
        next.outcomes.insert(*fence, outcome.clone());
        while next.outcomes.len() > OUTCOMES {
            next.outcomes.pop_first();
        }
    }

    fn keep_report(&mut self, moment: &Moment<'_>, node: &NodeName, latest: Arc<LastReport>) {
        let next = &mut self.next;
        match moment.config.machine(node).map(|machine| machine.role) {
            Some(Role::Server) => {
                let report = &latest.report;
                next.quorum =
                    next.quorum.after(moment.now_ms, &report.record, report.own.as_ref(), &report.outside);
                holders::note_server_report(&mut next.timers, node, &latest);
                let has_returned = next
                    .servers
                    .get(node)
                    .is_none_or(|last| last.boot != latest.boot || latest.at_ms > last.at_ms + SILENT_MS);
                // A join that has waited for this server is not stuck.
                if let Some(lock) = next.record.change.as_ref().filter(|it| has_returned && it.node != *node)
                {
                    next.timers.phases.remove(&lock.node);
                }
                next.servers.insert(node.clone(), latest);
            }
            Some(Role::Worker) => drop(next.workers.insert(node.clone(), latest)),
            None => {}
        }
    }

    fn boots(&mut self, moment: &Moment<'_>, node: &NodeName, installed: Option<Number>, adopted: bool) {
        if !adopted {
            // Its installed system is gone, and so is what that was told to do.
            self.end_commands(|row| row.node == *node);
            self.next.workers.remove(node);
        }
        // A slow disk may have looked lost at the last boot. If it is back, the automatic replacement ends.
        let has_its_disk = |change: &Change| {
            matches!(change.work, Work::Replace { by_itself: true, .. })
                && change.node == *node
                && installed.is_some_and(|installed| installed < change.fence)
        };
        if self.next.record.workers.iter().any(has_its_disk) {
            self.end_change(moment, node);
            self.note(Some(node), format!("{node} has its old disk again, so it will not be replaced"));
        }
        let change = self.next.record.change_of(node);
        if change.is_some_and(Change::waits_for_install) {
            // The last report of its old system no longer counts.
            self.next.servers.remove(node);
        }
    }

    fn change_identity(&mut self, IdentityChange { from, to }: &IdentityChange, fence: Number) {
        self.end_commands(|row| row.node == from.name);
        let Controller { record, servers, workers, waiting, .. } = &mut self.next;
        servers.remove(&from.name);
        workers.remove(&from.name);
        waiting.remove(&from.name);
        record.dropped.retain(|labels| labels.node != from.name);
        for change in record.changes_mut().filter(|change| change.node == from.name) {
            change.node = to.name.clone();
            change.fence = fence;
        }
        let demoted = record.change.take_if(|change| change.node == to.name && to.role == Role::Worker);
        if demoted.is_some() {
            record.is_back(&from.name);
        }
        record.workers.extend(demoted);
    }

    /// Decides what comes next.
    fn decide(&mut self, moment: &Moment<'_>, facts: &Facts) {
        let servers = moment.servers();
        if let Some(why) = &facts.frozen {
            self.next.waiting =
                servers.into_iter().map(|server| (server.name, Wait::Frozen(why.clone()))).collect();
            self.next.grants.clear();
            return;
        }
        self.next.tried.retain(|_, until| moment.now_ms < *until);
        self.next.stopping.retain(|_, drain| moment.now_ms < drain.until_ms);
        self.expire(moment);
        lock_for_promoted(&mut self.next.record, moment.config);
        self.yield_lock_to_rollback(moment);
        self.yield_lock_to_third_voter(moment);
        let state = std::mem::take(&mut self.next);
        let view = state.view(moment, &servers);
        let mut numbers = Numbers { newest: self.to_save.newest, nonce: facts.nonce };
        let mut decision = decide(&state.record, &view, &mut numbers);
        let mut record = decision.record.take().unwrap_or_else(|| state.record.clone());
        decide_workers(&mut record, &view, &state.workers, &mut decision);
        let (switched, outdated) =
            versions::outdated(moment.config, &state.record, &facts.versions, facts.force);
        self.to_save.versions.extend(switched);
        end_finished_stops(&mut record, &state.record);
        for (node, has) in &facts.versions {
            if let Some(why) = versions::gap(&has.k3s, &moment.config.k3s.version) {
                decision.waiting.entry(node.clone()).or_insert(why);
            }
        }
        let at_once = moment.config.k3s.workers_at_once;
        system::tidy(&mut record, &view, &state.workers, |node| moment.config.machine(node).is_some());
        lift_spent_pauses(&mut record, &outdated, facts);
        // An upgrade may be waiting for the rollback of a server.
        let rolls_back = |next: &Queued| next.to.is_rollback() && view.server(next.node.as_str()).is_some();
        if record.rollout.queue.iter().any(rolls_back) {
            system::begin(&mut record, &view, &state.workers, &mut numbers, &mut decision);
        }
        upgrade::begin(&mut record, &view, &state.workers, &outdated, at_once, &mut numbers, &mut decision);
        system::begin(&mut record, &view, &state.workers, &mut numbers, &mut decision);
        let stops = &record.stops;
        record.pauses.unproven.take_if(|node| !stops.contains_key(node) && holders::is_working(&view, node));
        self.to_save.newest = numbers.newest;

        let Decision { record: _, grants, mut commands, mut waiting, events } = decision;
        let recently = |subject: &str| state.tried.contains_key(subject);
        commands.retain(|(to, action)| !recently(&maintenance::subject(to, action)));
        cordons::follow(&mut record, &view, &mut commands, &recently);
        waiting.extend(state.waiting_drains());
        if commands.is_empty() {
            commands.extend(maintenance::next(
                &record,
                &view,
                &facts.labels,
                &facts.without_kvm,
                &facts.addons,
                &recently,
            ));
        }
        let was_removed = |change: &&Change| {
            matches!(change.work, Work::Remove { .. }) && record.change_of(&change.node).is_none()
        };
        let removed = state.record.changes().filter(was_removed).map(|change| change.node.clone());
        self.to_save.removed = removed.collect();
        self.next = Controller { record, grants, waiting, ..state };
        for node in &self.to_save.removed {
            // Nobody is to start k3s there again.
            self.next.servers.remove(node);
            self.next.workers.remove(node);
        }
        for (node, action) in commands {
            let again_ms = moment.now_ms + maintenance::kind(&action).again_ms;
            self.next.tried.insert(maintenance::subject(&node, &action), again_ms);
            let word = maintenance::kind(&action).word;
            let fence = self.command(moment, node.clone(), action);
            self.note(Some(&node), format!("command {fence} ({word})"));
        }
        events.into_iter().for_each(|what| self.note(None, what));
    }

    fn yield_lock_to_rollback(&mut self, moment: &Moment<'_>) {
        let (state, kind) = (&self.next, Disruption::OsRollback);
        // Of two broken servers, the first keeps the lock until it has booted its previous OS.
        let yields = |lock: &Change| {
            Disruption::of(&lock.work) != kind
                || lock.work.upgrade_phase() >= Some(UpgradePhase::Ready)
                || !state.is_broken(moment, &lock.node)
        };
        let is_due = |next: &&Queued| {
            state.with_view(moment, |view| system::repairs_server(&state.record, view, next))
                && state.record.change.as_ref().is_some_and(yields)
                && state.may_begin(moment, &next.node, kind).is_ok()
        };
        if let Some(node) = state.record.rollout.queue.iter().find(is_due).map(|next| next.node.clone()) {
            self.yield_lock_to(moment, &node);
        }
    }

    /// One of two voters cannot restart, and its lock would keep the third from joining.
    fn yield_lock_to_third_voter(&mut self, moment: &Moment<'_>) {
        let state = &self.next;
        let is_blocked = state.record.change.as_ref().is_some_and(|lock| {
            lock.work.upgrade_phase().is_some()
                && matches!(state.waiting.get(&lock.node), Some(Wait::LastTwoVoters(_)))
        });
        if let Some((third, _)) = state.servers.iter().find(|(_, latest)| is_blocked && latest.wants_grant) {
            self.yield_lock_to(moment, &third.clone());
        }
    }

    /// Servers that are silent may have died in the middle of a command.
    fn expire(&mut self, moment: &Moment<'_>) {
        let silent = self.next.servers.iter();
        let silent = silent.filter(|(_, latest)| moment.now_ms.saturating_sub(latest.at_ms) > SILENT_MS);
        let silent: Vec<NodeName> = silent.map(|(name, _)| name.clone()).collect();
        let over = self.end_commands(|row| {
            row.expires_at < moment.now_unix
                || maintenance::kind(&row.action).is_for_any_server && silent.contains(&row.node)
        });
        for (fence, row) in over {
            let word = maintenance::kind(&row.action).word;
            self.note(Some(&row.node), format!("command {fence} ({word}) timed out"));
        }
    }
}

/// A change that has come to its end has seen its node stop.
fn end_finished_stops(record: &mut Record, before: &Record) {
    for change in before.changes() {
        let kind = Disruption::of(&change.work);
        if record.change_of(&change.node).is_none_or(|now| Disruption::of(&now.work) != kind) {
            record.stops.retain(|node, stop| {
                *node != change.node || stop.reason != kind && kind != Disruption::Removal
            });
        }
    }
}

/// A pause ends with its rollout, so that it does not hold up the next one.
fn lift_spent_pauses(record: &mut Record, outdated: &[Outdated], facts: &Facts) {
    // A node that is going through a change may need the upgrade afterwards.
    let may_upgrade = !outdated.is_empty() || record.changes().next().is_some();
    let Record { pauses, rollout, .. } = record;
    for (kind, has_work) in [
        (Disruption::Upgrade, may_upgrade),
        (Disruption::OsUpdate, !rollout.queue.is_empty()),
        (Disruption::Settings, facts.has_pending_settings),
    ] {
        pauses.rollouts.retain(|paused| *paused != kind || has_work);
    }
    pauses.skipped.retain(|node| outdated.iter().any(|next| next.node == *node));
}

/// Upgrades that have begun go on to the new versions. So a release that does not start can be followed by a better one.
fn redirect(record: &mut Record, new: &Config, force: bool) {
    // Its phase may go back, and then no longer shows a cancel that this server has switched.
    let switched = record.change.as_ref().filter(|lock| {
        let versions = lock.upgrade_from(UpgradePhase::Switch).zip(new.machine(&lock.node));
        versions.is_some_and(|(to, machine)| !versions::runs(to, &versions::wanted(new, machine)))
    });
    if let Some(lock) = switched {
        record.pauses.unproven = Some(lock.node.clone());
    }
    for change in record.changes_mut() {
        let (Work::Upgrade { phase, to }, Some(machine)) = (&mut change.work, new.machine(&change.node))
        else {
            continue;
        };
        change.force |= force;
        let wanted = versions::wanted(new, machine);
        if !versions::runs(to, &wanted) {
            (*phase, change.failed) = ((*phase).min(UpgradePhase::Fetch), None);
        }
        *to = wanted;
    }
}
