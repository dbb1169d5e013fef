//! The agent, which runs on every machine: as PID 1 of the boot image, as the installer, and as the service
//! of an installed node.
//!
//! The kernel starts [`init`], which detects the hardware, asks the provisioner, and then runs [`install`] or boots the
//! installed system. There, systemd starts [`node`]. On a machine that keeps its own system, [`adopt`] comes first.

// `println!` and its kin panic when a write fails, as on a serial port without a chip. Use the log.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]
#![cfg_attr(test, allow(clippy::disallowed_types, reason = "only the agent itself needs timeouts"))]

/// PID 1 of the boot image.
pub mod init;

/// Detects the hardware.
pub mod detect;

/// Installs the machine's disk.
pub mod install;
/// OS updates (A/B), with rollback.
pub mod update;

/// The disk format, and access to disks.
pub mod disk;
/// EFI variables and boot entries.
pub mod efi;
/// Writes a node image into a slot.
pub mod image;

/// Machines that keep their own system: how the agent is added to it, and removed.
#[allow(clippy::print_stdout, clippy::print_stderr, reason = "a command at a terminal")]
pub mod adopt;
/// Reads and sets the clocks.
pub mod clock;
/// Writes files that survive a power cut.
pub mod durable;
/// The immutable flag of files.
mod immutable;
/// The service of an installed node, and the k3s gate.
pub mod node;
/// Runs other programs, each with a timeout.
mod program;
/// Deletes directories, but nothing that is mounted in them.
mod remove;
/// Decides whether a node keeps new settings.
pub mod settings_trial;
/// The files of a node on its data partition.
pub mod state;
/// Runs futures and blocking work.
pub mod tasks;

/// Links, DHCP, and finding the provisioner.
pub mod net;
/// Requests to the provisioner.
pub mod talk;

/// Shows the status on the consoles.
pub mod console;
/// The log.
pub mod log;

/// The command line.
pub mod cli;

#[cfg(test)]
mod testing;
