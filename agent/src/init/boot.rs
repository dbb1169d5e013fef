//! Switches from the initramfs into the installed system.
//!
//! The root file system is read-only. `/var` is the data partition.
//! Other writable paths are bind mounts from it.

use super::machine::Machine;
use super::own_disk::{DATA_ROOT, OwnDisk};
use super::ports::is_port_certain;
use super::timeline::timed;
use super::{contested_address, decide, end, handover, skeleton, trial};
use crate::clock::uptime_ms;
use crate::disk::plan::SLOT_NUMBERS;
use anyhow::Context;
use muster_protocol::ids::Digest;
use muster_protocol::marker::Marker;
use muster_protocol::slot::SlotId;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::convert::Infallible;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const NEW_ROOT: &str = "/newroot";

/// Why the installed system could not be started.
pub(super) enum BootFailure {
    /// No slot could be mounted. The machine goes on asking the provisioner.
    NoSlot(String),
    /// A slot was mounted, but its system cannot be started.
    /// The machine reboots and asks the provisioner again. When this slot has no tries left, the other one is next.
    Broken(anyhow::Error),
}

impl BootFailure {
    pub(super) fn into_error(self) -> anyhow::Error {
        match self {
            Self::NoSlot(why) => anyhow::anyhow!("no slot can be mounted: {why}"),
            Self::Broken(error) => error,
        }
    }
}

/// Switches into the first slot that can be mounted. Returns only when it could not.
pub(super) fn boot(machine: &mut Machine) -> BootFailure {
    match prepare(machine).and_then(|node| enter(&node).map_err(BootFailure::Broken)) {
        Ok(never) => match never {},
        Err(failure) => failure,
    }
}

/// Mounts the first slot that can be mounted, and makes everything that its system expects. Returns the node's name.
pub(super) fn prepare(machine: &mut Machine) -> Result<String, BootFailure> {
    let trial = trial::begin(machine).map_err(BootFailure::Broken)?;
    let bootable = |own_disk: &OwnDisk| decide::slots(&own_disk.marker, &machine.kernel, machine.build_id);
    let slots = trial.map(|slot| vec![slot]).or(machine.own_disk.as_ref().map(bootable)).unwrap_or_default();
    let is_trial = trial.is_some();
    let mut reasons = Vec::new();
    for slot in &slots {
        match timed("root", || mount_slot(machine, *slot, is_trial)) {
            Ok(()) => return hand_over(machine, *slot, is_trial).map_err(BootFailure::Broken),
            // The next boot is the old system.
            Err(error) if is_trial => return Err(BootFailure::Broken(error)),
            Err(error) => {
                tracing::warn!("slot {slot} cannot be booted: {error:#}");
                reasons.push(format!("slot {slot}: {error:#}"));
            }
        }
    }
    Err(BootFailure::NoSlot(reasons.join("; ")))
}

/// Takes one boot try from a slot that never came up. The node service marks the slot as good once it runs.
fn spend_try(marker: &mut Marker, slot: SlotId) {
    if let Some(slot) = &mut marker.slots[slot]
        && !slot.good
    {
        slot.tries_left = slot.tries_left.saturating_sub(1);
    }
}

fn mount_slot(machine: &mut Machine, slot: SlotId, is_trial: bool) -> anyhow::Result<()> {
    let own_disk = machine.own_disk.as_mut().context("no disk to boot from")?;
    let good = own_disk.marker.slot(slot).is_some_and(|slot| slot.good);
    if !good && !is_trial {
        // A disk that can no longer be written may still boot, and a running node can report the fault.
        if let Err(error) = own_disk.change_marker(|marker| spend_try(marker, slot)) {
            tracing::error!("cannot record this boot attempt: {error:#}");
        }
    }
    let device = own_disk.device(SLOT_NUMBERS[slot]);
    let kind = file_system(&device).with_context(|| format!("reading {}", device.display()))?;
    machine.coldplug.load(kind);
    fs::create_dir_all(NEW_ROOT)?;
    mount(Some(&device), NEW_ROOT, Some(kind), MsFlags::MS_RDONLY, None::<&str>)
        .with_context(|| format!("mounting {}", device.display()))?;
    if fs::symlink_metadata(Path::new(NEW_ROOT).join("sbin/init")).is_err() {
        umount2(NEW_ROOT, MntFlags::empty()).context("unmounting the slot")?;
        anyhow::bail!("{} has no /sbin/init", device.display());
    }
    Ok(())
}

