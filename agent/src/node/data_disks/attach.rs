//! Examines a data disk, formats it if it is blank, and mounts it. Blocking.

use super::fault::Fault;
use super::mount_point::path_of;
use crate::detect;
use crate::disk::blockdev::BlockDevice;
use crate::disk::data::{self, Found};
use crate::disk::{busy, fsck};
use crate::state::Root;
use muster_protocol::ids::Digest;
use muster_protocol::inventory::{Disk, DiskId};
use nix::mount::{MsFlags, mount};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub(super) fn attach(root: &Root, disk: &Disk, mount_point: &File) -> Result<(), Fault> {
    let path = root.path("/dev").join(&disk.name);
    let device = find_stable_path(root, &path);
    let is_same_disk = |found: &Disk| {
        found == disk || detect::usb_disk::with_udev_numbers(root.as_path(), found).as_ref() == Some(disk)
    };
    let open = |how: fn(&Path, u32) -> io::Result<BlockDevice>| {
        let opened = how(&path, disk.logical_block_bytes)?;
        // The kernel may have given its name to another disk since it was chosen.
        match detect::disks::read(root.as_path()).iter().any(is_same_disk) {
            true => Ok(opened),
            false => Err(io::Error::other("the disk has disappeared")),
        }
    };
    let unreadable = |error| Fault::Io("read the disk", error);
    let unformatted = |error| Fault::Io("format the disk", error);
    let mut reader = open(BlockDevice::read_only).map_err(unreadable)?;
    let (source, kind) = match data::examine(&mut reader).map_err(unreadable)? {
        // Pods would take the new file system for one that has no data yet.
        Found::Blank if root.exists(&used_file(&disk.id)) => return Err(Fault::LostContents(device)),
        Found::Blank => {
            tracing::info!(%disk, "formatting a blank data disk");
            open(BlockDevice::exclusive).and_then(|mut it| data::format(&mut it)).map_err(unformatted)?;
            (path.clone(), "ext4")
        }
        Found::FileSystem(kind) => (path.clone(), kind),
        Found::PartitionTable => only_file_system(root, disk)
            .map_err(unreadable)?
            .map_err(|found| Fault::NotBlank { found, device })?,
        Found::Other(found) => return Err(Fault::NotBlank { found, device }),
    };
    if data::has_note(&mut reader).map_err(unreadable)? {
        open(BlockDevice::exclusive).and_then(|mut it| data::remove_note(&mut it)).map_err(unformatted)?;
    }
    let remembered = root.write_if_other(&used_file(&disk.id), b"", 0o600);
    remembered.map_err(|error| Fault::Io("record the disk", io::Error::other(error)))?;
    if kind == "ext4" {
        let device = find_stable_path(root, &source);
        fsck::repair(&source).map_err(|why| Fault::Damaged { why: why.to_string(), device })?;
    }
    mount(Some(&source), path_of(mount_point).as_str(), Some(kind), MsFlags::MS_NOATIME, None::<&str>)
        .map_err(|error| Fault::Io("mount the disk", error.into()))?;
    tracing::info!(%disk, kind, "mounted a data disk");
    Ok(())
}

/// A device's path for hints. When the operator runs the command, a name such as `/dev/sdb` may mean another disk.
/// If udev has no link for the device, the path ends with a placeholder.
fn find_stable_path(root: &Root, device: &Path) -> String {
    const BY_ID: &str = "/dev/disk/by-id";
    let links = root.path(BY_ID).read_dir().into_iter().flatten().flatten();
    let name = links
        .filter(|link| link.path().read_link().is_ok_and(|target| target.file_name() == device.file_name()))
        .filter_map(|link| link.file_name().into_string().ok())
        .filter(|name| name.bytes().all(|c| c.is_ascii_alphanumeric() || b"+-.:=@_".contains(&c)))
        // This prefers `wwn-` to `ata-` and `usb-`.
        .max();
    format!("{BY_ID}/{}", name.as_deref().unwrap_or("ID"))
}

/// The only partition with a known format, if that can be mounted. Otherwise what the partitions have, in words.
fn only_file_system(root: &Root, disk: &Disk) -> io::Result<Result<(PathBuf, &'static str), String>> {
    let (mut used, mut words) = (Vec::new(), vec!["a partition table".to_owned()]);
    for name in busy::partitions(root.as_path(), &disk.name) {
        let path = root.path("/dev").join(&name);
        let formats = data::formats(&mut BlockDevice::read_only(&path, disk.logical_block_bytes)?)?;
        if !formats.is_empty() {
            words.push(format!("{name}: {}", formats.join(", ")));
            used.push(data::file_system(&formats).map(|kind| (path, kind)));
        }
    }
    Ok(used.pop().flatten().filter(|_| used.is_empty()).ok_or_else(|| words.join("; ")))
}

/// An empty file that says that this disk has had a file system.
fn used_file(id: &DiskId) -> String {
    let numbers = [&id.wwn, &id.serial].map(|number| number.as_deref().unwrap_or_default()).join("\n");
    format!("/var/lib/muster/data-disks/{}", Digest::of(numbers.as_bytes()))
}
