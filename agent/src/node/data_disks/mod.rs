//! Mounts the manifest's data disks, and reports those that cannot be used. It never unmounts or erases one.
//!
//! A missing disk does not keep k3s from starting, because etcd and other pods do not need it. Its mount point is
//! unwritable instead.

/// Formats and mounts one disk.
mod attach;
/// Finds the devices of a mirror.
mod btrfs;
/// Why a disk cannot be used.
mod fault;
/// Makes mount points, and keeps them unwritable.
mod mount_point;
/// Warns of a full disk.
mod space;
#[cfg(test)]
mod tests;

use crate::detect;
use crate::disk::busy;
use crate::state::{Root, StateError};
use fault::Fault;
use mount_point::Mount;
use muster_protocol::condition::{ConditionCode, Conditions};
use muster_protocol::data_disk::{DataDisk, declared_as, real_path};
use muster_protocol::hint::in_one_line;
use muster_protocol::inventory::{Disk, DiskId};
use muster_protocol::manifest::Manifest;
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::Path;
use std::thread::JoinHandle;

/// After the service has started, k3s waits this long for a disk that the kernel has not found yet.
const MISSING_MS: u64 = 20_000;
/// The same for a disk that is being formatted or checked.
const PENDING_MS: u64 = 90_000;
const RETRY_MS: u64 = 30_000;
/// The mount points that worked before a trial boot, one in each line.
const WORKED: &str = "/var/lib/muster/data-disks/mounted";

/// The attempts to mount each disk.
#[derive(Default)]
pub(crate) struct DataDisks(HashMap<DiskId, Attempt>);

#[derive(Default)]
struct Attempt {
    /// Not one of the runtime's few threads: a dying disk can block it for ever.
    thread: Option<JoinHandle<Result<(), Fault>>>,
    failure: Option<Fault>,
    retry_at_ms: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct DataDisksSeen {
    /// Mount points that work.
    pub(crate) working: Vec<String>,
    /// The others, each with a line for the status.
    faults: Vec<(String, String)>,
    warnings: Conditions,
    /// k3s should not start yet.
    pub(crate) is_awaited: bool,
}

impl DataDisks {
    /// Call this in every round. `system` is the disk that the node runs from, `running_ms` the age of the service.
    pub(crate) fn follow(
        &mut self,
        root: &Root,
        manifest: &Manifest,
        system: Option<&Path>,
        running_ms: u64,
    ) -> DataDisksSeen {
        let (declared, mut seen) = (&manifest.data_disks, DataDisksSeen::default());
        let disks = if declared.is_empty() { Vec::new() } else { read_disks(root, declared) };
        for (at, data) in declared.iter().enumerate() {
            let disk = find(data, &declared[..at], &disks, system);
            let fault = match look(root, data, disk) {
                Ok(None) => {
                    seen.working.push(data.mount.clone());
                    seen.warnings.extend(space::check_free_space(root, data));
                    continue;
                }
                Ok(Some((disk, directory))) => {
                    self.0.entry(disk.id.clone()).or_default().advance(root, disk, directory, running_ms)
                }
                Err(fault) => &{ fault },
            };
            seen.is_awaited |=
                matches!(fault, Fault::Missing(_) | Fault::MissingOrUnnumbered(_)) && running_ms < MISSING_MS;
            seen.is_awaited |= matches!(fault, Fault::Pending) && running_ms < PENDING_MS;
            let with_name = |text: String, verb| {
                text.replace(&format!("{verb} NAME"), &format!("{verb} {}", manifest.node))
            };
            let why = ["node drain", "node reboot"].into_iter().fold(in_one_line(fault, None), with_name);
            seen.faults.push((data.mount.clone(), format!("data disk {data}: {why}")));
        }
        seen
    }
}

impl Attempt {
    /// Takes the result of the last attempt, or starts the next one. Returns why the disk is not mounted yet.
    fn advance(&mut self, root: &Root, disk: &Disk, directory: File, now_ms: u64) -> &Fault {
        if let Some(ended) = self.thread.take_if(|thread| thread.is_finished()) {
            self.failure = ended.join().ok().and_then(Result::err);
            self.retry_at_ms = match self.failure {
                // More checks would only wear out a failing disk.
                Some(Fault::Damaged { .. }) => u64::MAX,
                Some(_) => now_ms + RETRY_MS,
                None => 0,
            };
        } else if self.thread.is_none() && now_ms >= self.retry_at_ms {
            let (root, disk) = (root.clone(), disk.clone());
            match std::thread::Builder::new().spawn(move || attach::attach(&root, &disk, &directory)) {
                Ok(thread) => self.thread = Some(thread),
                Err(error) => self.failure = Some(Fault::Io("start a thread", error)),
            }
        }
        self.failure.get_or_insert(Fault::Pending)
    }
}

impl DataDisksSeen {
    pub(crate) fn conditions(&self) -> Conditions {
        let faults = self.faults.iter().map(|(_, line)| ConditionCode::DataDiskUnusable.because(line));
        faults.chain(self.warnings.clone()).collect()
    }

