//! Machines, their LAN and their provisioner, for the tests of the real programs and for `make demo`.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// A blank machine that starts in a second.
pub mod container;
/// What nodes download: k3s and Kata.
pub mod downloads;
/// The firmware of a blank machine.
pub mod firmware;
/// Boot images and node images.
pub mod images;
/// A machine that keeps its own system.
pub mod kept;
/// The network.
pub mod lan;
/// A machine: a folder is its disk.
pub mod machine;
/// An installed machine without an init system of its own.
pub mod node;
/// Finds the programs that the tests run.
pub mod programs;
/// `muster` and its operator.
pub mod provisioner;
/// All machines of a `cluster.toml`.
pub mod site;
/// A web application and its client.
pub mod web;
