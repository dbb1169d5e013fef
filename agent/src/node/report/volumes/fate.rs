//! Decides whether a place survives a reinstall, or an adopted machine's leaving. Data counts as kept only with proof.
//!
//! Another device number is no proof: an overlay or a loop device has one, and its data can be on the system disk.

use super::{FoundPlace, Storage};
use crate::state::Root;
use muster_protocol::data_disk::real_path;
use muster_protocol::pod_data::{DataKind, DataPlace, Fate};
use muster_protocol::settings::is_below;
use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, statfs};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

pub(super) fn judge_places(
    root: &Root,
    storage: &Storage,
    places: impl Iterator<Item = FoundPlace>,
) -> Vec<DataPlace> {
    let resolve = |path: &String| root.path(path).canonicalize().ok();
    let deleted: Option<Vec<PathBuf>> =
        storage.deleted_on_leaving.as_ref().map(|all| all.iter().filter_map(resolve).collect());
    let judge = |FoundPlace { place, roots, .. }: FoundPlace| {
        // An `emptyDir` ends with its pod, wherever it is. Every other place has one root.
        let real = roots.first().filter(|_| place.kind != DataKind::EmptyDir);
        let fate = real.map_or(Fate::Lost, |real| judge_reinstall(root, storage, &place.path, real));
        let after_leaving =
            deleted.as_ref().map(|deleted| real.map_or(Fate::Lost, |real| judge_leaving(deleted, real)));
        DataPlace {
            is_on_other_disk: fate == Fate::Kept,
            after_reinstall: Some(fate),
            after_leaving,
            ..place
        }
    };
    places.map(judge).collect()
}

/// `shown` is the path that pods use, and `real` is where it leads.
fn judge_reinstall(root: &Root, storage: &Storage, shown: &str, real: &Path) -> Fate {
    let Ok(facts) = real.metadata() else { return Fate::Unknown };
    let is_on = |mount: &str| root.path(mount).metadata().is_ok_and(|top| top.dev() == facts.dev());
    // A link or a bind mount that leads to a data disk is gone after a reinstall. Only those of /mnt and /srv return.
    let is_inside = |mount: &str| is_below(shown, mount) || is_below(&format!("/var{shown}"), mount);
    let mut data_disks = storage.data_disks.iter().filter_map(|mount| real_path(mount).ok());
    if facts.file_type().is_block_device() {
        Fate::Unknown
    } else if is_on("/var") {
        Fate::Lost
    } else if data_disks.any(|mount| is_inside(&mount) && is_on(&mount)) {
        Fate::Kept
    } else if statfs(real)
        .is_ok_and(|it| [TMPFS_MAGIC, OVERLAYFS_SUPER_MAGIC].contains(&it.filesystem_type()))
    {
        // The agent covers files at a data disk's mount point with an overlay.
        Fate::Lost
    } else {
        Fate::Unknown
    }
}

fn judge_leaving(deleted: &[PathBuf], real: &Path) -> Fate {
    if deleted.iter().any(|path| real.starts_with(path)) {
        Fate::Lost
    } else if deleted.iter().any(|path| path.starts_with(real)) {
        Fate::Unknown
    } else {
        Fate::Kept
    }
}
