//! Tests of the real programs, `muster` and `muster-agent`, on a virtual LAN.
//!
//! Each test has its own LAN, provisioner and machines, so they can run at the same time, in one process or in several.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use system_tests::{container as live, downloads, images, kept, lan, machine, node, programs, provisioner};

/// Machines that keep their own system join and leave a cluster.
mod adopt;
/// Three servers become one k3s cluster and stay one.
mod cluster;
/// A container machine: a blank machine installs the node image, and starts it with its own systemd.
mod container;
/// A machine is installed while its provisioner is killed.
mod install;
/// What Muster does with real Kubernetes.
mod kubernetes;
/// A worker follows its DHCP lease.
mod lease;
/// The Debian package.
mod package;
/// All servers are lost, and the cluster comes back from a snapshot.
mod worst_day;
