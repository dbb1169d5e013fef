//! What the tests of the installer and of the OS update share.

/// A disk in memory, with power cuts.
pub mod disk;
/// A machine and its provisioner, in memory.
pub mod lab;
/// Runs other tools, and creates loop devices.
pub mod tools;
/// A signed order and small images.
pub mod world;
