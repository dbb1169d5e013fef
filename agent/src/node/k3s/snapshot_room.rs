//! Checks that a snapshot fits on etcd's disk. k3s does not: it writes until the disk is full, and etcd stops then.

use super::gate::record::DB;
use crate::state::Root;
use anyhow::ensure;

/// Requires room for two copies of etcd's database, and `reserve` bytes more.
pub(crate) fn check_room(root: &Root, reserve: u64) -> anyhow::Result<()> {
    let database = root.path(DB).join("etcd/member/snap/db").metadata().map_or(0, |file| file.len());
    root.free_bytes().map_or(Ok(()), |free| fits(database, reserve, free))
}

fn fits(database: u64, reserve: u64, free: u64) -> anyhow::Result<()> {
    let needed = database.saturating_mul(2).saturating_add(reserve);
    ensure!(
        free > needed,
        "a snapshot needs {} MiB of free space in /var\nhint: delete unused images (k3s crictl rmi --prune) or volumes on the node",
        needed >> 20
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_needs_twice_the_database_and_the_reserve() {
        let fits = |free_mib: u64| fits(2 << 30, 1 << 30, free_mib << 20).is_ok();
        assert_eq!([1536, 4096, 5120, 5121].map(fits), [false, false, false, true]);
    }
}
