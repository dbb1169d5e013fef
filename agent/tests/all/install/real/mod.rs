//! Tests the installer with real block devices, HTTP and mke2fs. Other tools check the disks that it makes.
//!
//! Tests on loop devices need root. Without it they are skipped, and say so.

/// Checks an installed disk with other tools.
mod judge;

/// Block devices, firmware variables and the survey.
mod edges;
/// Whole installs, on a file and on loop devices.
mod whole;
