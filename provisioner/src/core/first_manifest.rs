//! Decides when a server gets its first manifest after a restore of the provisioner.
//!
//! Kernel and network settings act at once, and the server may have other ones than the backup says. So a manifest that
//! has such settings needs the permit.

use super::Core;
use crate::cluster::controller::Event;
use crate::cluster::permit::Disruption;
use crate::context::Now;
use crate::machines::manifest::draft_manifest;
use crate::store::{StoreError, generation};
use muster_protocol::ids::NodeName;
use muster_protocol::sync::SyncRequest;

impl Core {
    /// Returns whether this server may get a new manifest now. One that is withheld must not be made, because the last
    /// manifest counts as what the node runs.
    pub(super) fn permit_manifest(
        &mut self,
        now: Now,
        name: &NodeName,
        request: &SyncRequest,
    ) -> Result<bool, StoreError> {
        let view = self.cx.store.view()?;
        let own = request.server.as_ref().and_then(|it| it.own.as_ref());
        let is_alone = own.is_some_and(|own| own.members.as_ref().is_ok_and(|all| all.len() == 1));
        if is_alone || request.seen.manifest.generation >= generation(&view)? {
            return Ok(true);
        }
        // These get no manifest anyway, and must not hold the permit.
        if self.observed.later_installs.identities.contains_key(name)
            || self.alarms.frozen(&view, now)?.is_some()
        {
            return Ok(true);
        }
        let settings =
            draft_manifest(&self.cx, &view, self.cluster.record(), name)?.ok().map(|it| it.settings);
        if settings
            .is_none_or(|it| it.sysctls.is_empty() && it.modules.is_empty() && it.network_files.is_empty())
        {
            return Ok(true);
        }
        self.write(now, |step| match step.cluster.may_stop(&step.moment()?, name, Disruption::Settings) {
            Ok(()) => step.handle(Event::Restarts(name)).map(|()| true),
            Err(_) => Ok(false),
        })
    }
}
