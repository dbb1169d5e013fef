//! Decides whether a disk with a marker still belongs to Muster.
//!
//! The marker can outlive the install: other systems write a new partition table or file system to the start
//! of the disk, and may leave the marker behind it alone. So a marker counts only if the disk has the partition
//! table of the marker's order, or none, or a damaged one.

use super::device::{Disk, read};
use super::plan::{Plan, Sizes, plan};
use super::{gpt, signatures};
use muster_protocol::ids::{ClusterId, Number};
use muster_protocol::marker::{Marker, MarkerState};
use std::io;

/// Whether another system has taken the disk since the marker was written.
pub fn is_taken(disk: &mut dyn Disk, marker: &Marker, sizes: &Sizes) -> io::Result<bool> {
    let plan = plan(disk.size(), disk.block_bytes(), sizes, marker.cluster, marker.order);
    // Nothing was ever installed on a disk that is too small. Its marker was copied from another one.
    let Ok(plan) = plan else { return Ok(true) };
    let installing = marker.state == MarkerState::Installing;
    if installing && gpt::is_ours(disk, &plan)? && !gpt::has_backup(disk, &plan)? {
        // The wipe was interrupted, so remains of the system before the install are expected.
        return Ok(false);
    }
    is_other(disk, &plan)
}

/// Describes the partitions that the owner has created since this install. The disk still boots, but only an order that
/// names them may delete them.
pub(crate) fn list_changed_partitions(
    disk: &mut dyn Disk,
    cluster: ClusterId,
    install: Number,
    sizes: &Sizes,
) -> io::Result<Vec<String>> {
    let Ok(plan) = plan(disk.size(), disk.block_bytes(), sizes, cluster, install) else {
        return Ok(Vec::new());
    };
    Ok(gpt::find_changed_partitions(disk, &plan)?.into_iter().map(|it| it.description).collect())
}

/// Whether the disk has a partition table or file system that is not from this plan.
pub(crate) fn is_other(disk: &mut dyn Disk, plan: &Plan) -> io::Result<bool> {
    // With a bad block behind the partition table, an installed disk still boots.
    let head = read(disk, 0, signatures::HEAD).or_else(|_| read(disk, 0, gpt::area(plan.block_bytes)))?;
    match start(&head, plan) {
        Start::Planned => Ok(false),
        Start::Other => Ok(true),
        Start::NoTable => {
            let length = signatures::TAIL as u64;
            let tail = read(disk, plan.size - length, signatures::TAIL)?;
            Ok(is_other_end(&tail, plan))
        }
    }
}

/// What the start of a disk shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    /// The partition table of the plan.
    Planned,
    /// Another system's partition table or file system.
    Other,
    /// Neither, or a partition table without a readable header.
    NoTable,
}

fn start(head: &[u8], plan: &Plan) -> Start {
    // Some systems leave our GPT in place. mdadm, for example, writes behind its header.
    if signatures::mbr_partitions(head).is_some() || !signatures::found(head, &[], plan.size).is_empty() {
        return Start::Other;
    }
    match head.get(plan.block_bytes as usize..).and_then(gpt::disk_guid) {
        Some(guid) if guid == plan.disk && !gpt::is_repartitioned(head, plan) => Start::Planned,
        Some(_) => Start::Other,
        None => Start::NoTable,
    }
}

/// Without a table at the start, its backup at the end of the disk tells whose it was.
fn is_other_end(tail: &[u8], plan: &Plan) -> bool {
    let last = tail.len().saturating_sub(plan.block_bytes as usize);
    let guid = tail.get(last..).and_then(gpt::disk_guid);
    guid.map_or_else(|| !signatures::found(&[], tail, plan.size).is_empty(), |guid| guid != plan.disk)
}
