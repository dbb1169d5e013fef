//! Downloads a node image into a slot and verifies it. The installer and the OS update share this.

/// Downloads and checks the index of a node image.
pub mod index;
/// Reads the node image back from the disk.
pub mod verify;
/// Writes the node image into a slot.
pub mod write;

/// A worker pool that returns results in order.
mod ordered;
