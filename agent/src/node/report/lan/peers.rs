//! Decides who gets the provisioner's backup and etcd's snapshot. Their key can never be changed, so they stay in the
//! cluster's LAN: an adopted machine may also have Wi-Fi, a VPN or a public address.

use crate::node::report::lan::SharedStatus;
use muster_protocol::ids::Cidr;
use std::net::{IpAddr, Ipv4Addr};

impl SharedStatus {
    /// Remembers the provisioner's address, also for the time after it is lost.
    pub(crate) fn set_provisioner(&self, address: IpAddr) {
        if let IpAddr::V4(address) = address {
            self.with(|inner| inner.provisioner = Some(address));
        }
    }

    pub(super) fn is_in_cluster_lan(&self, peer: IpAddr) -> bool {
        let IpAddr::V4(peer) = peer else { return false };
        let known: Vec<Ipv4Addr> = self.with(|inner| {
            let nodes = inner.roster.iter().flat_map(|roster| &roster.nodes).filter_map(|node| node.address);
            let own = inner.status.as_ref().and_then(|status| status.address);
            nodes.chain(own).chain(inner.provisioner).collect()
        });
        is_in_lan(peer, &known, own_subnets)
    }
}

/// `known` are the addresses of the nodes and of the provisioner, which may be behind a router. A new provisioner has an
/// unknown address, so all hosts count in those of this node's `subnets` that hold a known one.
fn is_in_lan(peer: Ipv4Addr, known: &[Ipv4Addr], subnets: impl FnOnce() -> Vec<Cidr>) -> bool {
    let is_of_cluster = |subnet: &Cidr| known.iter().any(|address| subnet.contains(*address));
    peer.is_loopback()
        || known.contains(&peer)
        || subnets().iter().any(|subnet| subnet.contains(peer) && is_of_cluster(subnet))
}

/// The subnets of all interfaces.
pub(super) fn own_subnets() -> Vec<Cidr> {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let subnet = |interface: nix::ifaddrs::InterfaceAddress| {
        let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| Some(storage?.as_sockaddr_in()?.ip());
        Some(Cidr::from_mask(ip(interface.address)?, ip(interface.netmask)?))
    };
    interfaces.filter_map(subnet).filter(|subnet| subnet.prefix > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lan_is_the_known_hosts_and_the_own_subnets_that_hold_one() {
        // This node, a node behind a router, and the provisioner on a second NIC.
        let known = ["10.0.0.4", "10.0.9.5", "172.16.0.1"].map(|address| address.parse().unwrap());
        let subnets = ["10.0.0.4/24", "172.16.0.4/24", "192.168.1.4/24", "10.42.3.1/24"];
        let subnets = subnets.map(|subnet| subnet.parse::<Cidr>().unwrap());
        for (peer, who, expected) in [
            ("10.0.0.200", "a new provisioner beside the nodes", true),
            ("172.16.0.200", "a new provisioner beside the old one", true),
            ("10.0.9.5", "the routed node", true),
            ("127.0.0.1", "this node", true),
            ("10.0.9.6", "a neighbour of the routed node", false),
            ("192.168.1.7", "a host on the Wi-Fi", false),
            ("10.42.3.7", "a pod on this node", false),
            ("203.0.113.7", "the internet", false),
        ] {
            assert_eq!(is_in_lan(peer.parse().unwrap(), &known, || subnets.into()), expected, "{who}");
        }
    }
}
