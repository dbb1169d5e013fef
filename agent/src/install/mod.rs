//! Installs a machine under a signed order, as `docs/disk.md` describes. Each step can be repeated.
//!
//! Nothing is written before the order was verified and claimed and its disk was found. The first write is
//! the marker. Start reading at [`run`], which lists the steps. The steps `write` and `verify` are in
//! [`crate::image`], because the OS update shares them.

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

/// `esp`: writes the boot loader and the UKI.
pub mod esp;

/// Creates the data partition's file system with `mke2fs`.
pub mod mkdata;
/// `seed`: the first files on the data partition.
pub mod seed;

/// Connects the installer to the real machine.
pub mod env;

/// Undoes an install.
pub mod erase;
