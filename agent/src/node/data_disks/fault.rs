//! Why a data disk cannot be used, with hints. `NAME` stands for the node.

use muster_protocol::data_disk::BadMount;
use std::io;

#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("this agent does not accept the mount point: {0}\nhint: muster apply --system")]
    MountPoint(BadMount),
    #[error(
        "cannot write-protect the mount point, so k3s cannot start: {0}\nhint: it must be a directory without links in its path; move the existing file aside, or change `mount` in cluster.toml"
    )]
    Unprotected(io::Error),
    #[error(
        "the system disk has files at the mount point, which are now read-only\nhint: muster node drain NAME; on the node: umount {0} && mv {0} {0}.old; copy them back once the disk is mounted"
    )]
    Occupied(String),
    #[error("the mount point is inside another mount\nhint: muster node reboot NAME")]
    InsideMount,
    #[error("{0} is mounted there instead\nhint: muster node reboot NAME")]
    OtherMount(String),
    #[error(
        "the disk is missing, so pods cannot write to its mount point; this machine has {0}\nhint: connect it and run muster node reboot NAME, or fix data_disks in cluster.toml"
    )]
    Missing(String),
    #[error("the disk is missing, or it is {0}, which has no serial number\nhint: {hint}", hint = muster_protocol::inventory::SERIAL_HINT)]
    MissingOrUnnumbered(String),
    #[error("several disks match this ID: {0}\nhint: identify the disk by a unique `wwn`")]
    Ambiguous(String),
    #[error("it is the same disk as {0}\nhint: list it only once in cluster.toml")]
    Twice(String),
    #[error("it is the system disk\nhint: fix data_disks in cluster.toml")]
    SystemDisk,
    #[error("the disk is in use: {0}\nhint: muster node reboot NAME")]
    InUse(String),
    #[error("checking and mounting the disk")]
    Pending,
    #[error(
        "the disk is not blank, and does not hold exactly one ext4, XFS or Btrfs file system: {found}\nhint: check its serial number or WWN in cluster.toml; to erase all its data, run on the node: wipefs -a {device} && mkfs.ext4 {device}"
    )]
    NotBlank { found: String, device: String },
    #[error(
        "the disk had a file system and now reads as blank, so it may be failing\nhint: replace it; if it is a new disk in the same enclosure, or to start over without its data, run on the node: mkfs.ext4 {0}"
    )]
    LostContents(String),
    #[error("cannot {0}: {1}\nhint: check journalctl -k on the node; the agent keeps retrying")]
    Io(&'static str, io::Error),
    #[error("{why}\nhint: run e2fsck {device} on the node, then muster node reboot NAME")]
    Damaged { why: String, device: String },
    #[error(
        "its file system has errors or has become read-only\nhint: check journalctl -k on the node; muster node reboot NAME runs a file system check"
    )]
    Failing,
    #[error(
        "it is mounted at /var{0}, but this OS image has no link to that path\nhint: muster image build, then muster apply --system"
    )]
    NoLink(String),
}
