//! Finds the devices that form one Btrfs file system. The mount table names only one of them.

use crate::state::Root;
use nix::sys::stat::{major, minor};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// One directory for each mounted file system. Mounts and device numbers belong to the kernel, whatever the root is.
const FILE_SYSTEMS: &str = "/sys/fs/btrfs";

/// Whether two devices, such as `sda` and `sdb1`, are in the same mounted file system.
pub(super) fn share_file_system(root: &Root, one: &str, other: &str) -> bool {
    find_file_system(root, one).is_some_and(|found| find_file_system(root, other) == Some(found))
}

fn find_file_system(root: &Root, device: &str) -> Option<PathBuf> {
    let id = fs::metadata(root.path("/dev").join(device)).ok()?.rdev();
    let number = format!("{}:{}", major(id), minor(id));
    let is_device =
        |member: PathBuf| fs::read_to_string(member.join("dev")).is_ok_and(|it| it.trim() == number);
    list_directory(Path::new(FILE_SYSTEMS))
        .find(|found| list_directory(&found.join("devices")).any(is_device))
}

fn list_directory(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}
