//! How k3s and Kata get onto the disk.

/// Downloads large files from the provisioner.
pub mod download;
/// Directories that hold one version of a program.
pub mod versions;
