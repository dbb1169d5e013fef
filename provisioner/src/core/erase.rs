//! Removes a node and erases it: the operator's order, the machine's restart into its boot image, and its reports.

use super::operator::OperatorError;
use super::{Core, CoreError};
use crate::api::erase::{EraseNode, ErasePlan, EraseState, EraseTarget, ErasureRow};
use crate::api::node::{ActOnNode, NodeAction};
use crate::cluster::controller::Request;
use crate::context::{Now, OperatorId, Requester};
use crate::machines::disks::not_data;
use crate::machines::erasure::{
    erasure_of_removed, find_erase_target, is_leaving, list_erasures, refresh_erase_target, save_erase_state,
};
use crate::machines::error::{EraseRefusal, MachineError};
use crate::machines::known::machine_row;
use crate::machines::manifest::VALID_S;
use crate::machines::manifest::renumber_roster;
use crate::status::teardown::RESTART_TIMEOUT_MS;
use crate::store::rows::{ERASURES, erasure_key};
use crate::store::{Read, StoreError, events};
use muster_protocol::capability::Capability;
use muster_protocol::grant::{Action, Command};
use muster_protocol::hello::Hello;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::removal::{EraseOrder, EraseProgress, EraseReply, EraseReport};
use muster_protocol::signed::Signed;
use muster_protocol::sync::SyncRequest;

/// How much of a machine's reason for a failure is saved.
const MAX_REASON_BYTES: usize = 500;

impl Core {
    /// Says what would be erased. With `ask.confirmed`, it saves the order, and begins the removal in the same transaction.
    pub fn erase_node(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        ask: &EraseNode,
    ) -> Result<ErasePlan, OperatorError> {
        self.not_frozen(now)?;
        self.check_not_cloned(now, name)?;
        let view = self.cx.store.view()?;
        let target = find_erase_target(&self.cx.config, &view, name)?;
        if ask.confirmed.as_ref().is_some_and(|confirmed| *confirmed != target) {
            return Err(MachineError::from(EraseRefusal::Changed(name.clone())).into());
        }
        let change = self.cluster.record().change_of(name);
        if ask.force && is_leaving(self.cluster.record(), name) && change.is_some_and(|change| !change.force)
        {
            return Err(MachineError::from(EraseRefusal::BegunWithoutForce(name.clone())).into());
        }
        let earlier = view.get(ERASURES, &erasure_key(target.key))?;
        let state = earlier.filter(|row| row.target.install == target.install).map(|row| row.state);
        if state.as_ref().is_some_and(|state| state.is_open() || state.is_done()) {
            return Ok(ErasePlan { target, removal: None, state });
        }
        let is_admitted = machine_row(&view, name)?.admitted.is_some();
        self.check_agent_can_erase(&target, is_admitted).map_err(MachineError::from)?;
        let dry_run = ActOnNode { action: NodeAction::Remove, key: None, force: ask.force, dry_run: true };
        let must_leave = is_admitted && !is_leaving(self.cluster.record(), name);
        let removal = must_leave.then(|| self.act_on_node(now, by, name, &dry_run)).transpose()?;
        if ask.confirmed.is_none() {
            return Ok(ErasePlan { target, removal, state });
        }
        self.write(now, |step| {
            if must_leave {
                let request = Request::Remove { node: name, force: ask.force, adopted: false };
                step.save(Some(by.key), step.cluster.request(&step.moment()?, &request)?)?;
            }
            let row = ErasureRow {
                target: target.clone(),
                state: EraseState::Ordered,
                reboot_fence: None,
                reboot_from: None,
            };
            step.tx.put(ERASURES, &erasure_key(target.key), &row)?;
            let what = format!("erase of disk {} ordered", target.disk);
            events::note(step.tx, now.unix_ms, name.as_str(), what, Some(by.key))?;
            Ok(ErasePlan { target, removal, state: Some(row.state) })
        })
    }

    fn check_agent_can_erase(&self, target: &EraseTarget, is_admitted: bool) -> Result<(), EraseRefusal> {
        let name = target.node.clone();
        // The reports of an undeclared machine are not kept, so its last one may be outdated.
        let live = self.cx.config.machine(&name).and(self.observed.live(&name));
        let status = live.filter(|live| live.key == target.key).and_then(|live| live.status.as_ref());
        match status.map(|status| status.supports(Capability::Erase)) {
            Some(false) if is_admitted => Err(EraseRefusal::OldAgent(name)),
            Some(false) => Err(EraseRefusal::OldRemovedAgent(name)),
            None if is_admitted => Err(EraseRefusal::UnknownAgent(name)),
            // Nothing happens to a removed machine until it reports, and it is checked then.
            Some(true) | None => Ok(()),
        }
    }

