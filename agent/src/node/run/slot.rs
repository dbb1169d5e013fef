//! Marks the booted slot as good, as systemd-bless-boot does, because this service runs on it. The mark is in
//! the marker on the disk and not in a file name on the ESP, because a power cut while renaming on FAT can
//! lose the file (`docs/decisions/0007-a-uki-without-a-counter.md`).

use crate::disk::blockdev::BlockDevice;
use crate::disk::marker::{lock_marker, read_marker, write_one};
use crate::state::BootedSlot;
use anyhow::{Context, ensure};
use muster_protocol::ids::ClusterId;
use muster_protocol::marker::Marker;
use muster_protocol::slot::SlotId;

/// Marks the slot as good, unless it already is. Also clears `reinstall_pending`, because this system runs.
pub(super) fn mark_good(cluster: ClusterId, booted: &BootedSlot) -> anyhow::Result<()> {
    change(cluster, booted, |marker| with_good_slot(marker, booted.id))
}

/// The next boot waits longer for an answer of the provisioner, because a reinstall was ordered.
pub(super) fn expect_reinstall(cluster: ClusterId, booted: &BootedSlot) -> anyhow::Result<()> {
    change(cluster, booted, |marker| {
        (!marker.reinstall_pending).then(|| Marker { reinstall_pending: true, ..marker.clone() })
    })
}

fn change(
    cluster: ClusterId,
    booted: &BootedSlot,
    next: impl FnOnce(&Marker) -> Option<Marker>,
) -> anyhow::Result<()> {
    let _locked = lock_marker();
    let disk = &booted.disk;
    let failed = || format!("cannot read or write the marker on {}", disk.display());
    let marker =
        BlockDevice::read_only(disk, 512).and_then(|mut disk| read_marker(&mut disk)).with_context(failed)?;
    let marker = marker.filter(|marker| marker.cluster == cluster);
    let missing = || format!("{} has no marker with the booted slot", disk.display());
    let marker = marker.with_context(missing)?;
    let is_trial = marker.trial.as_ref().is_some_and(|trial| trial.slot_id == booted.id);
    ensure!(is_trial || marker.slot(booted.id).is_some(), missing());
    let Some(next) = next(&marker) else { return Ok(()) };
    BlockDevice::shared(disk).and_then(|mut disk| write_one(&mut disk, next)).map(drop).with_context(failed)
}

/// The marker to write, or `None` if nothing has to change.
fn with_good_slot(marker: &Marker, id: SlotId) -> Option<Marker> {
    let mut next = marker.clone();
    let slot = next.slots[id].as_mut()?;
    if slot.good && !marker.reinstall_pending {
        return None;
    }
    slot.good = true;
    next.reinstall_pending = false;
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{a_marker, scratch};
    use muster_protocol::ids::Digest;

    #[test]
    fn the_booted_slot_is_marked_good_once() {
        let next = with_good_slot(&a_marker(), SlotId::A).unwrap();
        assert!(next.slot(SlotId::A).unwrap().good);
        assert_eq!(with_good_slot(&next, SlotId::A), None);
        assert_eq!(with_good_slot(&a_marker(), SlotId::B), None);
    }

    #[test]
    fn a_disk_without_our_marker_is_left_alone() {
        let root = scratch();
        std::fs::write(root.path("/disk"), vec![0; 4 << 20]).unwrap();
        let booted =
            BootedSlot { disk: root.path("/disk"), id: SlotId::A, image: Digest([1; 32]), build_id: None };
        let refused = mark_good(ClusterId([9; 16]), &booted);
        assert!(refused.unwrap_err().to_string().contains("has no marker"));
        let mut disk = BlockDevice::shared(&booted.disk).unwrap();
        write_one(&mut disk, Marker { sequence: 0, ..a_marker() }).unwrap();
        let other_cluster = mark_good(ClusterId([1; 16]), &booted);
        assert!(other_cluster.unwrap_err().to_string().contains("has no marker"));
        mark_good(ClusterId([9; 16]), &booted).unwrap();
        let marker = read_marker(&mut disk).unwrap().unwrap();
        assert_eq!(marker.sequence, 2);
        assert!(marker.slot(SlotId::A).unwrap().good);
        let mut pending = || read_marker(&mut disk).unwrap().unwrap().reinstall_pending;
        expect_reinstall(ClusterId([9; 16]), &booted).unwrap();
        assert!(pending());
        mark_good(ClusterId([9; 16]), &booted).unwrap();
        assert!(!pending(), "the old system runs again: later boots do not wait");
    }
}