/// Node images are EROFS. The first ones were ext4.
fn file_system(device: &Path) -> std::io::Result<&'static str> {
    const EROFS: [u8; 4] = 0xe0f5_e1e2_u32.to_le_bytes();
    let mut magic = [0; 4];
    fs::File::open(device)?.read_exact_at(&mut magic, 1024)?;
    Ok(if magic == EROFS { "erofs" } else { "ext4" })
}

/// Fills `/var`, and writes the files that the installed system reads.
fn hand_over(machine: &mut Machine, slot: SlotId, is_trial: bool) -> anyhow::Result<String> {
    let var = Path::new(DATA_ROOT).join("var");
    let factory = Path::new(NEW_ROOT).join("usr/share/factory/var");
    let filled = timed("skeleton", || Ok(skeleton::fill(&factory, &var)?));
    match filled {
        Ok(copied) if copied > 0 => tracing::info!(files = copied, "populated /var from the image"),
        Ok(_) => {}
        // systemd-tmpfiles creates the most important directories later.
        Err(error) => tracing::warn!("cannot populate /var from the image: {error:#}"),
    }
    let home = var.join("lib/muster");
    fs::create_dir_all(home.join("etc-rancher"))?;
    machine_id(&home.join("machine-id"))?;
    machine.repair_boot_entry();
    timed("port", || {
        contested_address::settle(machine)?;
        wait_for_port(machine);
        Ok(())
    })?;
    machine.timeline.follow("boot", uptime_ms());
    timed("handover", || handover::write(machine, slot, is_trial))?;
    if is_trial {
        trial::hand_over(machine)?;
    }
    // From now on systemd-networkd manages the addresses.
    machine.net = None;
    machine.background = None;
    Ok(machine.own_disk.as_ref().map(|own_disk| own_disk.marker.node.to_string()).unwrap_or_default())
}

/// Moves all mounts to the new root, and starts its `/sbin/init`.
fn enter(node: &str) -> anyhow::Result<Infallible> {
    nix::unistd::sethostname(node).context("setting the hostname")?;
    let new = Path::new(NEW_ROOT);
    move_mount(&Path::new(DATA_ROOT).join("var"), &new.join("var"))?;
    let home = new.join("var/lib/muster");
    bind(&home.join("etc-rancher"), &new.join("etc/rancher"))?;
    bind(&home.join("machine-id"), &new.join("etc/machine-id"))?;
    umount2("/tmp", MntFlags::MNT_DETACH).context("unmounting /tmp")?;
    for name in ["proc", "sys", "dev", "run"] {
        move_mount(&Path::new("/").join(name), &new.join(name))?;
    }
    tracing::info!(node, "switching into the installed system");
    switch(new)
}

/// Gives the first declared port a few seconds to get its link.
fn wait_for_port(machine: &Machine) {
    let declared = machine.manifest.as_ref().map(|manifest| &manifest.network);
    let Some(started_ms) = machine.net.as_ref().map(|net| net.started_ms) else { return };
    while !is_port_certain(declared, &machine.ports(), uptime_ms().saturating_sub(started_ms)) {
        end::pause(Duration::from_millis(50));
    }
}

