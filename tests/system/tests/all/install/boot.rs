//! Runs one boot of a blank machine's boot image, and reads what it has left on the disk.

use muster_agent::disk::blockdev::BlockDevice;
use muster_agent::disk::plan::Plan;
use muster_protocol::marker::Marker;
use netns::must;
use nix::sys::stat::{major, minor};
use rig::container::Container;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::{Command, Stdio};

/// How a boot ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Boot {
    /// `restart`, or `boot` and its slots; empty if the process was killed.
    pub(crate) end: String,
    pub(crate) bytes_written: u64,
}

/// Calls `ended` when the boot has ended.
pub(super) fn boot(machine: &Container, ended: impl FnOnce(Boot) + Send + 'static) {
    let mut command = machine.command(rig::programs::built("boot-machine"));
    let stdout = machine.start(command.arg(&machine.dir).stdout(Stdio::piped())).unwrap();
    std::thread::spawn(move || {
        let text = std::io::read_to_string(stdout).unwrap_or_default();
        let mut lines = text.lines();
        let end = lines.next().unwrap_or_default().to_owned();
        let written = lines.next().and_then(|line| line.strip_prefix("wrote ")?.parse().ok());
        ended(Boot { end, bytes_written: written.unwrap_or(0) });
    });
}

pub(super) fn read_marker(machine: &Container) -> Marker {
    let mut disk = BlockDevice::read_only(&machine.disk_path(), 512).unwrap();
    muster_agent::disk::marker::read_marker(&mut disk).unwrap().unwrap()
}

pub(super) fn read(machine: &Container, offset: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    File::open(machine.disk_path()).unwrap().read_exact_at(&mut bytes, offset).unwrap();
    bytes
}

/// Creates the device of the data partition, which PID 1 mounts. On a real machine the kernel does this. It exists
/// until the result is dropped.
pub(super) fn find_data_partition(machine: &Container, plan: &Plan) -> File {
    let bytes = &plan.data.bytes;
    let range = [format!("--offset={}", bytes.start), format!("--sizelimit={}", bytes.end - bytes.start)];
    let device =
        must(Command::new("losetup").args(["--find", "--show"]).args(range).arg(machine.disk_path()));
    let (used, number) = (File::open(device.trim()).unwrap(), fs::metadata(device.trim()).unwrap().rdev());
    // Takes effect when nobody uses it any more.
    must(Command::new("losetup").args(["--detach", device.trim()]));
    machine.make_device("nvme0n1p4", 'b', (major(number), minor(number)));
    used
}
