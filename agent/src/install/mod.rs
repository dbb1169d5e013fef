//! Installs a machine under a signed order, as `docs/disk.md` describes. Each step can be repeated.
//!
//! Nothing is written before the order was verified and claimed and its disk was found. The first write is
//! the marker. Start reading at [`run`], which lists the steps. Each has its own file.

/// The names of the steps, and the errors that stop them.
pub mod failed;
/// The steps in their order.
pub mod run;

/// `choose`: finds the disk that the order names and checks that it may be written.
pub mod choose;
/// `claim`: reserves the order and gets the node's manifest.
pub mod claim;

/// `wipe`: erases old partition tables and file systems.
pub mod wipe;

/// A worker pool that returns results in order.
mod ordered;
/// `verify`: reads the node image back from the disk.
pub mod verify;
/// `write`: writes the node image into a slot.
pub mod write;

/// `esp`: writes the boot loader and the UKI.
pub mod esp;

/// Creates the data partition's file system with `mke2fs`.
pub mod mkdata;
/// `seed`: the first files on the data partition.
pub mod seed;

/// Connects the installer to the real machine.
pub mod env;
