//! OS updates (A/B), as `docs/disk.md` describes. A system is a node image with its boot image. A new one is written to the
//! inactive slot and gets one trial boot. If the node does not become ready, it rolls back.
//!
//! Start reading at [`slots`], which has the states of a trial, and then [`steps`].

/// Why a step is refused.
pub mod refusal;
/// What the marker says about each slot, and how each step changes that (pure).
pub mod slots;
/// The steps on the disk and in the firmware: write, switch, confirm.
pub mod steps;
/// Runs the steps on the real disk and firmware, for the node service.
pub(crate) mod systems;

/// The two boot images on the EFI system partition.
pub mod esp;
/// Reads and changes the FAT32 file system that the installer has created.
mod fat;

/// Restarts a trial boot whose node service does not run.
pub mod guard;
/// Records why a trial boot has failed.
pub mod trial_log;
/// Decides whether a trial boot is confirmed or rolled back (pure).
pub mod verdict;
/// Remembers how many GPUs worked before a trial boot.
pub(crate) mod working_gpus;
