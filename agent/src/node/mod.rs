//! The service of an installed node (`muster-agent node`) and the k3s gate (`muster-agent k3s-gate`).
//!
//! Both work without the provisioner: they use the last manifest, members of the cluster can start k3s, and
//! the node answers `muster status`. Only changes need the provisioner.

/// The service's loop, and the commands of the provisioner.
pub mod run;

/// What differs on a machine that keeps its own system.
pub(crate) mod adopted;
/// Mounts the data disks.
pub(crate) mod data_disks;
/// Passes etcd's leadership and the virtual IP on before k3s stops.
pub mod handover;
/// k3s's files, tokens and unit, and the gate.
pub mod k3s;
/// Installs Kata Containers.
pub mod kata;
/// The owner's network files.
pub(crate) mod networkd;
/// Queries k3s and etcd.
pub mod probe;
/// Facts for the status, and the ports that serve it.
pub mod report;
/// The virtual address of the API.
pub mod vip;

/// Downloads, and the directories of versions.
pub mod artifacts;
/// What is known about this boot.
pub mod boot_info;
/// systemd's notification protocol.
pub(crate) mod notify;
