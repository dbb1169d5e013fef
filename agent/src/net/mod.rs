//! The boot image's network (links, addresses, DHCP), and how every agent finds the provisioner.

/// Whether another machine already uses an address.
pub mod arp;
/// The DHCP client.
pub mod dhcp;
/// Downloads artifacts from the provisioner.
pub mod fetch;
/// Finds the provisioner by its signed beacons.
pub mod find;
/// Sets links, addresses and routes over netlink.
pub mod link;
/// Sends and receives packets on a port that has no address yet.
mod packet;
/// Which port leads to an address.
pub(crate) mod route;
/// Whether a newer node uses this node's address.
pub(crate) mod successor;
