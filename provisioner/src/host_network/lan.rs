//! How this host is connected to the machines: by which address, through which ports, and where its routes send replies.

use super::snapshot::{HostNetwork, Link, LinkIndex, SourceCheck};
use muster_protocol::ids::Cidr;
use muster_protocol::k3s::networks::Range;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// A snapshot, seen from the provisioning interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lan {
    pub host: HostNetwork,
    pub interface: String,
    /// The interface's addresses, beginning with the one that machines are told.
    pub addresses: Vec<Cidr>,
}

/// A route that leads packets for the LAN away from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Detour<'a> {
    /// One of the affected addresses.
    pub to: Ipv4Addr,
    /// `None` if the route discards the packets.
    pub through: Option<&'a Link>,
}

impl Lan {
    /// `neighbours` are addresses that are known to be in the machines' network.
    pub fn new(host: HostNetwork, interface: &str, neighbours: &[Ipv4Addr]) -> Self {
        let mut addresses = host.link_named(interface).map(|link| link.addresses.clone()).unwrap_or_default();
        addresses.sort_by_key(|own| {
            let known = neighbours.iter().filter(|neighbour| own.contains(**neighbour)).count();
            Reverse((has_room_for_machines(*own), known, host.gateway_in(*own).is_some()))
        });
        Self { host, interface: interface.into(), addresses }
    }

    pub fn link(&self) -> Option<&Link> {
        self.host.link_named(&self.interface)
    }

    /// The bridge or bond that the interface is a part of.
    pub fn master(&self) -> Option<&Link> {
        self.host.link_at(self.link()?.master?)
    }

    /// The address in boot answers and beacons.
    pub fn address(&self) -> Option<Cidr> {
        self.addresses.first().copied()
    }

    /// Whether the interface reaches this address without a router.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.addresses.iter().any(|own| own.contains(address))
    }

    /// The interface, and then the other working links in its network, such as Wi-Fi beside a cable.
    pub fn ports(&self) -> impl Iterator<Item = &Link> {
        let is_in_network = |other: &Cidr| self.address().is_some_and(|own| own.contains(other.address));
        let others = self
            .other_arp_links()
            .filter(move |link| link.works() && link.addresses.iter().any(is_in_network));
        self.link().into_iter().chain(others)
    }

    pub fn has_port(&self, index: LinkIndex) -> bool {
        self.ports().any(|port| port.index == index)
    }

    /// This host's addresses in the LAN, on all ports.
    pub fn own_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let all = self.ports().flat_map(|port| &port.addresses).map(|own| own.address);
        all.filter(|own| self.contains(*own)).collect()
    }

    /// Linux answers ARP requests for any of its addresses on any link. So if one of these links is on the same switch,
    /// whatever its own address, machines may send to it.
    pub fn other_arp_links(&self) -> impl Iterator<Item = &Link> {
        self.host
            .links
            .iter()
            .filter(|link| link.uses_arp && link.master.is_none() && link.name != self.interface)
    }

    /// The addresses whose paths stand for the whole LAN: some at each end of it, and of every route or rule into it.
    pub fn sample_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let Some(own) = self.address().filter(|own| has_room_for_machines(*own)) else {
            return BTreeSet::new();
        };
        let lan = Range::of(own.address, own.prefix);
        let ends = self.host.named_networks().flat_map(|network| {
            let Range { first, last } = Range::of(network.address, network.prefix);
            [first.to_bits(), first.to_bits().saturating_add(1), last.to_bits().saturating_sub(1)]
        });
        let is_own = |address| {
            self.host.links.iter().flat_map(|link| &link.addresses).any(|own| own.address == address)
        };
        ends.map(Ipv4Addr::from_bits)
            .filter(|end| lan.first < *end && *end < lan.last && !is_own(*end))
            .collect()
    }

    pub fn find_detour(&self) -> Option<Detour<'_>> {
        let (to, path) = self.paths().find(|(_, path)| !path.is_some_and(|link| self.has_port(link)))?;
        Some(Detour { to, through: path.and_then(|index| self.host.link_at(index)) })
    }

    /// Another port, if the routes send everything for the LAN through it instead of the interface.
    pub fn preferred_port(&self) -> Option<&Link> {
        self.paths().next()?;
        self.ports().skip(1).find(|port| self.paths().all(|(_, path)| path == Some(port.index)))
    }

    /// The link for UDP replies to one machine. The machine then sends to that link, so it must pass `rp_filter`.
    pub fn reply_link(&self) -> Option<&Link> {
        let link = self.link()?;
        Some(self.preferred_port().filter(|_| link.source_check == SourceCheck::Strict).unwrap_or(link))
    }

    fn paths(&self) -> impl Iterator<Item = (Ipv4Addr, Option<LinkIndex>)> {
        self.host.paths.iter().map(|(to, path)| (*to, *path)).filter(|(to, _)| self.contains(*to))
    }
}

/// False for loopback, for the link-local address of a host without a lease, and for a single address such as a virtual IP.
pub fn has_room_for_machines(own: Cidr) -> bool {
    !own.address.is_loopback() && !own.address.is_link_local() && own.prefix <= 30
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_network::testing::{host, lan};

    #[test]
    fn the_address_is_the_one_in_the_network_of_the_machines_or_the_gateway() {
        for (addresses, neighbour, expected) in [
            ("10.9.0.5/24 10.0.0.2/24", "", "10.0.0.2/24"),
            ("10.0.0.2/24 10.9.0.5/24", "10.9.0.11", "10.9.0.5/24"),
            ("169.254.3.3/16 10.9.0.53/32 10.9.0.5/24", "", "10.9.0.5/24"),
            ("10.0.0.2/24 10.0.0.3/24", "10.0.0.11", "10.0.0.2/24"),
        ] {
            let host = host(&format!("eth0 {addresses}"), "0.0.0.0/0 eth0 10.0.0.1");
            let lan = Lan::new(host, "eth0", neighbour.parse().ok().as_slice());
            assert_eq!(lan.address().unwrap().to_string(), expected, "{addresses}");
        }
    }

    #[test]
    fn a_route_to_any_part_of_the_lan_through_another_network_is_a_detour() {
        for (route, expected) in [
            ("", None),
            ("10.0.0.0/24 wlan0", None),
            ("10.5.0.0/16 wg0", None),
            ("10.0.0.0/24 wg0", Some("wg0")),
            ("10.0.0.64/28 wg0", Some("wg0")),
            ("10.0.0.77/32 eth1", Some("eth1")),
            ("0.0.0.0/0 wg0", Some("wg0")),
        ] {
            let lan = lan("eth0 10.0.0.2/24, wlan0 10.0.0.3/24, wg0 10.0.0.200/32, eth1 10.1.0.1/24", route);
            assert_eq!(
                lan.find_detour().map(|detour| detour.through.unwrap().name.as_str()),
                expected,
                "{route}"
            );
        }
    }

    #[test]
    fn replies_leave_through_the_cable_unless_rp_filter_drops_what_returns() {
        let mut lan = lan("eth0 10.0.0.2/24, wlan0 10.0.0.3/24", "10.0.0.0/24 wlan0");
        assert_eq!(lan.reply_link().unwrap().name, "eth0");
        lan.host.links[0].source_check = SourceCheck::Strict;
        assert_eq!(lan.reply_link().unwrap().name, "wlan0");
    }
}
