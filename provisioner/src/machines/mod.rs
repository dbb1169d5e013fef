//! Who a machine is, whether its disk may be written, and what it is told to run.
//!
//! `admission`, `disks` and `install_rules` are pure. The other files read and write the store.

/// Recognises machines, and decides whether their keys are admitted.
pub mod admission;
/// Lets undeclared machines boot once, and lists them.
pub mod discovery;
/// Why an operator's request about a machine is refused.
pub mod error;
/// Recognises the installs of removed nodes.
pub mod former_nodes;
/// Saves admitted keys, and those that wait for an operator.
pub mod keys;
/// What the store knows about each machine.
pub mod known;
/// The admission window, in which new machines are admitted without an operator, and the discovery window.
pub mod window;

/// Who is answered at boot, and which files are served.
pub mod boot_table;
/// Checks and explains changes of `data_disks`.
pub mod data_disks;
/// Keeps failed values that have left `cluster.toml` from spreading.
mod deleted_settings;
/// Chooses the disk that a machine is installed on.
pub mod disks;
/// Keeps the orders to erase removed nodes.
pub mod erasure;
/// Remembers which OS updates have failed.
pub mod failed_updates;
/// Moves a machine's rows to its new name.
pub mod identity;
/// Finds the files that a machine needs.
pub mod images;
/// Finds settings that do nothing.
pub mod ineffective;
/// Decides whether a machine boots, is installed, or waits.
pub mod install_rules;
/// Makes install orders, and records who claims and finishes them.
pub mod orders;
/// Proposes the role, name and address of a new machine.
pub mod proposal;
/// Compares images with `[image]` of `cluster.toml`.
pub mod recipes;
/// Checks a machine before it is reinstalled.
pub mod reinstall;
/// Finds the disk that a reinstall will write.
pub mod target_disk;
/// Finds what a teardown erases and restores.
pub mod teardown;

/// The settings that a node keeps until it is its turn.
pub mod held_settings;
/// Makes the kubelet keep memory free.
pub mod kubelet_memory;
/// Makes the manifest of each node, and the roster.
pub mod manifest;
/// The versions of k3s and Kata that each node is pinned to.
pub mod pinned;
/// Logins of container registries.
pub mod registries;
/// Relays k3s's sealed tokens.
pub mod secrets;
/// The owner's sysctls, kernel modules and files for each node.
pub mod settings;
/// Gives settings that can stop a node to one node at a time.
pub mod settings_rollout;
/// The trials of settings, and the values that have failed.
pub mod settings_trials;
/// Keeps the options that came with a new k3s from older ones.
pub mod upgrade_options;
