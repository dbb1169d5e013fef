//! Gives a node its new name, role or address in the middle of its reinstall.

use super::Core;
use crate::cluster::controller::Event;
use crate::cluster::phases::{ReplacePhase, Work};
use crate::context::{Now, Requester};
use crate::machines::identity::move_to_new_identity;
use crate::machines::known::name_of;
use crate::machines::orders::may_write_disk;
use crate::store::rows::{HELD_IDENTITIES, HELD_IDENTITIES_KEY};
use crate::store::{StoreError, events};
use muster_protocol::capability::Capability;
use muster_protocol::hello::Hello;

impl Core {
    /// Call this before a hello of the boot image is answered. Until then, the node's old system needs the old identity, and
    /// the reinstall can be cancelled without a trace.
    pub(super) fn release_identity_if_due(
        &mut self,
        now: Now,
        from: &Requester,
        hello: &Hello,
    ) -> Result<(), StoreError> {
        let view = self.cx.store.view()?;
        let Some(name) = name_of(&view, &from.key)? else { return Ok(()) };
        let Some(change) = self.cx.config.held_identity(&name).cloned() else { return Ok(()) };
        // An older agent refuses to overwrite an install with another name. This reinstall updates it, and the next one renames.
        if change.to.name != name && hello.marker.is_some() && !hello.supports(Capability::Rename) {
            return Ok(());
        }
        let work = self.cluster.record().change_of(&name).map(|change| &change.work);
        if !matches!(work, Some(Work::Replace { phase: ReplacePhase::Restart, by_itself: false }))
            || self.alarms.frozen(&view, now)?.is_some()
            || may_write_disk(&self.cluster, &self.cx.moment(&view, now)?, &name).is_err()
        {
            return Ok(());
        }
        let config = self.cx.config.clone().release_identity(&change);
        self.write(now, |step| {
            let fence = step.tx.next_number(step.cx.online.number)?;
            step.tx.put(HELD_IDENTITIES, HELD_IDENTITIES_KEY, &config.held_identities)?;
            move_to_new_identity(step.tx, &change, fence)?;
            let what = format!("{name} gets {}", change.describe());
            events::note(step.tx, now.unix_ms, change.to.name.as_str(), what, None)?;
            step.handle(Event::NewIdentity { change: &change, fence })
        })?;
        self.observed.forget(&name);
        self.cx.config = config;
        Ok(())
    }
}
