//! Decides which of its addresses a DHCP node uses in the cluster. Pure.

use crate::net::route::OwnPort;
use crate::state::BootRecord;
use muster_protocol::ids::{Cidr, Mac};
use std::net::Ipv4Addr;

/// What systemd-networkd got from the DHCP server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) address: Ipv4Addr,
    pub(super) gateway: Option<Ipv4Addr>,
    pub(super) dns: Vec<Ipv4Addr>,
    pub(super) ntp: Vec<Ipv4Addr>,
}

impl Lease {
    /// Reads a lease file. systemd does not promise its format, so the container test `lease` checks the image's.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let list = |key: &str| -> Vec<Ipv4Addr> {
            let values = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            let words = values.flat_map(|value| value.trim_matches('"').split_whitespace());
            words.filter_map(|word| word.parse().ok()).collect()
        };
        let first = |key| list(key).first().copied();
        Some(Self {
            address: first("ADDRESS")?,
            gateway: first("ROUTER"),
            dns: list("DNS"),
            ntp: list("NTP"),
        })
    }
}

/// An address that a port has now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Assigned {
    pub(super) port: OwnPort,
    /// The lease of this address. PID 1's address has none until systemd-networkd has renewed it.
    pub(super) lease: Option<Lease>,
}

/// What the choice depends on, besides the addresses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation<'a> {
    /// Has the address and the port in use.
    pub(super) boot: &'a BootRecord,
    /// The ports that cluster.toml declares.
    pub(super) macs: &'a [Mac],
    /// The addresses of the servers and of the provisioner.
    pub(super) cluster: &'a [Ipv4Addr],
    /// The address in use has been missing for more than a moment.
    pub(super) is_lost: bool,
}

/// The address to use, or `None` if no port has a suitable one.
///
/// A new lease counts at once on the same port, and on a port that is the first one in the cluster's subnet. Any other
/// address counts only after the one in use is lost. A node never leaves the cluster's subnet for another port.
pub(super) fn choose<'a>(all: &'a [Assigned], now: Situation<'_>) -> Option<&'a Assigned> {
    let is_near = |cidr: Cidr| now.cluster.iter().any(|other| cidr.contains(*other));
    let was_near = now.boot.address.is_some_and(is_near);
    let rank = |Assigned { port, lease }: &Assigned| {
        let Cidr { address, prefix } = port.address;
        let (is_near, is_leased) = (is_near(port.address), lease.is_some());
        let is_same_port = port.mac.is_some() && port.mac == now.boot.mac;
        let is_in_use = now.boot.address.is_some_and(|used| used.address == address);
        // The pods' network has its own interfaces, and load balancers add /32 addresses to ours.
        let is_declared = is_same_port || port.mac.is_some_and(|mac| now.macs.contains(&mac));
        let is_ours = is_leased || (is_declared && prefix < 32 && !address.is_link_local());
        let may_follow = now.boot.address.is_none()
            || (is_leased && (is_same_port || (is_near && !was_near)))
            || (now.is_lost && (is_same_port || is_near || !was_near));
        (is_in_use || (is_ours && may_follow)).then_some((
            (is_leased && is_near),
            is_same_port,
            is_leased,
            is_in_use,
        ))
    };
    let ranked = all.iter().filter_map(|assigned| Some((rank(assigned)?, assigned)));
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, assigned)| assigned)
}

