//! Finds the disk that this cluster installed, by its marker, and mounts its data partition.

use super::coldplug::Coldplug;
use super::key;
use super::timeline::timed;
use crate::detect::disks::{self, partition};
use crate::disk::blockdev::BlockDevice;
use crate::disk::marker::{read_marker, write_one};
use crate::disk::plan::{DATA_NUMBER, Sizes};
use crate::disk::{fsck, owner};
use anyhow::Context;
use muster_protocol::ids::{ClusterId, Number};
use muster_protocol::inventory::Disk;
use muster_protocol::keys::Fingerprint;
use muster_protocol::marker::{Marker, MarkerState};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};

/// The data partition is mounted at `var` below this directory,
/// so that paths below it are the same as after the switch.
pub(super) const DATA_ROOT: &str = "/held";

/// A disk with a marker of this cluster.
#[derive(Debug, Clone)]
pub(super) struct OwnDisk {
    pub name: String,
    pub marker: Marker,
    /// Why it cannot boot although its marker says "installed".
    pub unbootable: Option<String>,
    pub mounted: bool,
}

impl OwnDisk {
    pub(super) fn device(&self, number: u32) -> PathBuf {
        Path::new("/dev").join(partition(&self.name, number))
    }

    pub(super) fn disk(&self) -> PathBuf {
        Path::new("/dev").join(&self.name)
    }

    /// Mounts the data partition. An error is stored as the reason why this disk cannot boot.
    pub(super) fn mount_data(&mut self, coldplug: &mut Coldplug) {
        coldplug.load("ext4");
        match timed("data", || mount_data(&self.device(DATA_NUMBER))) {
            Ok(()) => self.mounted = true,
            Err(error) => self.unbootable = Some(format!("{error:#}")),
        }
    }

    /// Unmounts the data partition, so that the disk can be written.
    pub(super) fn release(&mut self) -> anyhow::Result<()> {
        if self.mounted {
            let at = Path::new(DATA_ROOT).join("var");
            umount2(&at, MntFlags::empty()).context("unmounting the data partition")?;
            self.mounted = false;
        }
        Ok(())
    }

    /// Changes the marker on the disk. After an error, `self.marker` is unchanged.
    pub(super) fn change_marker(&mut self, change: impl FnOnce(&mut Marker)) -> anyhow::Result<()> {
        let mut marker = self.marker.clone();
        change(&mut marker);
        let mut disk = BlockDevice::shared(&self.disk()).context("opening the disk for its marker")?;
        self.marker = write_one(&mut disk, marker).context("writing the marker")?;
        Ok(())
    }
}

fn mount_data(device: &Path) -> anyhow::Result<()> {
    let at = Path::new(DATA_ROOT).join("var");
    std::fs::create_dir_all(&at)?;
    fsck::repair(device).with_context(|| format!("checking the data partition {}", device.display()))?;
    mount(Some(device), &at, Some("ext4"), MsFlags::MS_NOATIME, None::<&str>)
        .with_context(|| format!("mounting the data partition {}", device.display()))
}

/// What tells which disk is this machine's.
pub(super) struct Markers {
    /// Disk names and their markers.
    on_disks: Vec<(String, Marker)>,
    /// The key in the firmware, if there is one.
    key: Option<Fingerprint>,
}

/// The markers of all fixed disks. A disk that cannot be read is logged and skipped, and so is one that another system
/// has taken.
pub(super) fn markers(root: &Path) -> Markers {
    let mut found = Vec::new();
    for disk in disks::read(root).into_iter().filter(Disk::is_fixed) {
        let path = root.join("dev").join(&disk.name);
        let read = BlockDevice::read_only(&path, disk.logical_block_bytes)
            .and_then(|mut device| valid_marker(&disk.name, &mut device));
        match read {
            Ok(Some(marker)) => found.push((disk.name, marker)),
            Ok(None) => {}
            Err(error) => tracing::warn!(disk = disk.name, %error, "cannot read a disk"),
        }
    }
    Markers { on_disks: found, key: key::in_firmware(root) }
}

