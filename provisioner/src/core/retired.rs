//! Keeps a retired machine in its boot image, away from its successor's name and address, and erases it on request.

use super::Core;
use super::operator::OperatorError;
use super::transaction::Transaction;
use crate::api::erase::{EraseNode, ErasePlan, EraseState, EraseTarget, ErasureRow};
use crate::context::{Now, OperatorId, Requester};
use crate::machines::admission::{Admission, AdmissionRefusal};
use crate::machines::disks::{locate_install, not_data};
use crate::machines::erasure::erasure_of_removed;
use crate::machines::error::{EraseRefusal, MachineError};
use crate::machines::former_nodes::{Retirement, find_retirement};
use crate::machines::manifest::VALID_S;
use crate::status::retired::{RetiredMachine, RetiredState};
use crate::store::rows::{ERASURES, erasure_key};
use crate::store::{Read, StoreError, events};
use muster_protocol::capability::Capability;
use muster_protocol::grant::{Action, Command};
use muster_protocol::hello::{Answer, Hello, Wait, wait};
use muster_protocol::ids::Number;
use muster_protocol::inventory::Disk;
use muster_protocol::keys::Fingerprint;
use muster_protocol::removal::RemovalNotice;
use muster_protocol::signed::Signed;
use muster_protocol::sync::SyncRequest;

impl Transaction<'_> {
    /// The answer that keeps a retired machine in its boot image. `None` leaves the hello to the usual rules.
    pub(super) fn answer_retired(
        &mut self,
        from: &Requester,
        hello: &Hello,
        who: &Admission,
    ) -> Result<Option<Answer>, StoreError> {
        let key = from.fingerprint();
        let disks = &hello.inventory.disks;
        let is_undeclared = matches!(who, Admission::Refused(AdmissionRefusal::NotDeclared { .. }));
        let has_no_entry =
            is_undeclared || matches!(who, Admission::Refused(AdmissionRefusal::OtherKey { .. }));
        let booted = hello.marker.map(|marker| marker.order);
        // After a removal notice, only the list of disks shows the install.
        let install = booted.or_else(|| disks.iter().filter_map(|disk| disk.marker_order).max());
        let Some(retirement) = self.find_retirement(key, install.filter(|_| has_no_entry))? else {
            self.observed.retired.forget(key);
            return Ok(None);
        };
        if !retirement.is_complete || !hello.supports(Capability::Erase) {
            self.observed.retired.note(self.now, from, retirement, RetiredState::RunsOldSystem);
            return Ok(None);
        }
        let install = retirement.order.number;
        let id = locate_install(install, &retirement.order.disk, disks).ok();
        let disk = disks.iter().find(|disk| Some(&disk.id) == id);
        let disk = disk.map(|disk| Box::new(Disk { contents: None, marker_order: None, ..disk.clone() }));
        let machine = self.observed.retired.note(self.now, from, retirement, RetiredState::Waits { disk });
        if booted.is_some() {
            let notice = RemovalNotice { key, install, expires_at: self.now.unix() + VALID_S };
            return Ok(Some(Answer::Removed(self.cx.sign(&notice))));
        }
        machine.reboot = None;
        let reason = machine.to_condition().to_string();
        // A window lists it, so that it can be used again. It is never dismissed, because it would only boot its disk.
        // Its first hello after the window takes it off the list.
        let is_listed = self.discovery.find(key).is_some();
        if is_undeclared && (is_listed || self.discovery.invites(self.tx, self.now, hello)?) {
            self.discovery.hello(&self.cx.config, self.tx, self.now, from, hello)?;
        }
        Ok(Some(Answer::Wait(Wait { code: wait::NOT_DECLARED, reason })))
    }

    /// The command that restarts a retired machine whose system has started because nobody answered its hello.
    pub(super) fn reboot_retired(
        &mut self,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<Option<Signed<Command>>, StoreError> {
        let key = from.fingerprint();
        let Some(retirement) = self.find_retirement(key, request.installed)? else { return Ok(None) };
        let machine = self.observed.retired.note(self.now, from, retirement, RetiredState::RunsOldSystem);
        if !machine.retirement.is_complete || !request.status.supports(Capability::Erase) {
            return Ok(None);
        }
        // Two nodes with one address compare their numbers, so a new one would make it look newer than its successor.
        let last = request.seen.fence;
        let next = Number { delegation: self.cx.online.number, n: last.n.saturating_add(1), ..last };
        let (fence, boot) = *machine.reboot.get_or_insert((next, request.status.boot));
        let node = machine.retirement.order.node.clone();
        // With `reinstall`, the boot image waits minutes for its answer, and not just seconds.
        let action = Action::Reboot { reinstall: true };
        let command =
            Command { fence, node, key, action, expires_at: self.now.unix() + VALID_S, boot: Some(boot) };
        Ok((fence > last).then(|| self.cx.sign(&command)))
    }

    /// An outdated store retires nobody.
    fn find_retirement(
        &self,
        key: Fingerprint,
        install: Option<Number>,
    ) -> Result<Option<Retirement>, StoreError> {
        match install {
            Some(install) if self.frozen()?.is_none() => {
                find_retirement(&self.cx.config, self.tx, key, install)
            }
            Some(_) | None => Ok(None),
        }
    }
}

impl Core {
    /// Says what would be erased on the retired machine with this key. With `ask.confirmed`, it saves the order.
    pub fn erase_retired(
        &mut self,
        now: Now,
        by: OperatorId,
        key: Fingerprint,
        ask: &EraseNode,
    ) -> Result<ErasePlan, OperatorError> {
        self.not_frozen(now)?;
        let view = self.cx.store.view()?;
        if let Some(row) =
            erasure_of_removed(&view, key)?.filter(|row| row.state.is_open() || row.state.is_done())
        {
            return Ok(ErasePlan { target: row.target, removal: None, state: Some(row.state) });
        }
        let target = self.find_retired_target(&view, now, key)?;
        let Some(confirmed) = &ask.confirmed else {
            return Ok(ErasePlan { target, removal: None, state: None });
        };
        if *confirmed != target {
            return Err(MachineError::from(EraseRefusal::RetiredChanged(key)).into());
        }
        self.cx.store.write(|tx| {
            let row = ErasureRow {
                target: target.clone(),
                state: EraseState::Ordered,
                reboot_fence: None,
                reboot_from: None,
            };
            tx.put(ERASURES, &erasure_key(key), &row)?;
            let what = format!("erase of disk {} in the retired machine {key} ordered", target.disk);
            events::note(tx, now.unix_ms, target.node.as_str(), what, Some(by.key))?;
            Ok(ErasePlan { target, removal: None, state: Some(row.state) })
        })
    }

    fn find_retired_target(
        &self,
        view: &impl Read,
        now: Now,
        key: Fingerprint,
    ) -> Result<EraseTarget, MachineError> {
        let Some(RetiredMachine {
            retirement: Retirement { order, .. },
            state: RetiredState::Waits { disk },
            ..
        }) = self.observed.retired.find_present(view, now, key)?
        else {
            return Err(EraseRefusal::NotRetired(key).into());
        };
        let disk = disk.as_deref().ok_or(EraseRefusal::RetiredDiskUnknown(key))?.clone();
        not_data(&self.cx.config.data_disks(), &disk.id).map_err(EraseRefusal::Disk)?;
        Ok(EraseTarget { node: order.node.clone(), key, install: order.number, disk })
    }
}
