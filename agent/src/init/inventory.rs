//! Detects the hardware, and what is on each fixed disk that is not in use.

use super::machine::Machine;
use super::own_disk::markers;
use crate::detect;
use crate::disk::blockdev::BlockDevice;
use crate::disk::busy::in_use;
use crate::disk::owner::list_changed_partitions;
use crate::disk::plan::Sizes;
use crate::disk::survey::survey;
use muster_protocol::ids::ClusterId;
use muster_protocol::inventory::{Contents, Disk, Inventory};
use std::path::Path;

/// Detects the hardware again, but keeps the known contents of disks that are still there.
/// True if the disks changed.
pub(super) fn refresh(machine: &mut Machine, root: &Path) -> bool {
    let mut now = detect::inventory(root);
    let Some(before) = machine.inventory.take() else {
        machine.inventory = Some(now);
        return true;
    };
    for disk in &mut now.disks {
        let known = before.disks.iter().find(|known| known.name == disk.name && known.id == disk.id);
        disk.contents = known.and_then(|known| known.contents.clone());
        disk.marker_order = known.and_then(|known| known.marker_order);
        disk.changed_partitions = known.map(|known| known.changed_partitions.clone()).unwrap_or_default();
    }
    let names = |inventory: &Inventory| -> Vec<_> {
        inventory.disks.iter().map(|disk| (disk.name.clone(), disk.id.clone())).collect()
    };
    let changed = names(&now) != names(&before);
    machine.inventory = Some(now);
    if changed {
        note_markers(machine, root);
        look(machine, root);
    }
    changed
}

/// Records in the inventory which disks have a marker of this cluster, and which of their partitions have changed.
pub(super) fn note_markers(machine: &mut Machine, root: &Path) {
    if let (Some(trust), Some(inventory)) = (&machine.trust, &mut machine.inventory) {
        markers(root).annotate(trust.cluster, &mut inventory.disks);
        for disk in &mut inventory.disks {
            // An install or erase reads the table again before it writes, and stops at an error.
            disk.changed_partitions = read_changed_partitions(root, disk, trust.cluster).unwrap_or_default();
        }
    }
}

fn read_changed_partitions(root: &Path, disk: &Disk, cluster: ClusterId) -> Option<Vec<String>> {
    let install = disk.marker_order?;
    let mut device =
        BlockDevice::read_only(&root.join("dev").join(&disk.name), disk.logical_block_bytes).ok()?;
    list_changed_partitions(&mut device, cluster, install, &Sizes::STANDARD).ok()
}

/// Reads what is on each fixed disk that was not read yet. It skips the disk that this machine boots from:
/// that disk is in use, and reading 1,024 samples would delay the boot.
pub(super) fn look(machine: &mut Machine, root: &Path) {
    let Some(cluster) = machine.trust.as_ref().map(|trust| trust.cluster) else { return };
    let booted =
        machine.own_disk.as_ref().filter(|own_disk| own_disk.mounted).map(|own_disk| own_disk.name.clone());
    let Some(inventory) = &mut machine.inventory else { return };
    for disk in inventory.disks.iter_mut().filter(|disk| disk.contents.is_none() && disk.is_fixed()) {
        if booted.as_ref() == Some(&disk.name) {
            continue;
        }
        match contents(root, disk, cluster) {
            Ok(contents) => {
                let found = contents.found.join(", ");
                tracing::info!(disk = disk.name, empty = contents.empty, found, "disk");
                disk.contents = Some(contents);
            }
            Err(error) => tracing::warn!(disk = disk.name, %error, "cannot read what is on a disk"),
        }
    }
}

fn contents(root: &Path, disk: &Disk, cluster: ClusterId) -> std::io::Result<Contents> {
    let path = root.join("dev").join(&disk.name);
    let mut device = BlockDevice::read_only(&path, disk.logical_block_bytes)?;
    survey(&mut device, &in_use(root, &disk.name), cluster, &Sizes::STANDARD)
}
