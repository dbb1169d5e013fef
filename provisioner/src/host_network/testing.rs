//! Builds snapshots for tests.

use super::lan::Lan;
use super::snapshot::{HostNetwork, Link, LinkIndex, Route};
use muster_protocol::ids::Cidr;
use std::net::Ipv4Addr;

/// Takes lists of `NAME ADDRESS...` and of `NETWORK LINK [GATEWAY]`, separated by commas. `wg*` is a tunnel.
pub(crate) fn host(links: &str, routes: &str) -> HostNetwork {
    let mut host = HostNetwork::default();
    for (index, words) in (1..).zip(split_list(links)) {
        host.links.push(Link {
            index: LinkIndex(index),
            name: words[0].into(),
            is_up: true,
            has_carrier: true,
            uses_arp: !words[0].starts_with("wg"),
            is_wireless: words[0].starts_with("wlan"),
            addresses: words[1..].iter().copied().map(parse_network).collect(),
            ..Link::default()
        });
    }
    for words in split_list(routes) {
        let link = host.link_named(words[1]).map(|link| link.index);
        let gateway = words.get(2).map(|gateway| gateway.parse().unwrap());
        host.routes.push(Route { destination: parse_network(words[0]), gateway, link });
    }
    host
}

/// The LAN behind eth0, with its paths.
pub(crate) fn lan(links: &str, routes: &str) -> Lan {
    let mut lan = Lan::new(host(links, routes), "eth0", &[]);
    lan.sample_addresses().into_iter().for_each(|to| look_up_path(&mut lan.host, to));
    lan
}

/// The first matching route wins, as if each had a policy rule. The networks of the links come last.
pub(crate) fn look_up_path(host: &mut HostNetwork, to: Ipv4Addr) {
    let route = host
        .routes
        .iter()
        .copied()
        .chain(host.reached_networks())
        .find(|route| route.destination.contains(to));
    host.paths.insert(to, route.and_then(|route| route.link));
}

fn split_list(list: &str) -> impl Iterator<Item = Vec<&str>> {
    list.split_terminator(',').map(|item| item.split_whitespace().collect())
}

fn parse_network(text: &str) -> Cidr {
    let (address, prefix) = text.split_once('/').unwrap();
    Cidr { address: address.parse().unwrap(), prefix: prefix.parse().unwrap() }
}
