//! Finds this host's network settings.

use crate::doctor::interface::links;
use muster_protocol::ids::Cidr;
use std::net::Ipv4Addr;
use std::path::Path;

/// An interface with a link and an IPv4 address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) address: Cidr,
    /// That of its default route.
    pub(super) gateway: Option<Ipv4Addr>,
    pub(super) is_wireless: bool,
}

pub(super) fn interfaces() -> Vec<Interface> {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let usable = links().into_iter().filter(|link| link.works() && link.master.is_none());
    usable
        .filter_map(|link| {
            let is_routable = |own: &&Cidr| !own.address.is_loopback() && !own.address.is_link_local();
            let address = *link.addresses.iter().filter(is_routable).find(|own| own.prefix <= 30)?;
            let is_wireless = Path::new("/sys/class/net").join(&link.name).join("wireless").exists();
            let gateway = gateway(&routes, &link.name).filter(|gateway| address.contains(*gateway));
            Some(Interface { name: link.name, address, gateway, is_wireless })
        })
        .collect()
}

/// The wired interface with a default route, or else the only wired one. `None` if that is ambiguous.
pub(super) fn best(interfaces: &[Interface]) -> Option<&Interface> {
    let rank = |interface: &Interface| {
        let is_local = ["docker", "br-", "virbr", "lxc", "lxd", "incus", "podman", "cni", "tun", "wg"]
            .iter()
            .any(|prefix| interface.name.starts_with(prefix));
        (!is_local, !interface.is_wireless, interface.gateway.is_some())
    };
    let highest = interfaces.iter().map(rank).max()?;
    let mut best = interfaces.iter().filter(|interface| rank(interface) == highest);
    best.next().filter(|_| best.next().is_none())
}

/// `/proc/net/route` has addresses as hexadecimal numbers in the host's byte order.
fn gateway(routes: &str, interface: &str) -> Option<Ipv4Addr> {
    routes.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, "00000000", gateway, _, _, _, _, "00000000", ..] if name == interface => {
            Some(u32::from_str_radix(gateway, 16).ok()?.to_ne_bytes().into())
        }
        _ => None,
    })
}

/// systemd-resolved puts its own address into `/etc/resolv.conf`, and the real servers into the other file.
pub(super) fn name_servers() -> Vec<Ipv4Addr> {
    let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
    let mut found =
        files.iter().map(|file| reachable_servers(&std::fs::read_to_string(file).unwrap_or_default()));
    found.find(|servers| !servers.is_empty()).unwrap_or_default()
}

/// Leaves out those that only this host reaches.
fn reachable_servers(resolv_conf: &str) -> Vec<Ipv4Addr> {
    const TAILSCALE: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 100);
    let named =
        resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    let is_own = |server: &Ipv4Addr| server.is_loopback() || server.is_unspecified() || *server == TAILSCALE;
    named.filter_map(|text| text.parse().ok()).filter(|server| !is_own(server)).take(3).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_is_that_of_the_interfaces_default_route() {
        let hex = |address: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(address));
        let routes = format!(
            "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
             eth0\t00000000\t{}\t0003\t0\t0\t0\t00000080\t0\t0\t0\n\
             eth0\t00000000\t{}\t0003\t0\t0\t100\t00000000\t0\t0\t0\n",
            hex([10, 8, 0, 1]),
            hex([192, 168, 1, 1])
        );
        assert_eq!(gateway(&routes, "eth0"), Some(Ipv4Addr::new(192, 168, 1, 1)));
        assert_eq!(gateway(&routes, "eth1"), None);
    }

    #[test]
    fn name_servers_that_only_this_host_reaches_are_left_out() {
        let text = "# nameserver 1.1.1.1\nnameserver 127.0.0.53\nnameserver fe80::1\nnameserver\t10.0.0.1 # router\nnameserver 100.100.100.100\n";
        assert_eq!(reachable_servers(text), [Ipv4Addr::new(10, 0, 0, 1)]);
    }

    #[test]
    fn a_wired_interface_is_proposed_unless_two_are_equal() {
        // A `*` marks a default route.
        for (names, proposed) in [
            ("wlan0* eth0 docker0", Some("eth0")),
            ("eth0 eth1*", Some("eth1")),
            ("wlan0* docker0", Some("wlan0")),
            ("eth0 eth1", None),
            ("", None),
        ] {
            let interface = |name: &str| Interface {
                name: name.trim_end_matches('*').into(),
                address: "10.0.0.9/24".parse().unwrap(),
                gateway: name.ends_with('*').then_some(Ipv4Addr::new(10, 0, 0, 1)),
                is_wireless: name.starts_with("wlan"),
            };
            let interfaces: Vec<_> = names.split_whitespace().map(interface).collect();
            assert_eq!(best(&interfaces).map(|interface| &*interface.name), proposed, "{names}");
        }
    }
}
