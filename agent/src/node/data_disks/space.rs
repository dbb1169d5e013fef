//! Warns when a data disk runs out of space or inodes. The kubelet watches only the system disk.

use crate::detect;
use crate::state::Root;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::data_disk::{DataDisk, real_path};
use nix::sys::statvfs::statvfs;

const MIN_FREE_PERCENT: u64 = 5;

/// Call this only for a disk that is mounted and works. The kernel answers from its counters in memory.
pub(super) fn check_free_space(root: &Root, data: &DataDisk) -> Option<Condition> {
    let counts = statvfs(&root.path(&real_path(&data.mount).ok()?)).ok()?;
    let resources = [
        ("space", counts.blocks_available(), counts.blocks()),
        ("inodes", counts.files_available(), counts.files()),
    ];
    resources.into_iter().find_map(|(resource, free, total)| {
        // Btrfs has no fixed number of inodes, and reports a total of 0.
        let percent = free.saturating_mul(100).checked_div(total).filter(|it| *it < MIN_FREE_PERCENT)?;
        let message = format!("data disk {data} has {percent} % of its {resource} left");
        let disks = detect::disks::read(root.as_path());
        let disk_bytes = data.disk.find(&disks).first().map_or(0, |disk| disk.id.size_bytes);
        let hint = advise(&data.mount, counts.blocks().saturating_mul(counts.fragment_size()), disk_bytes);
        Some(ConditionCode::DataDiskFull.because(message).with_hint(hint))
    })
}

fn advise(mount: &str, file_system_bytes: u64, disk_bytes: u64) -> String {
    let grow = format!("for ext4, run resize2fs $(findmnt -no SOURCE {mount}) on the node");
    // The file system's own tables take a few percent.
    let unused_gib = disk_bytes.saturating_sub(file_system_bytes) >> 30;
    if unused_gib > 0 && file_system_bytes < disk_bytes / 10 * 9 {
        format!(
            "its file system leaves {unused_gib} GiB of the disk unused; grow its partition, if any, and {grow}"
        )
    } else {
        format!("delete volumes or files in {mount}; or enlarge the disk, and {grow}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enlarged_disk_needs_only_a_larger_file_system() {
        assert!(advise("/mnt/a", 98 << 30, 200 << 30).starts_with("its file system leaves 102 GiB"));
        assert!(advise("/mnt/a", 98 << 30, 100 << 30).starts_with("delete volumes"));
    }
}
