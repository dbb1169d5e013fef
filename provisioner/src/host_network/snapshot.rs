//! This host's links, IPv4 addresses and routes at one moment.

use muster_protocol::ids::Cidr;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostNetwork {
    pub links: Vec<Link>,
    /// The unicast routes of all tables.
    pub routes: Vec<Route>,
    /// The destinations that policy rules single out.
    pub rule_destinations: Vec<Cidr>,
    /// The link that the kernel chose for each address that was looked up, after all policy rules. `None`: unreachable.
    pub paths: BTreeMap<Ipv4Addr, Option<LinkIndex>>,
}

/// The kernel's number of a link. A replugged adapter gets a new one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkIndex(pub u32);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Link {
    pub index: LinkIndex,
    pub name: String,
    pub is_up: bool,
    /// Whether the cable is plugged in and the other end is on.
    pub has_carrier: bool,
    /// True for Ethernet, Wi-Fi and bridges, and false for loopback and tunnels.
    pub uses_arp: bool,
    pub is_wireless: bool,
    /// The bridge or bond that receives all its packets.
    pub master: Option<LinkIndex>,
    /// The link on which a macvlan or VLAN was created.
    pub parent: Option<LinkIndex>,
    pub mtu: u32,
    pub source_check: SourceCheck,
    /// Leased addresses come first.
    pub addresses: Vec<Cidr>,
}

/// The sysctl `rp_filter`: which route to its sender an incoming packet needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SourceCheck {
    #[default]
    Off,
    /// A route through the link on which it arrived.
    Strict,
    /// Any route.
    Loose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub destination: Cidr,
    pub gateway: Option<Ipv4Addr>,
    /// `None` for a route with several next hops.
    pub link: Option<LinkIndex>,
}

impl HostNetwork {
    pub fn link_named(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    pub fn link_at(&self, index: LinkIndex) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    /// The gateway of a default route in this network. Wi-Fi may have that route although the cable is in the same LAN.
    pub fn gateway_in(&self, network: Cidr) -> Option<Ipv4Addr> {
        let defaults = self.routes.iter().filter(|route| route.destination.prefix == 0);
        defaults.filter_map(|route| route.gateway).find(|gateway| network.contains(*gateway))
    }

    /// The networks in which this host has an address or a route. Routes wider than a /8 are left out, because VPNs
    /// use them as default routes.
    pub fn reached_networks(&self) -> impl Iterator<Item = Route> {
        let attached = self.links.iter().flat_map(|link| {
            link.addresses.iter().map(|own| Route {
                destination: *own,
                gateway: None,
                link: Some(link.index),
            })
        });
        attached.chain(self.routes.iter().copied()).filter(|route| route.destination.prefix >= 8)
    }

    /// The same networks, and the destinations of policy rules.
    pub fn named_networks(&self) -> impl Iterator<Item = Cidr> {
        self.reached_networks().map(|route| route.destination).chain(self.rule_destinations.iter().copied())
    }
}

impl Link {
    pub fn works(&self) -> bool {
        self.is_up && self.has_carrier && self.master.is_none() && !self.addresses.is_empty()
    }
}
