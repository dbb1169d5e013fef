//! k3s on this node: its files, tokens and unit, and the gate through which it starts.

/// When k3s's certificates end.
pub mod certificates;
/// Decides whether k3s may start, and how.
pub mod gate;
/// Keeps k3s stopped while the node is being replaced.
pub mod hold;
/// Starts and watches k3s's systemd unit.
pub mod units;

/// Sets the owner's sysctls.
pub(crate) mod sysctls;

/// Installs k3s's files.
pub(crate) mod files;
/// Asks a new k3s for its version.
pub(crate) mod program;
/// Repairs and deletes what k3s has unpacked.
pub(crate) mod unpacked;
/// Finds the containers that use persistent volumes.
pub(crate) mod volume_users;

/// Keeps the last snapshot from before a restore.
pub(crate) mod snapshot_before_restore;
/// Writes and checks the encrypted copy of etcd's snapshot.
pub(crate) mod snapshot_file;
/// Checks that a snapshot fits on etcd's disk.
pub(crate) mod snapshot_room;

/// Parses a k3s token.
pub mod token;
/// Stores k3s's tokens, encrypted.
pub mod token_store;

/// Ends the processes of pods.
pub(crate) mod pods;
/// Unmounts what pods used.
pub(crate) mod unmount;
