//! Gives the owner's network files to systemd-networkd, and measures what they do to the LAN.

/// Writes the files, and undoes the previous ones.
pub(crate) mod apply;
/// Moves the declared address to another port.
pub(crate) mod boot_port;
/// Finds files that have no effect.
pub(crate) mod inspect;
/// Lists the interfaces with their files.
mod interfaces;
/// Pings peers with full-size packets.
pub(crate) mod ping;
/// Decides what must be undone when the files change.
mod undo;
