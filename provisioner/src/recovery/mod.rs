//! Backups of the provisioner.

/// The encrypted backup, and how a new provisioner is made from it.
pub mod backup;
