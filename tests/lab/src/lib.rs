//! The lab: machines in QEMU on the test rig's LAN, with disks that lose what was not flushed. It runs the real programs.
//! docs/testing.md explains how to use it.

// the machines' hardware
mod fleet;
// a provisioner for them, and the search for its secrets
mod secrets;
mod site;

// the commands
pub mod arguments;
pub mod cluster;
pub mod faults;
pub mod trial;
pub mod up;
pub mod waiting;

pub(crate) fn say(text: &str) {
    println!("lab: {text}");
}