/// The boot record with this address. If the lease names no name server, the last known ones are better than none.
pub(super) fn with_address(boot: &BootRecord, Assigned { port, lease }: &Assigned) -> BootRecord {
    let dns = lease.as_ref().map(|lease| &lease.dns).filter(|dns| !dns.is_empty());
    BootRecord {
        interface: Some(port.name.clone()),
        mac: port.mac,
        // A record with any other prefix could not be read again.
        address: Some(Cidr { prefix: port.address.prefix.clamp(8, 30), ..port.address }),
        gateway: lease.as_ref().map_or(boot.gateway, |lease| lease.gateway),
        dns: dns.unwrap_or(&boot.dns).clone(),
        ..boot.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::a_boot;

    fn mac(port: u8) -> Mac {
        Mac([2, 0, 0, 0, 0, port])
    }

    /// Ports 0 and 1 are declared.
    fn plain(port: u8, cidr: &str) -> Assigned {
        let (address, prefix) = cidr.split_once('/').unwrap();
        let address = Cidr { address: address.parse().unwrap(), prefix: prefix.parse().unwrap() };
        Assigned { port: OwnPort { name: format!("eth{port}"), address, mac: Some(mac(port)) }, lease: None }
    }

    fn leased(port: u8, cidr: &str) -> Assigned {
        let assigned = plain(port, cidr);
        Assigned { lease: Lease::parse(&format!("ADDRESS={}", assigned.port.address.address)), ..assigned }
    }

    /// The choice at once and after the address is lost, for a node that uses this address of port 0.
    fn chosen(used: &str, all: &[Assigned]) -> [String; 2] {
        let boot = BootRecord { mac: Some(mac(0)), address: used.parse().ok(), ..a_boot() };
        let (macs, cluster) = (&[mac(0), mac(1)], &[Ipv4Addr::new(10, 77, 0, 11)]);
        [false, true].map(|is_lost| {
            let chosen = choose(all, Situation { boot: &boot, macs, cluster, is_lost });
            chosen.map_or("none".into(), |chosen| chosen.port.address.to_string())
        })
    }

    const OLD: &str = "10.77.0.150/24";
    const NEW: &str = "10.77.0.163/24";
    const FAR: &str = "192.168.9.5/24";

    #[test]
    fn a_late_or_new_lease_counts_at_once() {
        assert_eq!(chosen("", &[leased(1, NEW)]), [NEW, NEW]);
        assert_eq!(chosen(OLD, &[leased(0, NEW)]), [NEW, NEW]);
        assert_eq!(chosen(OLD, &[leased(0, NEW), plain(0, OLD)])[0], NEW, "PID 1's address is left over");
        assert_eq!(chosen(OLD, &[leased(0, FAR)]), [FAR, FAR], "the LAN was renumbered");
    }

    #[test]
    fn a_second_port_takes_over_only_after_the_first_has_lost_its_address() {
        assert_eq!(chosen(OLD, &[leased(0, OLD), leased(1, NEW)])[0], OLD);
        assert_eq!(chosen(OLD, &[plain(0, OLD), leased(1, NEW)])[0], OLD);
        assert_eq!(chosen(OLD, &[leased(1, NEW)]), ["none", NEW]);
    }

    #[test]
    fn the_cluster_s_subnet_goes_before_any_other() {
        assert_eq!(chosen(OLD, &[leased(1, FAR)]), ["none", "none"]);
        assert_eq!(chosen(FAR, &[leased(0, FAR), leased(1, NEW)])[0], NEW);
        assert_eq!(chosen("", &[leased(1, NEW), leased(0, FAR)])[0], NEW);
    }

    #[test]
    fn addresses_of_pods_and_load_balancers_never_count() {
        let others = [plain(7, "10.42.1.1/24"), plain(0, "10.77.0.240/32"), plain(0, "169.254.3.4/16")];
        assert_eq!(chosen("", &others), ["none", "none"]);
        assert_eq!(chosen(OLD, &others), ["none", "none"]);
        assert_eq!(chosen(OLD, &[plain(0, OLD), plain(0, NEW)])[0], OLD);
    }

    #[test]
    fn the_record_of_a_lease_without_a_subnet_can_be_read_again() {
        let boot = with_address(&a_boot(), &leased(0, "10.77.0.163/32"));
        assert_eq!(serde_json::from_slice::<BootRecord>(&serde_json::to_vec(&boot).unwrap()).unwrap(), boot);
    }

    #[test]
    fn a_lease_file_gives_what_it_has_and_nonsense_gives_nothing() {
        let text = "# This is private data.\nADDRESS=10.0.0.5\nSERVER_ADDRESS=10.0.0.9\nDNS=10.0.0.1 x 10.0.0.2\nDNR=1.1.1.1\n";
        let lease = Lease::parse(text).unwrap();
        assert_eq!((lease.address, lease.gateway), (Ipv4Addr::new(10, 0, 0, 5), None));
        assert_eq!(lease.dns, [1, 2].map(|last| Ipv4Addr::new(10, 0, 0, last)));
        assert_eq!(Lease::parse("ADDRESS=\nDNS=10.0.0.1"), None);
    }
}
