//! Withholds reinstalls and erases while two machines have one key, because the order could reach the wrong one.

use super::Core;
use crate::context::{Now, Requester};
use crate::machines::erasure::erasure_of_removed;
use crate::machines::error::MachineError;
use crate::machines::known::{machine_row, name_of};
use crate::store::StoreError;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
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
