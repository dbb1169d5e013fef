//! Handles two machines with one key. Reinstalls and erases wait, and an upgrade that reached the wrong one is repeated.

use super::Core;
use super::transaction::Transaction;
use crate::cluster::versions::may_follow;
use crate::context::{Now, Requester};
use crate::machines::erasure::erasure_of_removed;
use crate::machines::error::MachineError;
use crate::machines::images::files;
use crate::machines::known::{machine_row, name_of, update};
use crate::machines::manifest::read_last_manifest;
use crate::store::{StoreError, events};
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest::Versions;
use muster_protocol::staged::is_working;
use muster_protocol::status::Status;

impl Core {
    /// Notes which boot a status comes from, if its key can get an order.
    pub(super) fn watch_for_clone(
        &mut self,
        now: Now,
        from: &Requester,
        status: &Status,
    ) -> Result<(), StoreError> {
        let view = self.cx.store.view()?;
        if name_of(&view, &from.key)?.is_some() || erasure_of_removed(&view, from.fingerprint())?.is_some() {
            self.observed.clones.note_report(now, from, status.boot);
        }
        Ok(())
    }

    pub(super) fn is_cloned(&self, now: Now, key: Fingerprint) -> bool {
        self.observed.clones.find(now, key).is_some()
    }

    pub(super) fn check_not_cloned(&self, now: Now, name: &NodeName) -> Result<(), MachineError> {
        match machine_row(&self.cx.store.view()?, name)?.key() {
            Some(key) if self.is_cloned(now, key) => Err(MachineError::Cloned(name.clone())),
            Some(_) | None => Ok(()),
        }
    }
}

impl Transaction<'_> {
    /// Saves the older k3s of a node that counts as upgraded, so that it is upgraded again. Its clone got the upgrade, or its
    /// VM has returned to a snapshot.
    pub(super) fn repeat_lost_upgrade(&mut self, name: &NodeName) -> Result<(), StoreError> {
        // Unlike the request, this is never a delayed report.
        let Some(status) = self.observed.status(name).filter(|it| is_working(&it.evidence)) else {
            return Ok(());
        };
        let Some(k3s) = status.evidence.k3s.as_ref().filter(|it| it.version != self.cx.config.k3s.version)
        else {
            return Ok(());
        };
        let is_newer =
            |saved: &Versions| saved.k3s != k3s.version && may_follow(&k3s.version, &saved.k3s).is_ok();
        let saved = machine_row(self.tx, name)?.versions.filter(is_newer);
        let Some((saved, machine)) = saved.zip(self.cx.config.machine(name)) else { return Ok(()) };
        if self.cluster.record().change_of(name).is_some()
            || self.observed.clones.find(self.now, status.key).is_some()
        {
            return Ok(());
        }
        let has_manifest = read_last_manifest(self.cx, self.tx, name)?.is_some_and(|last| {
            Some(last.number) == status.manifest && last.k3s.version == saved.k3s && !last.k3s.any_version
        });
        let versions = Versions { k3s: k3s.version.clone(), ..saved };
        if !has_manifest || files(self.tx, &self.cx.config, machine, status.arch, &versions)?.is_err() {
            return Ok(());
        }
        let what = format!("it runs k3s {} again, so its upgrade is repeated", versions.k3s);
        events::note(self.tx, self.now.unix_ms, name.as_str(), what, None)?;
        update(self.tx, name, |row| row.versions = Some(versions))
    }
}
