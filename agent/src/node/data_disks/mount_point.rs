//! Makes a mount point, and keeps pods from writing to the system disk there.
//!
//! The empty directory gets the immutable flag. That holds for root too, and also after the disk was unmounted. A
//! directory with files gets a read-only overlay, through which they stay visible. A read-only bind mount would not do:
//! runc makes it writable again for a container.

use super::fault::Fault;
use crate::immutable::{is_immutable, set_immutable};
use crate::state::Root;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, mkdirat};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;

/// The source of the overlay in the mount table.
const OVERLAY: &str = "muster-read-only";
/// An overlay without an upper directory needs two lower ones.
const EMPTY: &str = "/run/muster/empty";

pub(super) enum MountPoint {
    /// A directory on the system disk.
    Directory(File),
    Mounted,
    InsideMount,
}

/// A line of the mount table.
pub(super) struct Mount {
    pub(super) source: String,
    /// Those of the file system.
    pub(super) options: String,
}

/// Returns the directory, empty and immutable, or what is mounted on it.
pub(super) fn protect(root: &Root, real: &str) -> Result<Result<File, Mount>, Fault> {
    let directory = match open(root, real, true).map_err(Fault::Unprotected)? {
        MountPoint::Directory(directory) => directory,
        MountPoint::InsideMount => return Err(Fault::InsideMount),
        MountPoint::Mounted => {
            let mount = top_mount(root, real).map_err(|error| Fault::Io("read the mount table", error))?;
            return if mount.source == OVERLAY { Err(Fault::Occupied(real.into())) } else { Ok(Err(mount)) };
        }
    };
    match lock(root, &directory).map_err(Fault::Unprotected)? {
        true => Ok(Ok(directory)),
        false => Err(Fault::Occupied(real.into())),
    }
}

/// Whether nothing that is written there can reach the system disk. It changes nothing.
pub(super) fn is_protected(root: &Root, real: &str) -> bool {
    match open(root, real, false) {
        Ok(MountPoint::Directory(directory)) => is_immutable(&directory),
        Ok(MountPoint::Mounted | MountPoint::InsideMount) => true,
        Err(_) => false,
    }
}

/// A path to an open directory, which nobody can redirect with a link.
pub(super) fn path_of(directory: &File) -> String {
    format!("/proc/self/fd/{}", directory.as_raw_fd())
}

/// Returns whether the directory is empty.
fn lock(root: &Root, directory: &File) -> io::Result<bool> {
    let path = path_of(directory);
    let is_empty = || fs::read_dir(&path).map(|mut entries| entries.next().is_none());
    // A pod may create a file until the flag is set.
    if is_empty()? && set_immutable(directory, true).and_then(|()| is_empty())? {
        return Ok(true);
    }
    // The operator must be able to move it.
    set_immutable(directory, false)?;
    fs::create_dir_all(root.path(EMPTY))?;
    let options = format!("lowerdir={path}:{}", root.path(EMPTY).display());
    mount(Some(OVERLAY), path.as_str(), Some("overlay"), MsFlags::MS_RDONLY, Some(options.as_str()))?;
    Ok(false)
}

/// Walks down from `/var`. It follows no link and enters no mount, so it never touches a data disk.
fn open(root: &Root, real: &str, create: bool) -> io::Result<MountPoint> {
    let how = OpenHow::new()
        .flags(OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let mut directory = File::open(root.path("/var"))?;
    let mut names = real.split('/').skip(2).peekable();
    while let Some(name) = names.next() {
        let mut opened = openat2(&directory, name, how);
        if create && matches!(opened, Err(Errno::ENOENT)) {
            // The parent may have been a mount point before.
            let was_immutable = is_immutable(&directory);
            set_immutable(&directory, false)?;
            let made = mkdirat(&directory, name, Mode::from_bits_truncate(0o755));
            set_immutable(&directory, was_immutable)?;
            opened = made.and_then(|()| openat2(&directory, name, how));
        }
        directory = match opened {
            Err(Errno::EXDEV) if names.peek().is_some() => return Ok(MountPoint::InsideMount),
            Err(Errno::EXDEV) => return Ok(MountPoint::Mounted),
            opened => opened?.into(),
        };
    }
    Ok(MountPoint::Directory(directory))
}

/// Field 5 of mountinfo is the mount point; type, source and options follow after ` - ` (proc(5)).
fn top_mount(root: &Root, real: &str) -> io::Result<Mount> {
    let (table, path) = (fs::read(root.path("/proc/self/mountinfo"))?, root.path(real));
    let table = String::from_utf8_lossy(&table);
    let line = table.lines().rfind(|line| line.split(' ').nth(4) == path.to_str());
    let mut fields =
        line.and_then(|line| line.split_once(" - ")).ok_or(io::ErrorKind::NotFound)?.1.split(' ');
    let (source, options) = (fields.nth(1).unwrap_or_default(), fields.next().unwrap_or_default());
    Ok(Mount { source: source.into(), options: options.into() })
}
