//! `replace = "auto"`: a worker that comes back with an empty disk is installed without a command.

use super::orders::newest_order;
use crate::cluster::controller::Event;
use crate::config::meant::{MachineConfig, Replace};
use crate::core::{Core, CoreError, Now};
use crate::machines::disks;
use crate::store::rows::OrderState;
use muster_protocol::hello::Hello;
use muster_protocol::ids::Role;

impl Core {
    /// A worker's admitted key is back, its disk is not.
    pub(in crate::core) fn replace_by_itself(
        &mut self,
        now: Now,
        machine: &MachineConfig,
        hello: &Hello,
    ) -> Result<(), CoreError> {
        if machine.role != Role::Worker || machine.replace != Replace::Auto || hello.marker.is_some() {
            return Ok(());
        }
        let order = newest_order(&self.store.view()?, &machine.name)?;
        let was_installed = order.is_some_and(|row| matches!(row.state, OrderState::Done { .. }));
        let disk = disks::choose(&machine.disk, &hello.inventory.disks).ok();
        let is_empty = disk.and_then(|disk| disk.contents.as_ref()).is_some_and(|contents| contents.empty);
        if was_installed && is_empty {
            self.happens(now, Event::LostDisk(&machine.name))?;
        }
        Ok(())
    }
}
