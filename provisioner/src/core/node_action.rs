//! Replaces, removes, drains and restarts nodes when an operator orders it. The cluster's controller decides about it.

use super::Core;
use super::operator::{OperatorError, admit_key, remember_hardware};
use crate::api::node::{ActOnNode, CommandPart, CommandState, NodeAction, NodePlan};
use crate::cluster::controller::{CancelNote, Request};
use crate::cluster::phases::Work;
use crate::cluster::reasons::Refusal;
use crate::config::checked::MachineConfig;
use crate::context::{Now, OperatorId};
use crate::machines::error::{MachineError, declared};
use crate::machines::known::{ignores_data_disks, machine_row};
use crate::machines::manifest::renumber_roster;
use crate::machines::orders::{self, newest_order};
use crate::machines::reinstall::{can_install, lost_disk};
use crate::status::live::SILENT_MS;
use crate::store::rows::OrderState;
use crate::store::{StoreError, View, events};
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Number, Role};
use std::iter::successors;

impl Core {
    pub fn act_on_node(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        ask: &ActOnNode,
    ) -> Result<NodePlan, OperatorError> {
        // A removed machine has no change, and need not be declared.
        if ask.action == NodeAction::Cancel
            && !ask.dry_run
            && self.is_idle(name)?
            && self.cancel_erase(now, by, name)?
        {
            return Ok(NodePlan {
                steps: vec!["the order to erase its former disk is withdrawn".into()],
                ..NodePlan::default()
            });
        }
        let machine = declared(&self.cx.config, name)?;
        // A shutdown rests on nothing that an old copy of the store could have wrong.
        if !(matches!(ask.action, NodeAction::ShutDown | NodeAction::EndVolumeUsers { .. }) && ask.force) {
            self.not_frozen(now)?;
        }
        let view = self.cx.store.view()?;
        let row = machine_row(&view, name)?;
        let is_unclaimed = newest_order(&view, name)?.is_some_and(|row| row.state == OrderState::Open);
        if ask.action == NodeAction::Cancel
            && is_unclaimed
            && self.cluster.record().change_of(name).is_none()
            && !ask.dry_run
        {
            return self.cancel_install(now, by, name);
        }
        let needs_node = matches!(
            ask.action,
            NodeAction::Remove
                | NodeAction::Drain
                | NodeAction::Uncordon
                | NodeAction::Reboot
                | NodeAction::Rollback
        );
        if needs_node && row.admitted.is_none() && !self.is_listed(now, machine) {
            return Err(MachineError::NotInCluster(name.clone()).into());
        }
        let force = ask.force;
        let (back, rollouts);
        let request = match ask.action {
            NodeAction::Reinstall => {
                Request::Replace { node: name, force, installed: orders::newest_install(&view, name)? }
            }
            NodeAction::Remove => Request::Remove { node: name, force, adopted: row.adopted },
            NodeAction::Drain => Request::Drain { node: name, force },
            NodeAction::Uncordon => Request::Uncordon(name),
            NodeAction::Reboot => Request::Reboot(name),
            NodeAction::Rollback => {
                back = self.previous_system(name, force)?;
                if ignores_data_disks(&view, machine, &back.to.id.uki)? {
                    return Err(Refusal::IgnoresDataDisks(name.clone()).into());
                }
                Request::Rollback(&back)
            }
            NodeAction::Defragment => Request::Defragment(name),
            NodeAction::CutPower => Request::CutPower(name),
            NodeAction::ShutDown => Request::ShutDown { node: name, force, step: &Action::ShutDown },
            NodeAction::EndVolumeUsers { local } => {
                Request::ShutDown { node: name, force, step: &Action::EndVolumeUsers { local } }
            }
            NodeAction::Cancel => {
                let due = self.sources().list_due(&view)?;
                let is_concerned = due.iter().any(|(node, _)| node == name)
                    || self.cluster.record().upgrade_of(name).is_some();
                rollouts = Vec::from_iter(due.iter().filter(|_| is_concerned).map(|(_, rollout)| *rollout));
                Request::Cancel { node: name, rollouts: &rollouts }
            }
        };
        self.cluster.may(&self.cx.moment(&view, now)?, &request)?;
        // The quorum was not checked for a member that the store does not know as one.
        if ask.action == NodeAction::CutPower
            && let Some(later) = self.observed.later_installs.identities.get(name)
            && later.role == Role::Server
            && machine.role == Role::Worker
        {
            return Err(Refusal::RunsAsOther(name.clone(), later.role, later.name.clone()).into());
        }
        let mut plan = self.node_plan(&view, machine, ask)?;
        if ask.action == NodeAction::Reinstall {
            self.check_not_cloned(now, name)?;
            can_install(&self.cx.config, &view, machine, ask.key)?;
            self.check_old_machine_is_off(now, name, ask.key)?;
            self.check_identity(now, &view, &self.cx.config, name)?;
        }
        if ask.dry_run {
            return Ok(plan);
        }
        let boot = self.observed.status(name).map(|status| status.boot);
        self.notifier.note_action(&self.cx.store, now, name, ask.action, boot)?;
        let drain = self.cluster.drain_of(name).filter(|_| ask.action == NodeAction::Cancel);
        let cancelled_drain = drain.map(|(fence, _)| fence.to_string());
        let fence = self.cluster.record().change_of(name).map(|change| change.fence);
        let installs = newest_order(&view, name)?.is_some_and(|row| {
            Some(row.order.number) > fence
                && matches!(row.state, OrderState::Held { .. } | OrderState::Done { .. })
        });
        self.write(now, |step| {
            if let Some(key) = ask.key.filter(|_| ask.action == NodeAction::Reinstall) {
                remember_hardware(step, name)?;
                admit_key(step, by, name, key)?;
            }
            if ask.action == NodeAction::Cancel {
                renumber_roster(step.tx)?;
            }
            let unsaved = step.cluster.request(&step.moment()?, &request)?;
            plan.steps.extend(unsaved.notes().iter().map(|note| match note {
                CancelNote::HasLeft if installs => CancelNote::Installs.to_string(),
                note => note.to_string(),
            }));
            let command = step.save(Some(by.key), unsaved)?;
            plan.steps.extend(step.new_config.is_some().then(|| CancelNote::HasOldHardware.to_string()));
            Ok(NodePlan { command: command.map(|fence| fence.to_string()), cancelled_drain, ..plan })
        })
    }

