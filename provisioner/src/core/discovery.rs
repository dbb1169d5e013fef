//! The discovery window: what operators and the boot servers ask of it.

use super::Core;
use crate::api::admission::WindowRow;
use crate::boot::table::DiscoveryTable;
use crate::context::{Now, OperatorId};
use crate::machines::boot_table::discoverable;
use crate::machines::error::MachineError;
use crate::machines::known::machine_row;
use crate::store::StoreError;
use muster_protocol::ids::Mac;
use muster_protocol::keys::Fingerprint;
use std::net::IpAddr;

impl Core {
    pub fn open_discovery(
        &mut self,
        now: Now,
        by: OperatorId,
        minutes: u64,
    ) -> Result<WindowRow, MachineError> {
        let view = self.cx.store.view()?;
        if discoverable(&view)?.is_empty() {
            let has_none = self.boot_table()?.images.is_empty();
            return Err(if has_none { MachineError::NoBootImage } else { MachineError::OldBootImage });
        }
        self.discovery.open(&self.cx.store, now, by, minutes)
    }

    /// Extends the window, and gives every machine another boot.
    pub fn retry_discovery(
        &mut self,
        now: Now,
        by: OperatorId,
        minutes: u64,
    ) -> Result<WindowRow, MachineError> {
        let window = self.open_discovery(now, by, minutes)?;
        self.discovery.retry(&self.cx.store)?;
        Ok(window)
    }

    /// It is no error if the window has already closed, which it does by itself.
    pub fn close_discovery(&mut self, now: Now, by: OperatorId) -> Result<(), MachineError> {
        match self.discovery.close(&self.cx.store, now, by) {
            Err(MachineError::NoWindow) => Ok(()),
            closed => closed,
        }
    }

    pub fn dismiss(&mut self, now: Now, by: OperatorId, key: Fingerprint) -> Result<(), MachineError> {
        self.discovery.dismiss(&self.cx.store, now, by, key)
    }

    /// `downloads` finds the machines that have just downloaded a boot image. It is called only around a window.
    pub fn note_downloads(
        &mut self,
        now: Now,
        downloads: impl FnOnce() -> Vec<(IpAddr, Mac)>,
    ) -> Result<(), StoreError> {
        let Self { cx, discovery, .. } = self;
        let downloads = if discovery.is_recent(now) { downloads() } else { Vec::new() };
        let mut undeclared = downloads.into_iter().filter(|(_, mac)| !cx.config.declares(mac));
        undeclared.try_for_each(|download| discovery.note_download(&cx.store, now, download))
    }

    /// Which undeclared machines the open window answers. It leaves out the other ports of known
    /// machines, which might otherwise boot an image that does not fit their disk.
    pub fn discovery_table(&self, now: Now) -> Result<Option<DiscoveryTable>, StoreError> {
        let view = self.cx.store.view()?;
        let Some(mut except) = self.discovery.answered(&view, now)? else { return Ok(None) };
        for machine in &self.cx.config.machines {
            let inventory = machine_row(&view, &machine.name)?.inventory;
            except.extend(inventory.iter().flat_map(|inventory| &inventory.nics).map(|nic| nic.mac));
        }
        Ok(Some(DiscoveryTable { archs: discoverable(&view)?, except }))
    }
}
