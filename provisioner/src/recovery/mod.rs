//! Backups of the provisioner, and what stops an old copy of it or a second one.

/// The encrypted backup that all nodes keep, and how a new provisioner is made from it.
pub mod backup;
/// Compares a node's report with the store.
pub mod compare;
/// Finds numbers that a node cannot have from this store.
pub mod first_reports;
/// Stops installs and joins if the store is an old copy or a second provisioner runs.
pub mod freeze;
/// The installs that the store lacks.
pub mod later_installs;
/// Gives new numbers to unfinished orders and changes after a restore.
pub mod renumber;
/// What a restore and a thaw share.
pub mod resync;
/// Replaces the online key.
pub mod rotation;
/// Finds the nodes' copies of etcd's snapshot.
pub mod snapshot;
/// Keeps the snapshots that were fetched for a restore.
pub mod snapshot_copies;
/// Warns if these copies are missing or old.
pub mod snapshot_watch;