    fn cancel_install(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
    ) -> Result<NodePlan, OperatorError> {
        let what = "the order to install it is withdrawn";
        self.write(now, |step| {
            orders::withdraw_unclaimed(step.cx, step.tx, name)?;
            renumber_roster(step.tx)?;
            events::note(step.tx, now.unix_ms, name.as_str(), what, Some(by.key))?;
            Ok(NodePlan { steps: vec![what.into()], ..NodePlan::default() })
        })
    }

    /// Whether the node with this name has nothing that a cancel would end.
    fn is_idle(&self, name: &NodeName) -> Result<bool, StoreError> {
        let record = self.cluster.record();
        let is_due =
            |(node, rollout): &(NodeName, _)| node == name && !record.pauses.rollouts.contains(rollout);
        Ok(record.change_of(name).is_none()
            && self.cluster.drain_of(name).is_none()
            && record.rollout.queue.iter().all(|next| next.node != *name)
            && !self.sources().list_due(&self.cx.store.view()?)?.iter().any(is_due))
    }

    /// Whether Kubernetes or etcd has it. After a restore from an old backup, they may have nodes that are not admitted.
    fn is_listed(&self, now: Now, machine: &MachineConfig) -> bool {
        self.cluster.recent_reports(now.mono_ms, SILENT_MS).map(|latest| &latest.report).any(|report| {
            let mut members = report.own.iter().flat_map(|own| own.members.iter().flatten());
            report.nodes.iter().any(|node| node.name == machine.name)
                || machine.address.is_some_and(|cidr| members.any(|member| member.peer == Some(cidr.address)))
        })
    }

    pub(super) fn node_plan(
        &self,
        view: &View,
        machine: &MachineConfig,
        ask: &ActOnNode,
    ) -> Result<NodePlan, OperatorError> {
        let (name, action) = (&machine.name, ask.action);
        let status = self.observed.status(name);
        let keeps_system = action == NodeAction::Remove && machine_row(view, name)?.adopted;
        let volumes = status.filter(|status| status.data_free.is_some()).map(|status| status.volumes.clone());
        let is_drained = matches!(
            action,
            NodeAction::Reinstall | NodeAction::Remove | NodeAction::Drain | NodeAction::Rollback
        );
        let empty_dirs =
            status.filter(|_| is_drained).map(|status| status.empty_dirs.clone()).unwrap_or_default();
        let steps: Vec<String> = match action {
            NodeAction::Reinstall if self.cluster.waits_for_install(name) => {
                vec!["restarting and installing (it has already left the cluster)".into()]
            }
            NodeAction::Reinstall | NodeAction::Remove => {
                let is_worker = machine.role == Role::Worker;
                let first = match action {
                    NodeAction::Remove => Work::remove(keeps_system),
                    _ => Work::replace(false),
                };
                let phases = successors(Some(first), |work| work.next(is_worker));
                // A worker skips the first phase, which checks the quorum.
                let mut steps: Vec<_> =
                    phases.skip(usize::from(is_worker)).map(|work| work.doing().to_owned()).collect();
                steps.dedup();
                steps
            }
            NodeAction::Drain => vec!["evicting pods".into()],
            NodeAction::Uncordon => vec!["uncordoning the node".into()],
            NodeAction::Reboot => vec!["restarting the machine".into()],
            NodeAction::Rollback => {
                let previous = self.previous_system(name, ask.force)?.to.version;
                let restarts = format!("restarting into the previous OS image, {previous}; volumes are kept");
                vec!["stopping the OS update on the remaining nodes".into(), "evicting pods".into(), restarts]
            }
            NodeAction::Defragment => vec!["defragmenting etcd".into()],
            NodeAction::CutPower => vec!["cutting the power without a shutdown".into()],
            NodeAction::ShutDown => vec!["stopping pods and powering off".into()],
            NodeAction::Cancel | NodeAction::EndVolumeUsers { .. } => Vec::new(),
        };
        let is_lost = matches!(action, NodeAction::Reinstall | NodeAction::Remove);
        let volumes = if is_lost { volumes } else { Some(Vec::new()) };
        let disk = if is_lost { lost_disk(&self.cx, view, machine, ask.key)? } else { None };
        let role = machine.role.to_string();
        let data_disks = machine.data_disks.iter().filter(|_| is_lost).map(ToString::to_string).collect();
        Ok(NodePlan {
            role,
            steps,
            keeps_system,
            disk,
            data_disks,
            volumes,
            empty_dirs,
            ..NodePlan::default()
        })
    }

    pub fn command(&self, number: Number) -> CommandPart {
        if let Some(text) = self.cluster.drain_progress(number) {
            return CommandPart { state: CommandState::Pending, text };
        }
        let (state, text) = match self.cluster.outcome(number) {
            Some(Ok(text)) => (CommandState::Done, text.clone()),
            Some(Err(why)) => (CommandState::Failed, why.to_string()),
            None if self.cluster.is_pending(number) => (CommandState::Pending, String::new()),
            None => (CommandState::Unanswered, String::new()),
        };
        CommandPart { state, text }
    }
}
