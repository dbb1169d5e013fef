//! This host's network. `serve`, `muster init` and `muster doctor` read one snapshot of it, and share the pure
//! functions that choose addresses and paths.

/// How this host is connected to the machines. Pure.
pub mod lan;
/// Asks the kernel for links, addresses and routes.
mod netlink;
/// Takes a snapshot.
pub mod read;
/// The snapshot's types.
pub mod snapshot;
#[cfg(test)]
pub(crate) mod testing;
