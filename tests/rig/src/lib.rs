//! The test rig: a virtual LAN with Muster's real programs. The system tests, `make demo` and the lab all use it.
//!
//! Start reading at [`cluster`]. What the lab uses returns errors, which it reports to its user. The rest panics, as a
//! test does.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// A LAN with a provisioner and machines.
pub mod cluster;
/// Its `cluster.toml`.
pub mod config;

/// Finds and moves the virtual IP.
pub mod vip;

/// Answers questions on a terminal.
pub mod dialogue;
/// Machines and programs for `muster up`.
pub mod first_install;
/// The network.
pub mod lan;
/// The operator's SSH key and shell.
pub mod login;
/// Searches files and disks for secrets.
pub mod needles;
/// An operator who only follows hints.
pub mod operator;
/// Runs `muster`, as the service and as its operator.
pub mod provisioner;
/// What `muster status` says.
pub mod status;
/// Stands in for Slack and Discord.
pub mod webhook;

/// A machine in a container.
pub mod container;
/// A machine in QEMU, with real firmware.
pub mod guest;

/// Use Kubernetes while nodes change.
pub mod clients;

/// What nodes download: k3s and Kata.
pub mod downloads;
/// Boot images and node images.
pub mod images;
/// Finds built programs, and what the scripts have cached.
pub mod programs;

/// Starts and ends programs.
pub mod child;
/// Runs a program on a pseudo-terminal.
pub mod terminal;
/// Waits, and work that repeats meanwhile.
pub mod wait;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Whether the long variants of tests run, too. `make soak` sets `MUSTER_SOAK=1`.
pub fn is_soak() -> bool {
    std::env::var_os("MUSTER_SOAK").is_some_and(|value| value == "1")
}

/// Takes a lock, also if another thread panicked while it had it: no thread leaves the data half changed.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fails the test with the error and its causes.
#[track_caller]
pub fn or_panic<T>(result: anyhow::Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error:#}"),
    }
}
