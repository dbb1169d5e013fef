//! Why a data disk cannot be used, with hints. `NAME` stands for the node.

use muster_protocol::data_disk::BadMount;
use std::io;

#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("this agent does not accept the mount point: {0}\nhint: muster apply --system")]
    MountPoint(BadMount),
    #[error(
        "cannot make the mount point unwritable, so k3s may not start: {0}\nhint: it must be a directory without links in its path; move away what is there, or change `mount` in cluster.toml"
    )]
    Unprotected(io::Error),
    #[error(
        "the system disk has files there, which are read-only now\nhint: muster node drain NAME; on the node: umount {0} && mv {0} {0}.old; copy them back when the disk is mounted"
    )]
    Occupied(String),
    #[error("the mount point is inside another mount\nhint: muster node reboot NAME")]
    InsideMount,
    #[error("{0} is mounted there instead\nhint: muster node reboot NAME")]
    OtherMount(String),
    #[error(
        "the disk is missing, and pods cannot write there; this machine has {0}\nhint: connect it and run muster node reboot NAME, or correct data_disks in cluster.toml"
    )]
    Missing(String),
    #[error("several disks have this number: {0}\nhint: name it by a `wwn` that only one of them has")]
    Ambiguous(String),
    #[error("it is the same disk as {0}\nhint: name it only once in cluster.toml")]
    Twice(String),
    #[error("it is the system disk\nhint: correct data_disks in cluster.toml")]
    SystemDisk,
    #[error("the disk is in use: {0}\nhint: muster node reboot NAME")]
    InUse(String),
    #[error("the disk is being checked and mounted")]
    Pending,
    #[error(
        "the disk is not blank, and has no single ext4, XFS or Btrfs to mount: {found}\nhint: check its number in cluster.toml; to erase all its data, run on the node: wipefs -a {device} && mkfs.ext4 {device}"
    )]
    NotBlank { found: String, device: String },
    #[error(
        "the disk had a file system and now reads as blank, so it may be failing\nhint: replace it; to start again without its data, run on the node: mkfs.ext4 {0}"
    )]
    LostContents(String),
    #[error("cannot {0}: {1}\nhint: journalctl -k on the node may show why; the agent keeps trying")]
    Io(&'static str, io::Error),
    #[error("{why}\nhint: run e2fsck {device} on the node, then muster node reboot NAME")]
    Damaged { why: String, device: String },
    #[error(
        "its file system has errors or has become read-only\nhint: journalctl -k on the node shows them; muster node reboot NAME checks the disk"
    )]
    Failing,
    #[error(
        "it is mounted at /var{0}, but this OS image has no link to that\nhint: muster image build, then muster apply --system"
    )]
    NoLink(String),
}
