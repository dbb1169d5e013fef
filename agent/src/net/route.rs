//! Finds the port through which this machine reaches an address.

use muster_protocol::ids::{Cidr, Mac};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

/// The port through which this machine reaches the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnPort {
    pub(crate) name: String,
    pub(crate) address: Cidr,
    pub(crate) mac: Option<Mac>,
}

/// The port with the route to the first of these that has one.
pub(crate) fn port_towards(targets: &[Ipv4Addr]) -> Option<OwnPort> {
    port_with(targets.iter().find_map(|target| source_towards(*target))?)
}

/// The port that has this address.
pub(crate) fn port_with(address: Ipv4Addr) -> Option<OwnPort> {
    all_addresses().into_iter().find(|port| port.address.address == address)
}

/// Every IPv4 address of this machine, with its port.
pub(crate) fn all_addresses() -> Vec<OwnPort> {
    let all: Vec<InterfaceAddress> = getifaddrs().into_iter().flatten().collect();
    let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| Some(storage?.as_sockaddr_in()?.ip());
    let port = |own: &InterfaceAddress| {
        let address = Cidr::from_mask(ip(own.address)?, ip(own.netmask)?);
        let of_port = all.iter().filter(|entry| entry.interface_name == own.interface_name);
        let mac = of_port.filter_map(|entry| entry.address?.as_link_addr()?.addr()).next().map(Mac);
        Some(OwnPort { name: own.interface_name.clone(), address, mac: mac.filter(|mac| mac.0 != [0; 6]) })
    };
    all.iter().filter_map(port).collect()
}

/// The MAC addresses of all interfaces. Linux answers ARP for its addresses on each of them.
pub(crate) fn list_own_macs() -> Vec<Mac> {
    getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.address?.as_link_addr()?.addr())
        .map(Mac)
        .collect()
}

/// The kernel chooses it when a socket is connected. No packet is sent.
fn source_towards(target: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) if !address.is_unspecified() => Some(address),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_the_one_with_the_route() {
        let port = port_towards(&[Ipv4Addr::new(127, 0, 0, 9)]).unwrap();
        assert_eq!((port.name.as_str(), port.address.address, port.mac), ("lo", Ipv4Addr::LOCALHOST, None));
        assert_eq!(port_towards(&[]), None);
    }
}
