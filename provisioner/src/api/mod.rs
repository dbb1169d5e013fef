//! The provisioner's API: its routes, and the types of their requests and replies. `serve` and `cli` share them.
//!
//! This module imports no other part of the provisioner. An older command line must work with a newer server and the
//! reverse, so fields are only added, with a default. Types named `...Row` are also saved in the store as they are.

/// The type of a route.
pub mod route;
/// All routes.
pub mod routes;

/// Planned changes as operators see them.
pub mod activity;
/// Approval of keys, and admission windows.
pub mod admission;
/// The webhook for alerts, and test messages.
pub mod alerts;
/// A new `cluster.toml`, and what it changes.
pub mod apply;
/// Boot images, node images, k3s and Kata.
pub mod artifacts;
/// The kinds and phases of changes.
pub mod change;
/// Undeclared machines that wait to be added.
pub mod discovery;
/// The erase of a node that is removed.
pub mod erase;
/// Events, boot stages and boot attempts.
pub mod history;
/// Install orders and plans.
pub mod install;
/// Actions on a running node.
pub mod node;
/// Administrators and readers.
pub mod operators;
/// OS updates and their rollout.
pub mod os_update;
/// The reply to a request that was refused or has failed.
pub mod problem;
/// What `[image]` of `cluster.toml` asks for.
pub mod recipe;
/// Repairs, restores and backups.
pub mod recovery;
/// Logins of container registries.
pub mod registry;
/// Reinstalls, also on other hardware.
pub mod reinstall;
/// `muster rollout`, and the permits to stop.
pub mod rollout;
/// Suggestions for mistyped words, and plurals.
pub mod spelling;
/// The data that `muster status` shows.
pub mod status;
/// The end of the whole cluster.
pub mod teardown;
/// CPU load, memory and disk space of a machine.
pub mod usage;
/// The files of `[[manifests]]`.
pub mod workloads;
