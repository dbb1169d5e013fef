//! The rules of the cluster: pure functions, with the time as an argument.

/// What a new `cluster.toml` changes.
pub mod edits;
/// Recognises an older `cluster.toml`.
pub mod file_history;
/// The options of k3s that a cluster keeps for good.
mod final_options;
/// Whether one server may become three.
pub mod growth;
/// When a node may get another name, role or address.
pub mod identities;
/// Moves the servers to another subnet.
pub mod subnet_move;
/// Which version of k3s may follow which.
pub mod versions;

/// All state of the cluster, without I/O.
pub mod controller;

/// How a node joins, or is replaced, removed or upgraded. One file for each kind of change.
pub mod change;
/// Decides whether a node may stop.
pub mod disruption;
/// Combines the servers' reports into one view of etcd.
pub mod evidence;
/// Finds labels and taints that are no longer declared.
pub mod labels;
/// Keeps labels, taints and add-ons as declared.
pub mod maintenance;
/// Allows one change of etcd's members at a time.
pub mod membership;

/// What one round of decisions gives.
pub mod decision;
/// Decides whether the cluster may still be alive.
pub mod life;
/// The kinds of disruptions, and what is remembered about them.
pub mod permit;
/// The kinds of changes, and the phases of each.
pub mod phases;
/// Whether a node can be reached, and which server's Kubernetes API works.
pub mod reachable;
/// Why a node waits or a request is refused, with the texts and hints.
pub mod reasons;
/// What is saved about the cluster and its changes.
pub mod record;
/// Repairs of the cluster that only an operator may order.
pub mod repair;
/// Makes the cluster again from a snapshot, after all servers were lost.
pub mod restore;
/// Which refusals may end within seconds.
pub mod temporary;