    /// Call this outside of trial boots.
    pub(crate) fn save(&self, root: &Root) -> Result<(), StateError> {
        if self.working.is_empty() && !root.exists(WORKED) {
            return Ok(());
        }
        root.write_if_other(WORKED, self.working.join("\n").as_bytes(), 0o600).map(drop)
    }

    /// Whether a disk fails in a trial boot, but worked before. The new OS may lack its driver.
    pub(crate) fn has_lost_one(&self, root: &Root) -> bool {
        let worked = fs::read_to_string(root.path(WORKED)).unwrap_or_default();
        self.faults.iter().any(|(mount, _)| worked.lines().any(|line| line == mount))
    }
}

/// A mount point where pods could write to the system disk. k3s must not start while there is one.
pub(crate) fn unprotected<'a>(root: &Root, manifest: &'a Manifest) -> Option<&'a str> {
    let mut mounts = manifest.data_disks.iter().map(|data| data.mount.as_str());
    mounts.find(|mount| !real_path(mount).is_ok_and(|real| mount_point::is_protected(root, &real)))
}

/// The machine's disks. The kernel and udev can have different numbers for a USB disk, so it gets those that are declared.
fn read_disks(root: &Root, declared: &[DataDisk]) -> Vec<Disk> {
    let is_declared = |disk: &Disk| declared_as(declared, &disk.id).is_some();
    let mut disks = detect::disks::read(root.as_path());
    for disk in disks.iter_mut().filter(|disk| !is_declared(disk)) {
        if let Some(named) = detect::usb_disk::with_udev_numbers(root.as_path(), disk).filter(is_declared) {
            *disk = named;
        }
    }
    disks
}

/// The disk that an entry names. `earlier` are the entries before it.
fn find<'a>(
    data: &DataDisk,
    earlier: &[DataDisk],
    disks: &'a [Disk],
    system: Option<&Path>,
) -> Result<&'a Disk, Fault> {
    let describe = |disk: &Disk| match &disk.id.wwn {
        Some(wwn) => format!("{disk} with wwn {wwn}"),
        None => disk.to_string(),
    };
    let is_system = |disk: &Disk| system.is_some_and(|system| system.ends_with(&disk.name));
    let disk = match *data.disk.find(disks) {
        [one] => one,
        [] if disks.is_empty() => return Err(Fault::Missing("no disk".into())),
        [] => {
            return Err(match disks.iter().find(|disk| disk.id.path.is_some() && !is_system(disk)) {
                Some(disk) => Fault::MissingOrUnnumbered(disk.to_string()),
                None => Fault::Missing(disks.iter().map(describe).collect::<Vec<_>>().join(", ")),
            });
        }
        ref all => {
            return Err(Fault::Ambiguous(all.iter().map(|it| describe(it)).collect::<Vec<_>>().join(", ")));
        }
    };
    if is_system(disk) {
        return Err(Fault::SystemDisk);
    }
    let twice = earlier.iter().find(|other| other.disk.find(disks) == [disk]);
    twice.map_or(Ok(disk), |other| Err(Fault::Twice(other.to_string())))
}

/// Protects the mount point, and returns it with the disk that is to be mounted there. `None`: it is mounted and works.
/// This reads no disk, so it cannot hang.
fn look<'a>(
    root: &Root,
    data: &DataDisk,
    disk: Result<&'a Disk, Fault>,
) -> Result<Option<(&'a Disk, File)>, Fault> {
    let real = real_path(&data.mount).map_err(Fault::MountPoint)?;
    let (mount_point, disk) = (mount_point::protect(root, &real)?, disk?);
    match mount_point {
        Ok(directory) => {
            let uses = busy::in_use(root.as_path(), &disk.name);
            if uses.is_empty() { Ok(Some((disk, directory))) } else { Err(Fault::InUse(uses.join(", "))) }
        }
        Err(mount) => {
            check_mount(root, &real, disk, mount)?;
            let top = data.mount.split('/').nth(1).unwrap_or_default();
            let is_reachable = real == data.mount || root.path(top).is_symlink();
            if is_reachable { Ok(None) } else { Err(Fault::NoLink(data.mount.clone())) }
        }
    }
}

fn check_mount(root: &Root, real: &str, disk: &Disk, mount: Mount) -> Result<(), Fault> {
    let device = mount.source.rsplit('/').next().unwrap_or_default();
    let is_mounted = |name: &String| name == device || btrfs::share_file_system(root, name, device);
    if !is_mounted(&disk.name) && !busy::partitions(root.as_path(), &disk.name).iter().any(is_mounted) {
        return Err(Fault::OtherMount(mount.source));
    }
    // After an error, Btrfs becomes read-only, ext4 counts it, and XFS fails every request.
    let errors = fs::read_to_string(root.path(&format!("/sys/fs/ext4/{device}/errors_count")));
    let is_failing =
        mount.options.split(',').any(|option| matches!(option, "ro" | "emergency_ro" | "shutdown"))
            || errors.is_ok_and(|count| count.trim() != "0")
            || fs::metadata(root.path(real)).is_err();
    if is_failing { Err(Fault::Failing) } else { Ok(()) }
}
