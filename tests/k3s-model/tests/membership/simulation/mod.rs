//! Simulates random sequences of init, join, replace and upgrade.
//!
//! Real code: `muster::cluster::membership::decide` and `muster_agent::node::k3s::gate::decide`. Simulated: k3s and etcd (by
//! `k3s-model`, which the stand-in uses too), systemd's restart after five seconds, the network between agents and
//! provisioner, disks and their loss. The same seed always gives the same history.

/// Carries out commands on nodes, and installs them.
mod commands;
/// All servers are lost, and the cluster is restored from a snapshot.
pub(crate) mod disaster_recovery;
/// Restarts, crashes, network failures and lost disks, drawn at random.
pub(crate) mod faults;
/// One history from start to end.
pub(crate) mod history;
/// What must never happen.
pub(crate) mod invariants;
/// One machine: disk, gate, service manager, reports.
pub(crate) mod node;
/// Runs a history with one fault in one phase.
pub(crate) mod phases;
/// The provisioner, with its store.
pub(crate) mod provisioner;
/// Random numbers from a seed.
pub(crate) mod random;
/// The two systems of a node.
pub(crate) mod system;
