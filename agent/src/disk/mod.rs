//! The disk format of `docs/disk.md`, and access to disks. The installer, the OS update and PID 1 share it.

/// A real disk.
pub mod blockdev;
/// The interface of a disk, which tests implement, too.
pub mod device;

/// The names of the files on the EFI system partition (pure).
pub mod boot_files;
/// Writes the GPT.
pub mod gpt;
/// Reads and writes the marker.
pub mod marker;
/// The layout of the disk (pure).
pub mod plan;

/// What a disk is currently used for.
pub mod busy;
/// What is on a data disk, and how a blank one is formatted.
pub(crate) mod data;
/// Checks an ext4 file system before it is mounted.
pub(crate) mod fsck;
/// Whether another system has taken a disk since its marker was written.
pub mod owner;
/// Magic bytes of file systems, volume managers and RAIDs.
pub mod signatures;
/// What is on a disk, and whether it is empty.
pub mod survey;
