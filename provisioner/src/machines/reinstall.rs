//! What must be known before a machine is reinstalled. Here, `key` is that of a machine that takes over the name.

use super::admission::AdmissionRefusal;
use super::disks::{self, NoDisk};
use super::error::MachineError;
use super::images::image_for_key;
use super::install_rules::InstallRefused;
use super::known::machine_row;
use super::orders::{installed_disk, newest_order};
use super::target_disk::{MachineDisks, UnconfirmedPartitions, WrongDisk, find_named};
use crate::api::discovery::DiscoveredMachine;
use crate::api::reinstall::{HardwareEdits, Reinstall, TargetDisk};
use crate::cluster::record::Change;
use crate::config::checked::{Config, MachineConfig, Os, Replace};
use crate::context::Context;
use crate::store::rows::{MachineRow, OrderState};
use crate::store::{Read, StoreError};
use muster_protocol::class::fits;
use muster_protocol::hello::Hello;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::Wipe;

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

/// As [`can_install`], for another machine whose hardware is known. Returns what changes in the entry, except for `disk`.
pub fn check_replacement(
    config: &Config,
    view: &impl Read,
    machine: &MachineConfig,
    found: &DiscoveredMachine,
) -> Result<HardwareEdits, MachineError> {
    let name = machine.name.clone();
    if machine.os == Os::Keep {
        return Err(MachineError::KeepsItsSystem(name));
    }
    if let Err(wrong) = fits(machine.class, found.class) {
        return Err(MachineError::Unfit(AdmissionRefusal::WrongClass { name, wrong }));
    }
    if let Some(declared) = machine.serial.clone().filter(|_| found.serial.is_none()) {
        return Err(MachineError::Unfit(AdmissionRefusal::OtherSerial { name, declared, reported: None }));
    }
    image_for_key(view, config, machine, found.arch, found.key)?.map_err(InstallRefused::NoImage)?;
    let is_declared = found.macs.iter().any(|mac| machine.macs.contains(mac));
    Ok(HardwareEdits {
        macs: (!is_declared).then(|| found.macs.clone()),
        serial: found.serial.clone().filter(|serial| machine.serial.as_ref().is_some_and(|it| it != serial)),
        disk: None,
    })
}

/// The disk that this reinstall writes, and the new value of `disk` if the entry needs one. `change` is what the node is
/// going through.
pub fn plan_disk(
    cx: &Context,
    view: &impl Read,
    machine: &MachineConfig,
    replacement: Option<&DiscoveredMachine>,
    change: Option<&Change>,
    ask: &Reinstall,
) -> Result<(TargetDisk, Option<String>), MachineError> {
    let row = machine_row(view, &machine.name)?;
    let is_new_machine = ask.key.is_some_and(|key| row.key() != Some(key));
    let own = row.inventory.as_ref().filter(|_| !is_new_machine).map(|inventory| &inventory.disks);
    let marker = row.marker.filter(|marker| marker.cluster == cx.trust.cluster);
    let installed = match replacement {
        // The node's disk may have moved there.
        Some(found) => marker
            .and_then(|marker| found.disks.iter().find(|disk| disk.marker_order == Some(marker.order)))
            .map(|disk| Ok(disk.id.clone())),
        None => installed_disk(view, &machine.name, &row)?.filter(|_| marker.is_some()),
    };
    let (Some(all), Ok(installed)) = (replacement.map(|found| &found.disks).or(own), installed.transpose())
    else {
        return match ask.disk.is_some() || ask.wipe.is_some() {
            true => Err(WrongDisk::NotReported.into()),
            false => Ok((TargetDisk::Unknown, None)),
        };
    };
    let data_disks = &cx.config.data_disks();
    // A repeated command does not ask again about a disk that is unchanged.
    let confirmed = change
        .filter(|change| {
            ask.disk.is_none() && !is_new_machine && marker.is_none_or(|it| it.order < change.fence)
        })
        .and_then(|change| change.confirmed_disk)
        .filter(|plan| {
            disks::by_plan(*plan, data_disks, all).is_ok()
                || all.iter().any(|disk| disks::plan_of_partitions(disk) == Some(*plan))
        });
    let disks =
        MachineDisks { all, installed: installed.as_ref(), rule: &machine.disk, data_disks, is_new_machine };
    let target = disks.choose_target(ask.disk.as_deref(), ask.wipe.or(confirmed))?;
    // Unlike a machine that waits for another disk, this node would leave the cluster only to boot its old OS again.
    if let TargetDisk::Chosen { disk: chosen, is_confirmed: false } = &target
        && !ask.dry_run
        && let Some(why) = all
            .iter()
            .filter_map(|disk| UnconfirmedPartitions::find(&machine.name, disk, None))
            .find(|why| why.plan == chosen.plan)
    {
        return Err(WrongDisk::Partitions(why).into());
    }
    let rule = if let TargetDisk::Chosen { disk, .. } = &target { disks.rule_for(disk.plan) } else { None };
    Ok((target, rule))
}

/// The partitions that hold up this reinstall. The machine reports them when it restarts for its install.
pub fn find_blocking_partitions(row: &MachineRow, change: &Change) -> Option<UnconfirmedPartitions> {
    let has_no_order = change.waits_for_install() && row.order.is_none_or(|order| order < change.fence);
    let install = row.marker.filter(|_| has_no_order)?.order;
    let all = &row.inventory.as_ref()?.disks;
    let has_other_target = change.confirmed_disk.is_some_and(|plan| disks::by_plan(plan, &[], all).is_ok());
    let disk = all.iter().find(|disk| disk.marker_order == Some(install) && !has_other_target)?;
    UnconfirmedPartitions::find(&change.node, disk, change.confirmed_disk)
}

/// A command that is repeated during the install changes nothing, so it must not name another disk.
pub fn check_same_disk(view: &impl Read, name: &NodeName, ask: &Reinstall) -> Result<(), MachineError> {
    let Some(order) = newest_order(view, name)?.map(|row| row.order) else { return Ok(()) };
    let all = machine_row(view, name)?.inventory.map(|inventory| inventory.disks).unwrap_or_default();
    let named = ask.disk.as_deref().map(|typed| find_named(&all, typed)).transpose()?;
    if named.is_some_and(|disk| disk.id != order.disk)
        || ask.wipe.is_some_and(|plan| order.wipe != Wipe::Plan(plan))
    {
        return Err(MachineError::InstallsOnOtherDisk(name.clone()));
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
    Ok(was_installed && disk.is_some_and(|disk| disk.is_empty()))
}
