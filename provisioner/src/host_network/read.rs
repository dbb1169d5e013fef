//! Takes a snapshot of the calling thread's network namespace.

use super::lan::Lan;
use super::netlink::Netlink;
use super::snapshot::{HostNetwork, SourceCheck};
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

/// Reads links, addresses and routes, and looks up the paths to `destinations`.
pub fn read_host_network(destinations: &[Ipv4Addr]) -> io::Result<HostNetwork> {
    let mut netlink = Netlink::open()?;
    let mut links = netlink.list_links()?;
    for link in links.iter_mut().filter(|link| link.uses_arp && !link.addresses.is_empty()) {
        link.is_wireless = Path::new("/sys/class/net").join(&link.name).join("wireless").exists();
        link.source_check = read_source_check(&link.name);
    }
    let routes = netlink.list_routes()?;
    let paths =
        destinations.iter().map(|to| (*to, netlink.look_up_path(Ipv4Addr::UNSPECIFIED, *to))).collect();
    // A kernel may be built without policy routing.
    let rule_destinations = netlink.list_rule_destinations().unwrap_or_default();
    Ok(HostNetwork { links, routes, rule_destinations, paths })
}

/// Takes a snapshot that has the paths of replies to the LAN behind `interface`. See [`Lan::new`] for `neighbours`.
pub fn read_lan(interface: &str, neighbours: &[Ipv4Addr]) -> io::Result<Lan> {
    let mut lan = Lan::new(read_host_network(&[])?, interface, neighbours);
    if let Some(own) = lan.address() {
        let mut netlink = Netlink::open()?;
        for to in lan.sample_addresses() {
            lan.host.paths.insert(to, netlink.look_up_path(own.address, to));
        }
    }
    Ok(lan)
}

/// Whether `peer` is in the LAN, or behind one of its routers.
pub fn is_reached_through(lan: &Lan, peer: Ipv4Addr) -> bool {
    let look_up = || Netlink::open().ok()?.look_up_path(lan.address()?.address, peer);
    lan.contains(peer) || look_up().is_some_and(|link| lan.has_port(link))
}

fn read_source_check(interface: &str) -> SourceCheck {
    let read = |name: &str| {
        let text = std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter")).ok()?;
        text.trim().parse::<u8>().ok()
    };
    // The kernel uses the higher value.
    match read("all").max(read(interface)) {
        None | Some(0) => SourceCheck::Off,
        Some(1) => SourceCheck::Strict,
        Some(_) => SourceCheck::Loose,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_seen_with_its_address_and_mtu() {
        let host = read_host_network(&[]).unwrap();
        let lo = host.link_named("lo").unwrap();
        assert!(lo.works() && !lo.uses_arp && lo.mtu >= 1500, "{lo:?}");
        assert!(lo.addresses.contains(&"127.0.0.1/8".parse().unwrap()), "{lo:?}");
    }
}
