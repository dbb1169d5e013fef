//! A new system in place: a node image and a boot image are written beside those that run, and get one boot to become
//! ready (`docs/disk.md`). Start reading at [`disk`].

/// Which systems a marker has, and what each step makes of it (pure).
pub mod decide;
/// The steps on the disk and in the firmware: write, switch, confirm.
pub mod disk;
/// The two boot images on the EFI system partition.
pub mod esp;
/// Reads and changes the FAT32 file system that the installer has made.
mod volume;

/// Restarts a trial boot whose node service does not run.
pub mod guard;
/// Decides when a trial boot is confirmed, and when it goes back (pure).
pub(crate) mod trial;

/// Connects the steps to the real disk and firmware.
pub(crate) mod machine;