    /// Withdraws the orders for removed machines of this name that are not done. Returns whether there was one.
    /// A machine that is already writing finishes its disk, but keeps its key.
    pub(super) fn cancel_erase(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
    ) -> Result<bool, StoreError> {
        self.cx.store.write(|tx| {
            let mut waiting = list_erasures(tx)?;
            waiting.retain(|row| row.target.node == *name && !row.state.is_done());
            for row in &waiting {
                tx.delete(ERASURES, &erasure_key(row.target.key))?;
                renumber_roster(tx)?;
                events::note(tx, now.unix_ms, name.as_str(), "erase cancelled", Some(by.key))?;
            }
            Ok(!waiting.is_empty())
        })
    }

    /// The command that sends a removed node's running system to its boot image, where it gets the order.
    pub(super) fn reboot_for_erase(
        &self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<Option<Signed<Command>>, StoreError> {
        let can_erase = request.status.supports(Capability::Erase);
        let Some(mut row) = self.find_due_erasure(now, from, can_erase, request.installed)? else {
            return Ok(None);
        };
        self.cx.store.write(|tx| {
            // A node refuses a number below that of its last command, so this one is taken after the removal.
            let fence = row.reboot_fence.map_or_else(|| tx.next_number(self.cx.online.number), Ok)?;
            if row.reboot_fence.replace(fence).is_none() {
                row.reboot_from = Some(request.status.boot);
                tx.put(ERASURES, &erasure_key(row.target.key), &row)?;
            }
            // An agent also reports this if its system has started again since the command.
            if request.results.iter().any(|result| result.fence == fence && result.outcome.is_err()) {
                let reason =
                    "it still runs its old system: the restart failed, or its boot image got no valid order";
                return save_erase_state(tx, now, row, failed(reason)).map(|()| None);
            }
            let EraseTarget { node, key, .. } = row.target;
            // A node accepts commands only under its own name, which a store from a backup may lack.
            let node = request.status.node.clone().unwrap_or(node);
            let action = Action::Reboot { reinstall: true };
            Ok(Some(self.cx.sign(&Command {
                fence,
                node,
                key,
                action,
                expires_at: now.unix() + VALID_S,
                boot: row.reboot_from,
            })))
        })
    }

    /// The order for the boot image that says this hello.
    pub(super) fn erase_order(
        &self,
        now: Now,
        from: &Requester,
        hello: &Hello,
    ) -> Result<Option<Signed<EraseOrder>>, StoreError> {
        if let Some(row) = erasure_of_removed(&self.cx.store.view()?, from.fingerprint())? {
            self.cx.store.write(|tx| refresh_erase_target(tx, now, row, &hello.inventory.disks))?;
        }
        let install = hello.marker.map(|marker| marker.order);
        let row = self.find_due_erasure(now, from, hello.supports(Capability::Erase), install)?;
        Ok(row.map(|ErasureRow { target: EraseTarget { key, install, disk, .. }, .. }| {
            self.cx.sign(&EraseOrder {
                key,
                install,
                disk: disk.id,
                confirmed_partitions: disk.changed_partitions,
                expires_at: now.unix() + VALID_S,
            })
        }))
    }

    /// The erase that this machine is to carry out now. One that it cannot carry out ends here, with the reason.
    fn find_due_erasure(
        &self,
        now: Now,
        from: &Requester,
        can_erase: bool,
        install: Option<Number>,
    ) -> Result<Option<ErasureRow>, StoreError> {
        let view = self.cx.store.view()?;
        let Some(row) = erasure_of_removed(&view, from.fingerprint())? else { return Ok(None) };
        if !row.state.is_open()
            || self.is_cloned(now, row.target.key)
            || self.alarms.frozen(&view, now)?.is_some()
        {
            return Ok(None);
        }
        let end = if !can_erase {
            EraseState::AgentTooOld
        } else if install.is_some_and(|install| install != row.target.install) {
            failed(
                "the machine has another install than the one that was confirmed (hint: restart the machine, and repeat the command)",
            )
        } else if let Err(why) = not_data(&self.cx.config.data_disks(), &row.target.disk.id) {
            failed(&why.to_string())
        } else {
            return Ok(Some(row));
        };
        self.cx.store.write(|tx| save_erase_state(tx, now, row, end)).map(|()| None)
    }

    pub fn report_erase(
        &mut self,
        now: Now,
        from: &Requester,
        report: &EraseReport,
    ) -> Result<EraseReply, CoreError> {
        let state = match &report.progress {
            EraseProgress::Failed { reason } => failed(reason),
            progress => EraseState::Reported(progress.clone()),
        };
        self.cx.store.write(|tx| {
            // The last report comes again if its reply was lost.
            let is_expected = |row: &ErasureRow| {
                row.target.install == report.install && (row.state.is_open() || row.state == state)
            };
            let Some(row) = erasure_of_removed(tx, from.fingerprint())?.filter(is_expected) else {
                return Ok(EraseReply { is_accepted: false });
            };
            self.observed.teardown_deadlines.insert(row.target.key, now.mono_ms + RESTART_TIMEOUT_MS);
            save_erase_state(tx, now, row, state)?;
            Ok(EraseReply { is_accepted: true })
        })
    }
}

fn failed(reason: &str) -> EraseState {
    let reason = reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].into();
    EraseState::Reported(EraseProgress::Failed { reason })
}
