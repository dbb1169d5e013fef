//! What is known about each machine, and how `muster status` and `muster node explain` show it.

/// Describes planned changes and removed machines.
mod activity;
/// Says why a network boot got no answer or stopped.
mod boot_failure;
/// Keeps the last packets of all boots for `muster support-bundle`.
pub mod boot_log;
/// Notices two machines with one key.
pub mod clones;
/// The conditions of the cluster as a whole.
pub mod cluster_conditions;
/// Finds the state of each machine for `muster status`.
pub mod describe;
/// Hides the unclean restarts that an operator has dismissed.
pub mod dismissed_restarts;
/// Warns of erases that are not done.
mod erasures;
/// Finds out why a machine did not boot.
pub mod explain;
/// Whether the cluster is healthy.
pub mod health_check;
/// The last status of each machine, in memory.
pub mod live;
/// Which conditions a machine shows.
pub mod machine_conditions;
/// Owns what was seen of the machines since the provisioner started.
pub mod observed;
/// Says what an install would do, for `muster plan`.
pub mod plan;
/// Finds the nodes that wait for a reinstall.
pub mod reinstalls;
/// Replaced machines that are switched on again.
pub mod retired;
/// Collects the nodes' copies of etcd's snapshot.
pub mod snapshots;
/// The plan and progress of a teardown.
pub mod teardown;
/// When each stage of each boot began.
pub mod timeline;
