//! Decides what each server's sockets are bound to. Pure.
//!
//! A socket that is bound to a link ignores the routes, but misses packets that arrive on a second port. One that is
//! bound to an address receives from all ports, but its TCP replies follow the routes, even into a VPN.

use crate::host_network::lan::Lan;
use crate::host_network::snapshot::{Link, LinkIndex};
use std::net::Ipv4Addr;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Binding {
    Everywhere,
    /// The index tells a replugged adapter from its predecessor.
    Link {
        name: String,
        index: LinkIndex,
    },
    Address(Ipv4Addr),
}

/// What a port receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Broadcasts, which reach every port and must be answered once.
    Dhcp,
    /// Broadcasts and replies of a second provisioner.
    Beacon,
    /// The unicast of PXE and TFTP.
    BootUdp,
    Http,
    /// Machines, and operators on this host and elsewhere.
    Api,
}

impl Traffic {
    pub(super) fn choose_bindings(self, lan: &Lan) -> Vec<Binding> {
        if lan.address().is_none() {
            return vec![self.plain_binding(lan)];
        }
        let bind_link = |link: &Link| Binding::Link { name: link.name.clone(), index: link.index };
        match (self, lan.find_detour()) {
            (Self::Dhcp, _) => lan.reply_link().into_iter().map(bind_link).collect(),
            (Self::Beacon, _) | (Self::Http, Some(_)) => lan.ports().map(bind_link).collect(),
            (Self::Api, Some(_)) => {
                lan.host.links.iter().filter(|link| link.master.is_none()).map(bind_link).collect()
            }
            (Self::BootUdp | Self::Http, _) if lan.other_arp_links().next().is_some() => {
                lan.own_addresses().into_iter().map(Binding::Address).collect()
            }
            (Self::BootUdp | Self::Http | Self::Api, _) => vec![self.plain_binding(lan)],
        }
    }

    /// The binding on a host with one port and ordinary routes.
    pub(super) fn plain_binding(self, lan: &Lan) -> Binding {
        match self {
            Self::Api => Binding::Everywhere,
            Self::Dhcp | Self::Beacon | Self::BootUdp | Self::Http => Binding::Link {
                name: lan.interface.clone(),
                index: lan.link().map(|link| link.index).unwrap_or_default(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_network::testing::lan;

    #[test]
    fn a_second_port_needs_addresses_and_a_detour_needs_links() {
        use Traffic::{Api, Beacon, BootUdp, Dhcp, Http};
        for (other, route, expected) in [
            ("wg0 10.8.0.1/24", "", ["eth0", "eth0", "eth0", "eth0", "*"]),
            ("wg0 10.8.0.1/24", "10.0.0.0/24 wg0", ["eth0", "eth0", "eth0", "eth0", "eth0 wg0"]),
            ("eth1 10.1.0.9/24", "", ["eth0", "eth0", ".2", ".2", "*"]),
            ("wlan0 10.0.0.3/24", "", ["eth0", "eth0 wlan0", ".2 .3", ".2 .3", "*"]),
            (
                "eth1 10.0.0.3/24, wg0",
                "0.0.0.0/0 wg0",
                ["eth0", "eth0 eth1", ".2 .3", "eth0 eth1", "eth0 eth1 wg0"],
            ),
        ] {
            let lan = lan(&format!("eth0 10.0.0.2/24, {other}"), route);
            let describe = |binding| match binding {
                Binding::Everywhere => "*".into(),
                Binding::Link { name, .. } => name,
                Binding::Address(own) => format!(".{}", own.octets()[3]),
            };
            let chosen = [Dhcp, Beacon, BootUdp, Http, Api].map(|traffic| {
                Vec::from_iter(traffic.choose_bindings(&lan).into_iter().map(describe)).join(" ")
            });
            assert_eq!(chosen, expected, "{other}; {route}");
        }
    }
}
