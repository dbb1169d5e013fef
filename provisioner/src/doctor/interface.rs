//! Checks the interface to the machines: does it exist, is it up, has it a link, and is it in their network?

use super::{Finding, FixedAddress};
use crate::serve::link::master;
use muster_protocol::ids::Cidr;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

const CHECK: &str = "interface";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkFacts {
    pub name: String,
    pub up: bool,
    /// Whether the cable is plugged in and the other end is on.
    pub carrier: bool,
    /// The bridge or bond that it is a part of.
    pub master: Option<String>,
    pub addresses: Vec<Cidr>,
}

impl LinkFacts {
    pub fn works(&self) -> bool {
        self.up && self.carrier && !self.addresses.is_empty()
    }
}

pub fn links() -> Vec<LinkFacts> {
    let mut links: Vec<LinkFacts> = Vec::new();
    for entry in getifaddrs().into_iter().flatten() {
        let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| Some(storage?.as_sockaddr_in()?.ip());
        let address = ip(entry.address).zip(ip(entry.netmask)).map(|(own, mask)| Cidr::from_mask(own, mask));
        match links.iter_mut().find(|link| link.name == entry.interface_name) {
            Some(link) => link.addresses.extend(address),
            None => links.push(LinkFacts {
                up: entry.flags.contains(InterfaceFlags::IFF_UP),
                carrier: entry.flags.contains(InterfaceFlags::IFF_RUNNING),
                master: master(&entry.interface_name),
                name: entry.interface_name,
                addresses: address.into_iter().collect(),
            }),
        }
    }
    links
}

pub(super) fn judge(interface: &str, links: &[LinkFacts], fixed: &[FixedAddress]) -> Finding {
    let Some(link) = links.iter().find(|link| link.name == interface) else {
        let others: Vec<&str> =
            links.iter().map(|link| link.name.as_str()).filter(|name| *name != "lo").collect();
        return Finding::problem(
            CHECK,
            format!("there is no interface `{interface}`; this host has {}", others.join(", ")),
            "correct `interface` in cluster.toml",
        );
    };
    if let Some(master) = &link.master {
        return Finding::problem(
            CHECK,
            format!("{interface} belongs to {master}, which receives all its packets"),
            format!("set interface = \"{master}\" in cluster.toml"),
        );
    }
    if !link.up {
        return Finding::problem(
            CHECK,
            format!("{interface} is down"),
            format!("ip link set {interface} up"),
        );
    }
    if !link.carrier {
        return Finding::problem(
            CHECK,
            format!("{interface} has no link"),
            "plug in its cable, and check that the switch is on",
        );
    }
    let Some(own) = link.addresses.first() else {
        return Finding::problem(
            CHECK,
            format!("{interface} has no IPv4 address"),
            format!(
                "give it a static address in the machines' network: ip addr add ADDRESS/24 dev {interface}"
            ),
        );
    };
    let elsewhere = |machine: &&FixedAddress| {
        let same = |own: &Cidr| own.contains(machine.address.address) && own.prefix == machine.address.prefix;
        !machine.is_external && !link.addresses.iter().any(same)
    };
    if let Some(far) = fixed.iter().find(elsewhere) {
        return Finding::problem(
            CHECK,
            format!("{interface} has {own}, but {} has {} in another network", far.name, far.address),
            "correct `address` in cluster.toml, or the address of this host",
        );
    }
    Finding::ok(CHECK, format!("{interface} is up with {own}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;
    use crate::doctor::tests::declared;

    fn link(up: bool, carrier: bool, address: &str) -> LinkFacts {
        let addresses = address.parse().into_iter().collect();
        LinkFacts { name: "eth0".into(), up, carrier, master: None, addresses }
    }

    #[test]
    fn each_fault_of_the_interface_has_its_own_words() {
        for (link, address, words) in [
            (link(false, false, ""), "10.0.0.9/24", "eth0 is down"),
            (link(true, false, "10.0.0.1/24"), "10.0.0.9/24", "has no link"),
            (link(true, true, ""), "10.0.0.9/24", "has no IPv4 address"),
            (link(true, true, "10.0.0.1/24"), "10.0.1.9/24", "another network"),
            (link(true, true, "10.0.0.1/24"), "10.0.0.9/16", "another network"),
        ] {
            let finding = judge("eth0", &[link], &declared(address));
            assert!(finding.result == Level::Problem && finding.what.contains(words), "{finding:?}");
            assert!(finding.next.is_some());
        }
        let port = LinkFacts { master: Some("br0".into()), ..link(true, true, "") };
        let finding = judge("eth0", &[port], &[]);
        assert_eq!(finding.next.as_deref(), Some("set interface = \"br0\" in cluster.toml"));
        let finding = judge("eth1", &[link(true, true, "")], &[]);
        assert_eq!(finding.what, "there is no interface `eth1`; this host has eth0");
        assert_eq!(
            judge("eth0", &[link(true, true, "10.0.0.1/24")], &declared("10.0.0.9/24")).result,
            Level::Ok
        );
    }

    #[test]
    fn loopback_is_found() {
        let links = links();
        let lo = links.iter().find(|link| link.name == "lo").unwrap();
        assert!(lo.works() && lo.addresses.contains(&"127.0.0.1/8".parse().unwrap()), "{lo:?}");
    }
}
