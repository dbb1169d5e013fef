//! Warns when a data disk runs out of space or inodes. The kubelet watches only the system disk.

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
        let hint = format!("delete volumes or files in {}, or move them to a larger disk", data.mount);
        Some(ConditionCode::DataDiskFull.because(message).with_hint(hint))
    })
}