/// The marker, unless its install is gone because another system has taken the disk. Nothing on such a disk is checked,
/// mounted or written.
fn valid_marker(name: &str, device: &mut BlockDevice) -> io::Result<Option<Marker>> {
    let Some(marker) = read_marker(device)? else { return Ok(None) };
    // A half installed disk is not mounted. The installer decides whether it goes on there.
    if marker.state == MarkerState::Installed && owner::is_taken(device, &marker, &Sizes::STANDARD)? {
        tracing::warn!(
            disk = name, node = %marker.node, order = %marker.order,
            "another OS has taken over this disk since it was installed; leaving it alone"
        );
        return Ok(None);
    }
    Ok(Some(marker))
}

impl Markers {
    /// Once its install is known to be removed, a machine boots no other disk instead. It only continues a new install.
    pub(super) fn after_removal_of(mut self, removed: Option<Number>) -> Self {
        if let Some(removed) = removed {
            self.on_disks
                .retain(|(_, marker)| marker.state == MarkerState::Installing && marker.order > removed);
        }
        self
    }

    /// This cluster's disks, the one to boot first. A disk with this machine's key wins, so that an old disk of
    /// another node does not turn this machine into that node. An installed disk wins over a half installed one,
    /// so that a machine still boots when its move to a new disk was interrupted.
    /// Then the newest order wins, then the last marker written.
    pub(super) fn ranked(self, cluster: ClusterId) -> Vec<OwnDisk> {
        let Self { mut on_disks, key } = self;
        on_disks.retain(|(_, marker)| marker.cluster == cluster);
        on_disks.sort_by_key(|(_, marker)| {
            let installed = marker.state == MarkerState::Installed;
            Reverse((key == Some(marker.key), installed, marker.order, marker.sequence))
        });
        let own_disk = |(name, marker)| OwnDisk { name, marker, unbootable: None, mounted: false };
        on_disks.into_iter().map(own_disk).collect()
    }

    /// Sets each disk's `marker_order`, by which the provisioner finds the disk to reinstall.
    pub(super) fn annotate(&self, cluster: ClusterId, disks: &mut [Disk]) {
        for disk in disks {
            let found =
                self.on_disks.iter().find(|(name, marker)| *name == disk.name && marker.cluster == cluster);
            disk.marker_order = found.map(|(_, marker)| marker.order);
        }
    }

    /// Whether an installed disk is there that certainly is this machine's.
    pub(super) fn is_certain(&self, cluster: ClusterId) -> bool {
        self.on_disks.iter().any(|(_, marker)| {
            marker.cluster == cluster
                && marker.state == MarkerState::Installed
                && self.key.is_none_or(|key| key == marker.key)
        })
    }
}

/// Chooses this machine's disk.
pub(super) fn choose(found: Markers, cluster: ClusterId) -> Option<OwnDisk> {
    found.ranked(cluster).into_iter().next()
}

