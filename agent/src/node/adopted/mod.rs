//! What the service does only on a machine that keeps its own system. `crate::adopt` puts the service there.

/// The machine's address, and the record of its boot.
pub(crate) mod boot_record;
/// The block in `/etc/hosts`.
pub(crate) mod hosts;
/// What was changed.
pub(crate) mod journal;

/// Removes k3s's network and firewall rules.
mod firewall;
/// Undoes everything.
pub(crate) mod leave;
