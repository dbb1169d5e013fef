//! What must be known before a machine is reinstalled. Here, `key` is that of a machine that takes over the name.

use super::disks::{self, NoDisk};
use super::error::MachineError;
use super::images::image_for_key;
use super::install_rules::InstallRefused;
use super::known::machine_row;
use super::orders::{installed_disk, newest_order};
use crate::config::checked::{Config, MachineConfig, Os, Replace};
use crate::context::Context;
use crate::store::rows::OrderState;
use crate::store::{Read, StoreError};
use muster_protocol::hello::Hello;
use muster_protocol::ids::Role;
use muster_protocol::keys::Fingerprint;

/// Checks that everything is there for the install, so that no node is taken out of the cluster in vain.
pub fn can_install(
    config: &Config,
    view: &impl Read,
    machine: &MachineConfig,
    key: Option<Fingerprint>,
) -> Result<(), MachineError> {
    let (name, row) = (machine.name.clone(), machine_row(view, &machine.name)?);
    match key.filter(|key| row.key() != Some(*key)) {
        _ if machine.os == Os::Keep => return Err(MachineError::KeepsItsSystem(name)),
        None if row.adopted => return Err(MachineError::StillAdopted(name)),
        None if row.admitted.is_none() => return Err(MachineError::NotAdmitted(name)),
        Some(key) if row.pending_key(key).is_none() => return Err(MachineError::NoSuchKey { name, key }),
        Some(_) | None => {}
    }
    let is_same = key.is_none_or(|key| row.key() == Some(key));
    match installed_disk(view, &name, &row)? {
        Some(Ok(disk)) => disks::not_data(&config.data_disks(), &disk).map_err(InstallRefused::Disk)?,
        // A machine that has not said hello since its install locates the marker when it restarts.
        Some(Err(why)) if is_same && why != NoDisk::MarkerNotLocated => {
            return Err(InstallRefused::Disk(why).into());
        }
        Some(Err(_)) | None => {}
    }
    if let Some(inventory) = &row.inventory
        && let Some(key) = key.or(row.key())
    {
        image_for_key(view, config, machine, inventory.arch, key)?.map_err(InstallRefused::NoImage)?;
    }
    Ok(())
}

/// The disk whose data would be lost. Nothing is known about the disks of a machine with another key.
pub fn lost_disk(
    cx: &Context,
    view: &impl Read,
    machine: &MachineConfig,
    key: Option<Fingerprint>,
) -> Result<Option<String>, StoreError> {
    let row = machine_row(view, &machine.name)?;
    let is_same = key.is_none_or(|key| row.key() == Some(key));
    let Some(inventory) = row.inventory.as_ref().filter(|_| is_same && !row.adopted) else { return Ok(None) };
    let is_ours = row.marker.is_some_and(|marker| marker.cluster == cx.trust.cluster);
    let installed = installed_disk(view, &machine.name, &row)?.filter(|_| is_ours);
    let Ok(installed) = installed.transpose() else { return Ok(None) };
    let disk =
        disks::to_reinstall(&machine.disk, &cx.config.data_disks(), &inventory.disks, installed.as_ref());
    Ok(disk.map(ToString::to_string))
}

/// Whether this is a worker with `replace = "auto"` that was installed and comes back with an empty disk.
pub fn is_automatic(
    config: &Config,
    view: &impl Read,
    machine: &MachineConfig,
    hello: &Hello,
) -> Result<bool, StoreError> {
    if machine.role != Role::Worker || machine.replace != Replace::Auto || hello.marker.is_some() {
        return Ok(false);
    }
    let order = newest_order(view, &machine.name)?;
    let was_installed = order.is_some_and(|row| matches!(row.state, OrderState::Done { .. }));
    let disk = disks::choose(&machine.disk, &config.data_disks(), &hello.inventory.disks).ok();
    let is_empty = disk.and_then(|disk| disk.contents.as_ref()).is_some_and(|contents| contents.empty);
    Ok(was_installed && is_empty)
}