/// Whether to stop waiting for disks: at once when the installed one is there, otherwise when no new one has
/// appeared for a while. Some controllers take seconds to find their disks.
pub(super) fn is_settled(installed: bool, any: bool, quiet_ms: u64, waited_ms: u64) -> bool {
    const QUIET_MS: u64 = 600;
    const NONE_MS: u64 = 5000;
    installed || (any && quiet_ms >= QUIET_MS) || waited_ms >= NONE_MS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::gpt;
    use crate::disk::plan::{Plan, plan};
    use crate::state::Root;
    use crate::testing::{Cluster, Scratch, a_marker, sample, scratch};
    use muster_protocol::ids::Number;
    use muster_protocol::signed::Trust;
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    const CLUSTER: ClusterId = ClusterId([9; 16]);

    fn marker(cluster: ClusterId, state: MarkerState, n: u64, sequence: u64) -> Marker {
        Marker { sequence, cluster, order: Cluster::number(n), state, ..a_marker() }
    }

    fn found(key: Option<Fingerprint>, found: &[(&str, Marker)]) -> Markers {
        let on_disks = found.iter().map(|(name, marker)| ((*name).to_owned(), marker.clone())).collect();
        Markers { on_disks, key }
    }

    fn chosen(on_disks: &[(&str, Marker)]) -> Option<String> {
        choose(found(None, on_disks), CLUSTER).map(|own_disk| own_disk.name)
    }

    #[test]
    fn another_nodes_old_disk_does_not_win_over_this_machines() {
        let (mine, theirs) = (Fingerprint([7; 10]), Fingerprint([8; 10]));
        let other = Marker { key: theirs, ..marker(CLUSTER, MarkerState::Installed, 9, 1) };
        for state in [MarkerState::Installed, MarkerState::Installing] {
            let disks = [("sda", other.clone()), ("sdb", marker(CLUSTER, state, 5, 1))];
            let names = |key| -> Vec<String> {
                found(key, &disks).ranked(CLUSTER).into_iter().map(|own_disk| own_disk.name).collect()
            };
            assert_eq!(names(Some(mine)), ["sdb", "sda"]);
            assert_eq!(names(Some(theirs)), ["sda", "sdb"]);
            assert_eq!(names(None), ["sda", "sdb"], "without a key, the newer order wins");
        }
        // A disk that was moved to this machine is booted, but only after its own had time to appear.
        let moved = [("sda", other)];
        assert!(!found(Some(mine), &moved).is_certain(CLUSTER));
        assert!(found(Some(theirs), &moved).is_certain(CLUSTER) && found(None, &moved).is_certain(CLUSTER));
        assert_eq!(found(Some(mine), &moved).ranked(CLUSTER).len(), 1);
    }

    #[test]
    fn the_disk_installed_last_counts() {
        let installed = |n| marker(CLUSTER, MarkerState::Installed, n, 1);
        assert_eq!(chosen(&[("sda", installed(5)), ("sdb", installed(9))]), Some("sdb".into()));
        assert_eq!(chosen(&[("sda", installed(9)), ("sdb", installed(5))]), Some("sda".into()));
    }

    #[test]
    fn a_move_to_a_new_disk_that_was_cut_short_leaves_the_old_one() {
        let old = marker(CLUSTER, MarkerState::Installed, 5, 8);
        let new = marker(CLUSTER, MarkerState::Installing, 9, 1);
        assert_eq!(chosen(&[("sda", old), ("sdb", new.clone())]), Some("sda".into()));
        assert_eq!(chosen(&[("sdb", new)]), Some("sdb".into()));
    }

    #[test]
    fn another_clusters_disk_is_not_ours() {
        assert_eq!(chosen(&[("sda", marker(ClusterId([1; 16]), MarkerState::Installed, 5, 1))]), None);
    }

    #[test]
    fn a_disk_that_the_first_release_installed_is_found() {
        let (root, trust) = (scratch(), sample("muster/state").load::<Trust>("/trust").unwrap().unwrap());
        let text = std::fs::read_to_string(sample("more").path("/disk")).unwrap();
        let writes = text.lines().map(|line| line.split_once(' ').unwrap());
        let mut writes: Vec<(u64, Vec<u8>)> =
            writes.map(|(at, hex)| (at.parse().unwrap(), bytes(hex))).collect();
        empty_disk(&root);
        writes.iter().for_each(|(at, bytes)| put(&root, *at, bytes));
        let own_disk = choose(markers(&root.path("/")), trust.cluster).unwrap();
        assert_eq!((&*own_disk.name, own_disk.marker.node.as_str()), ("sda", "mini-pc-1"));

        // GUIDs and sizes, too, are as they were.
        writes.pop();
        let plan = plan(BYTES, 512, &Sizes::STANDARD, trust.cluster, own_disk.marker.order).unwrap();
        for ((at, mut now), (was_at, was)) in gpt::table(&plan).into_iter().zip(writes) {
            now.truncate(now.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
            assert!((at, now) == (was_at, was), "{at}");
        }
    }

    fn bytes(hex: &str) -> Vec<u8> {
        (0..hex.len() / 2).map(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).unwrap()).collect()
    }

    const BYTES: u64 = 24 << 30;

    fn empty_disk(root: &Root) {
        root.write("/sys/block/sda/size", (BYTES / 512).to_string().as_bytes(), 0o644).unwrap();
        root.write("/dev/sda", &[], 0o600).unwrap();
        File::options().write(true).open(root.path("/dev/sda")).unwrap().set_len(BYTES).unwrap();
    }

    /// A machine with one sparse disk, as this cluster has installed it.
    fn installed_machine() -> (Scratch, Plan) {
        let root = scratch();
        empty_disk(&root);
        let marker = marker(CLUSTER, MarkerState::Installed, 5, 1);
        let plan = plan(BYTES, 512, &Sizes::STANDARD, CLUSTER, marker.order).unwrap();
        put(&root, marker.offset(), &marker.to_copy().unwrap());
        for (at, bytes) in gpt::table(&plan) {
            put(&root, at, &bytes);
        }
        (root, plan)
    }

    fn put(root: &Root, at: u64, bytes: &[u8]) {
        let disk = File::options().write(true).open(root.path("/dev/sda")).unwrap();
        disk.write_all_at(bytes, at).unwrap();
    }

    fn own_disk(root: &Root) -> Option<String> {
        choose(markers(&root.path("/")), CLUSTER).map(|own_disk| own_disk.name)
    }

    #[test]
    fn a_disk_that_another_system_has_taken_is_not_ours() {
        let (root, _) = installed_machine();
        assert_eq!(own_disk(&root), Some("sda".into()));
        let other = plan(24 << 30, 512, &Sizes::STANDARD, ClusterId([1; 16]), Number::default()).unwrap();
        for (at, bytes) in gpt::table(&other) {
            put(&root, at, &bytes);
        }
        assert_eq!(own_disk(&root), None, "another GPT");

        let (root, _) = installed_machine();
        put(&root, 450, &[0x83]);
        assert_eq!(own_disk(&root), None, "an MBR in front of our GPT");

        let (root, _) = installed_machine();
        put(&root, 0, &[0; 1024]);
        put(&root, 0x438, b"\x53\xef");
        assert_eq!(own_disk(&root), None, "a file system on the whole disk");
    }

    #[test]
    fn a_disk_is_found_after_it_has_grown_and_another_has_taken_its_name() {
        let (root, _) = installed_machine();
        std::fs::rename(root.path("/dev/sda"), root.path("/dev/sdb")).unwrap();
        File::options().write(true).open(root.path("/dev/sdb")).unwrap().set_len(2 * BYTES).unwrap();
        root.write("/sys/block/sdb/size", (2 * BYTES / 512).to_string().as_bytes(), 0o644).unwrap();
        empty_disk(&root);
        assert_eq!(own_disk(&root), Some("sdb".into()));

        let mut disks = disks::read(&root.path("/"));
        for (cluster, order) in [(CLUSTER, Some(Cluster::number(5))), (ClusterId([1; 16]), None)] {
            markers(&root.path("/")).annotate(cluster, &mut disks);
            assert_eq!([disks[0].marker_order, disks[1].marker_order], [None, order]);
        }
    }

    #[test]
    fn a_changed_marker_replaces_the_older_copy() {
        let (root, _) = installed_machine();
        let find = || choose(markers(&root.path("/")), CLUSTER).unwrap();
        let before = find().marker;
        // An absolute name replaces `/dev`.
        let mut own_disk = OwnDisk { name: root.path("/dev/sda").to_str().unwrap().into(), ..find() };
        own_disk.change_marker(|marker| marker.reinstall_pending = true).unwrap();
        assert_eq!(find().marker, Marker { sequence: 2, reinstall_pending: true, ..before.clone() });
        assert_eq!(find().marker, own_disk.marker);
        put(&root, own_disk.marker.offset(), b"torn");
        assert_eq!(find().marker, before);
    }

    #[test]
    fn a_disk_with_a_damaged_partition_table_stays_ours() {
        let (root, plan) = installed_machine();
        put(&root, 512, &[0; 512]);
        assert_eq!(own_disk(&root), Some("sda".into()));
        put(&root, 0, &[7; 34 * 512]);
        put(&root, plan.usable.end, &[0; 33 * 512]);
        assert_eq!(own_disk(&root), Some("sda".into()));
    }

    #[test]
    fn looking_ends_at_an_installed_disk_at_once() {
        assert!(is_settled(true, true, 0, 0));
        assert!(!is_settled(false, true, 500, 1200));
        assert!(is_settled(false, true, 600, 1200));
        assert!(!is_settled(false, false, 4000, 4000));
        assert!(is_settled(false, false, 5000, 5000));
    }
}
