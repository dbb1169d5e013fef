//! PID 1's part of a trial boot: it uses up the trial, so that the next boot is the old system, and starts the guard.

use super::machine::Machine;
use super::mounts;
use crate::efi::bootentry;
use crate::efi::efivars::{Efivars, GLOBAL};
use crate::state::Root;
use crate::update::guard::{self, Heartbeat};
use crate::update::slots::{find_armed_trial, start_trial};
use anyhow::{Context, ensure};
use muster_protocol::slot::SlotId;
use std::path::Path;

pub(super) fn mount_variables(machine: &mut Machine) -> anyhow::Result<()> {
    machine.coldplug.load("efivarfs");
    mounts::mount_efivars()
}

/// Starts the guard if the firmware has started this boot image for a trial. This comes before the drivers, because a new
/// kernel may never find the disk with the marker.
pub(super) fn ask_firmware(machine: &mut Machine) -> anyhow::Result<()> {
    let Some(mut variables) = Efivars::at(Path::new("/"), GLOBAL) else { return Ok(()) };
    if !bootentry::is_trial_boot(&mut variables) {
        return Ok(());
    }
    tracing::info!("the firmware started this boot image for a trial boot");
    guard(machine, guard::LONGEST_S)?;
    // Whatever the firmware does with `BootNext`, it cannot start this entry a second time.
    bootentry::remove_trial(&mut variables).context("removing the trial boot entry")
}

/// Begins the trial of a new system, if the marker has one for this boot image. Returns its slot.
pub(super) fn begin(machine: &mut Machine) -> anyhow::Result<Option<SlotId>> {
    let own_disk = machine.own_disk.as_mut().context("no disk to boot from")?;
    let Some(trial) = find_armed_trial(&own_disk.marker, &machine.kernel, machine.build_id) else {
        ensure!(!machine.is_guarded, "the disk has no pending OS update for this boot image");
        return Ok(None);
    };
    let (slot, ready_within_s, boot) = (trial.slot_id, trial.ready_within_s, machine.boot);
    if let Err(error) = own_disk.change_marker(|marker| start_trial(marker, boot)) {
        // Nothing would end the trials of a system that does not start.
        tracing::error!("cannot record the trial boot in the marker; booting the previous OS: {error:#}");
        own_disk.marker.trial = None;
        return begin(machine);
    }
    tracing::info!(ready_within_s, "starting a trial boot of the OS update");
    guard(machine, guard::LONGEST_S).map(|()| Some(slot))
}

/// From the switch on, the trial's own time limit holds.
pub(super) fn hand_over(machine: &mut Machine) -> anyhow::Result<()> {
    let trial = machine.own_disk.as_ref().and_then(|own_disk| own_disk.marker.trial.as_ref());
    let ready_within_s = trial.context("the marker has no trial boot")?.ready_within_s;
    guard(machine, ready_within_s)
}

/// Ends the guard, because an install must not be interrupted.
pub(super) fn give_up(machine: &mut Machine) {
    if std::mem::take(&mut machine.is_guarded) {
        guard::release(&Root::new("/"));
    }
}

fn guard(machine: &mut Machine, ready_within_s: u32) -> anyhow::Result<()> {
    Heartbeat::first(ready_within_s).save(&Root::new("/")).context("writing the trial boot's heartbeat")?;
    if !machine.is_guarded {
        guard::start()?;
        machine.is_guarded = true;
    }
    Ok(())
}
