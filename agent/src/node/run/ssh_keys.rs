//! Writes root's authorized SSH keys. If the disk refuses them, a file in memory covers the old ones.

use crate::state::{Root, StateError};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::io;
use std::os::unix::fs::MetadataExt;

pub(super) const AUTHORIZED_KEYS: &str = "/var/lib/muster/ssh/authorized_keys";
const NEXT_KEYS: &str = "/var/lib/muster/ssh/authorized_keys.next";
const COVER: &str = "/run/muster/authorized_keys";

/// Fails until the keys are on the disk, even if they are in effect.
pub(super) fn write_ssh_keys(root: &Root, keys: &[u8]) -> Result<(), StateError> {
    let written = match is_covered(root) {
        true => replace_cover(root, keys),
        false => root.write_if_other(AUTHORIZED_KEYS, keys, 0o600).map(drop),
    };
    if written.as_ref().is_err_and(StateError::is_disk_fault) {
        cover(root, keys).map_err(|source| StateError::Write { path: root.path(COVER), source })?;
    }
    written
}

fn is_covered(root: &Root) -> bool {
    let identify = |path| root.path(path).metadata().ok().map(|file| (file.dev(), file.ino()));
    identify(COVER).is_some_and(|cover| Some(cover) == identify(AUTHORIZED_KEYS))
}

fn cover(root: &Root, keys: &[u8]) -> io::Result<()> {
    let path = root.path(COVER);
    if is_covered(root) {
        // A new file would not appear at the mount point.
        return if std::fs::read(&path)? == keys { Ok(()) } else { std::fs::write(path, keys) };
    }
    crate::durable::write_whole(&path, keys, 0o600)?;
    Ok(mount(Some(&path), &root.path(AUTHORIZED_KEYS), None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// The old keys stay covered until the disk has taken the new ones.
fn replace_cover(root: &Root, keys: &[u8]) -> Result<(), StateError> {
    root.write(NEXT_KEYS, keys, 0o600)?;
    let path = root.path(AUTHORIZED_KEYS);
    let uncovered = umount2(&path, MntFlags::MNT_DETACH).map_err(io::Error::from);
    uncovered
        .and_then(|()| std::fs::rename(root.path(NEXT_KEYS), &path))
        .map_err(|source| StateError::Write { path, source })
}
