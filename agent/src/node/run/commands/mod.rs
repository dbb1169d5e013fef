//! The commands of the provisioner.

/// Executes a command.
pub(super) mod execute;
/// How far an adopted machine has come in leaving the cluster.
pub(super) mod leaving;
/// Accepts each signed command once.
pub(super) mod log;
/// Writes an OS update, and reboots into it.
mod os_update;
/// Takes a node out of the cluster.
mod removal;
/// Ends the pods and switches the machine off.
mod shutdown;
/// Switches to other versions of k3s and Kata.
mod upgrade;