/// The machine ID stays the same as long as the data partition exists.
/// DHCP and journald identify the machine by it.
fn machine_id(path: &Path) -> anyhow::Result<()> {
    let there = fs::read_to_string(path).is_ok_and(|text| text.trim().len() == 32);
    if there {
        return Ok(());
    }
    let mut random = [0; 16];
    getrandom::fill(&mut random).context("generating a machine ID")?;
    let id: String = Digest::of(&random).to_string().chars().take(32).collect();
    fs::write(path, format!("{id}\n")).context("writing the machine ID")
}

fn move_mount(from: &Path, to: &Path) -> anyhow::Result<()> {
    mount(Some(from), to, None::<&str>, MsFlags::MS_MOVE, None::<&str>)
        .with_context(|| format!("moving {} to {}", from.display(), to.display()))
}

fn bind(from: &Path, to: &Path) -> anyhow::Result<()> {
    mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("bind-mounting {} on {}", from.display(), to.display()))
}

/// Switches root. The initramfs is emptied first, because its memory cannot be freed later.
fn switch(new: &Path) -> anyhow::Result<Infallible> {
    let root = fs::metadata("/").context("reading the initramfs's device number")?.dev();
    timed("empty", || {
        empty(Path::new("/"), root);
        Ok(())
    })?;
    std::env::set_current_dir(new).context("entering the new root")?;
    mount(Some("."), "/", None::<&str>, MsFlags::MS_MOVE, None::<&str>)
        .context("moving the new root to /")?;
    nix::unistd::chroot(".").context("changing root")?;
    std::env::set_current_dir("/").context("entering /")?;
    // This closes the consoles.
    end::drain_consoles();
    nix::unistd::execv(c"/sbin/init", &[c"/sbin/init"]).context("starting /sbin/init")
}

/// Removes everything on this file system. Errors are ignored: they only waste memory.
fn empty(folder: &Path, device: u64) {
    let entries: Vec<PathBuf> =
        fs::read_dir(folder).map(|all| all.flatten().map(|entry| entry.path()).collect()).unwrap_or_default();
    for path in entries {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        if metadata.dev() != device {
            continue;
        }
        let _kept = if metadata.is_dir() {
            empty(&path, device);
            fs::remove_dir(&path)
        } else {
            fs::remove_file(&path)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{a_marker, a_slot};
    use muster_protocol::marker::Slot;

    fn marker(good: bool, tries_left: u8) -> Marker {
        Marker { slots: [Some(Slot { tries_left, good, ..a_slot() }), None], ..a_marker() }
    }

    #[test]
    fn a_slot_that_never_came_up_loses_a_try_and_a_good_one_does_not() {
        let tries = |mut marker: Marker, slot| {
            spend_try(&mut marker, slot);
            marker.slot(SlotId::A).map(|slot| slot.tries_left)
        };
        assert_eq!(tries(marker(false, 3), SlotId::A), Some(2));
        assert_eq!(tries(marker(false, 0), SlotId::A), Some(0));
        assert_eq!(tries(marker(true, 3), SlotId::A), Some(3));
        assert_eq!(tries(marker(false, 3), SlotId::B), Some(3));
    }

    #[test]
    fn both_file_systems_of_node_images_are_recognised() {
        let folder = tempfile::tempdir().unwrap();
        let kind = |magic: [u8; 4]| {
            let slot = folder.path().join("slot");
            fs::write(&slot, [&[0; 1024][..], &magic, &[0; 512]].concat()).unwrap();
            file_system(&slot).unwrap()
        };
        assert_eq!(kind([0xe2, 0xe1, 0xf5, 0xe0]), "erofs");
        // ext4 begins with the number of its inodes.
        assert_eq!(kind([0x00, 0x40, 0x00, 0x00]), "ext4");
    }

    #[test]
    fn a_machine_id_is_made_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("machine-id");
        machine_id(&path).unwrap();
        let first = fs::read_to_string(&path).unwrap();
        assert_eq!(first.trim().len(), 32);
        machine_id(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), first);
    }
}
