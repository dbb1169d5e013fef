//! Finds those of this host's network settings that also work for the nodes.

use crate::host_network::lan::{Lan, has_room_for_machines};
use crate::host_network::read::read_host_network;
use crate::host_network::snapshot::HostNetwork;
use anyhow::Context;
use muster_protocol::ids::Cidr;
use std::net::Ipv4Addr;

/// A local resolver puts its own address into the first file, and the real servers into one of the others.
const RESOLVER_FILES: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];
/// Only Tailscale's daemon answers here. While it is down, the default route seems to lead there.
const MAGIC_DNS: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 100);

/// An interface with a link and an IPv4 address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) address: Cidr,
    pub(super) gateway: Option<Ipv4Addr>,
    pub(super) is_wireless: bool,
    /// This host's name servers that machines behind the interface reach too, or else the gateway.
    pub(super) dns: Vec<Ipv4Addr>,
    /// The paths in its snapshot are those to all name servers of this host.
    pub(super) lan: Lan,
}

pub(super) fn read_interfaces() -> anyhow::Result<Vec<Interface>> {
    let name_servers =
        RESOLVER_FILES.map(|file| parse_name_servers(&std::fs::read(file).unwrap_or_default()));
    let host =
        read_host_network(&name_servers.concat()).context("cannot read this host's addresses and routes")?;
    Ok(list_interfaces(&host, &name_servers))
}

fn list_interfaces(host: &HostNetwork, name_servers: &[Vec<Ipv4Addr>]) -> Vec<Interface> {
    let working = host.links.iter().filter(|link| link.works());
    working
        .filter_map(|link| {
            let lan = Lan::new(host.clone(), &link.name, &[]);
            let address = lan.address().filter(|own| has_room_for_machines(*own))?;
            let gateway = host.gateway_in(address);
            let mut usable = name_servers.iter().map(|servers| keep_usable_servers(&lan, servers));
            let dns = usable.find(|servers| !servers.is_empty()).unwrap_or_else(|| Vec::from_iter(gateway));
            Some(Interface {
                name: link.name.clone(),
                address,
                gateway,
                is_wireless: link.is_wireless,
                dns,
                lan,
            })
        })
        .collect()
}

/// The wired interface with a default route, or else the only wired one. `None` if equal ones lead to different LANs.
pub(super) fn best(interfaces: &[Interface]) -> Option<&Interface> {
    let rank = |interface: &Interface| {
        let is_local =
            ["docker", "br-", "virbr", "lxc", "lxd", "incus", "podman", "cni", "tun", "tap", "wg", "zt"]
                .iter()
                .any(|prefix| interface.name.starts_with(prefix));
        let is_ethernet = interface.lan.link().is_some_and(|link| link.uses_arp);
        (is_ethernet, !is_local, !interface.is_wireless, interface.gateway.is_some())
    };
    let highest = interfaces.iter().map(rank).max()?;
    let equals = interfaces.iter().filter(|interface| rank(interface) == highest);
    // The kernel lists default routes in the order of their metrics.
    let route_order = |Interface { lan, .. }: &&Interface| {
        let mut defaults = lan.host.routes.iter().filter(|route| route.destination.prefix == 0);
        defaults.position(|route| route.link == lan.link().map(|link| link.index)).unwrap_or(usize::MAX)
    };
    let first = equals.clone().min_by_key(route_order)?;
    equals.clone().all(|other| first.address.contains(other.address.address)).then_some(first)
}

/// What pods and Services should not hide: this host's networks, routes and name servers.
pub(super) fn list_used_networks(host: &HostNetwork) -> Vec<Cidr> {
    let name_servers = host.paths.keys().map(|address| Cidr { address: *address, prefix: 32 });
    host.named_networks().chain(name_servers).collect()
}

fn parse_name_servers(resolv_conf: &[u8]) -> Vec<Ipv4Addr> {
    let text = String::from_utf8_lossy(resolv_conf);
    text.lines()
        .filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok())
        .collect()
}

/// A server at this host's own address in the LAN, such as Pi-hole, stays: the machines reach it too.
fn keep_usable_servers(lan: &Lan, servers: &[Ipv4Addr]) -> Vec<Ipv4Addr> {
    let mut usable = Vec::new();
    for &server in servers {
        let is_near = lan.address().is_some_and(|own| own.contains(server));
        // The machines have no address in a second network on the same link.
        let is_routed = !lan.contains(server)
            && lan.host.paths.get(&server).copied().flatten().is_some_and(|link| lan.has_port(link));
        let is_special = server == MAGIC_DNS || server.is_link_local() || server.is_loopback();
        if (is_near || is_routed) && !is_special && !usable.contains(&server) {
            usable.push(server);
        }
    }
    // The C library asks no more than three.
    usable.truncate(3);
    usable
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_network::testing::{host, look_up_path};

    #[test]
    fn only_name_servers_behind_the_lan_are_proposed() {
        let links = "eth0 10.9.0.5/24 10.0.0.2/24, wlan0 10.0.0.3/24, wg0, docker0 172.17.0.1/16";
        let routes = "100.77.0.0/16 wg0, 172.17.0.0/16 docker0, 0.0.0.0/0 wlan0 10.0.0.1";
        // A `|` begins the next file.
        for (files, expected) in [
            ("100.77.12.40 172.17.0.2 10.9.0.1 169.254.1.1 100.100.100.100 fe80::1", "[10.0.0.1]"),
            ("100.77.12.40 10.0.0.53 192.0.2.53 10.0.0.53", "[10.0.0.53, 192.0.2.53]"),
            ("10.0.0.2", "[10.0.0.2]"),
            ("127.0.0.53|100.77.12.40 10.0.0.53", "[10.0.0.53]"),
        ] {
            let parse = |file: &str| {
                let lines = format!(" {file}").replace(' ', " # comment\nnameserver\t");
                parse_name_servers(&[b"# b\xfcro", lines.as_bytes()].concat())
            };
            let servers: Vec<_> = files.split('|').map(parse).collect();
            let mut host = host(links, routes);
            servers.concat().into_iter().for_each(|server| look_up_path(&mut host, server));
            assert_eq!(format!("{:?}", list_interfaces(&host, &servers)[0].dns), expected, "{files}");
        }
    }

    #[test]
    fn a_wired_interface_is_proposed_unless_two_lans_are_equal() {
        for (links, default, proposed) in [
            ("wlan0 10.0.0.2/24, eth0 10.1.0.2/24, docker0 172.17.0.1/16", "wlan0", Some("eth0")),
            ("eth0 10.1.0.2/24, eth1 10.0.0.2/24", "eth1", Some("eth1")),
            ("eth0 10.0.0.3/24, eth1 10.0.0.2/24", "eth1", Some("eth1")),
            ("wlan0 10.0.0.2/24, docker0 172.17.0.1/16", "wlan0", Some("wlan0")),
            ("eth0 10.1.0.2/24, eth1 10.2.0.2/24", "none", None),
            ("", "none", None),
        ] {
            let interfaces = list_interfaces(&host(links, &format!("0.0.0.0/0 {default} 10.0.0.1")), &[]);
            assert_eq!(best(&interfaces).map(|interface| &*interface.name), proposed, "{links}");
        }
    }
}
