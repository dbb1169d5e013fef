//! Collects the facts that a node reports, and serves them on the LAN.

/// Disks, and restarts without a shutdown.
pub mod health;
/// GPUs, their driver and memory.
pub(crate) mod nvidia_smi;
/// When each stage of this boot began and how long it took.
pub(crate) mod stages;
/// CPU load, memory and free disk space.
pub(crate) mod usage;
/// The data of pods, and its size.
pub(crate) mod volumes;

/// Answers `muster status` and serves metrics.
pub(crate) mod lan;
/// Whether `/var` can be written.
pub(crate) mod system_disk;
