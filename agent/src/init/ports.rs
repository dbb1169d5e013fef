//! Decides which port gets which address, and which one is used. Pure.
//!
//! Every port with a link asks DHCP. An installed node with a declared address uses that one instead.

use muster_protocol::ids::{Cidr, Mac};
use muster_protocol::inventory::Nic;
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest;
use std::net::{IpAddr, Ipv4Addr};

/// The address of a port, and what came with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Address {
    pub cidr: Cidr,
    pub gateway: Option<Ipv4Addr>,
    pub dns: Vec<Ipv4Addr>,
    pub ntp: Vec<Ipv4Addr>,
}

/// One Ethernet port as the rest of PID 1 sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Port {
    pub name: String,
    pub mac: Mac,
    pub carrier: bool,
    pub address: Option<Address>,
    /// Another machine that uses the declared address, too.
    pub clash: Option<Mac>,
}

/// How a port gets its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressMode {
    Dhcp,
    Static,
    Unused,
}

/// The port through which `to` is reached: the one in the same subnet, else the first with an address, else
/// the first with a link.
pub(super) fn port_to(ports: &[Port], to: Option<IpAddr>) -> Option<&Port> {
    let leads = |port: &&Port| match (&port.address, to) {
        (Some(address), Some(IpAddr::V4(to))) => address.cidr.contains(to),
        (Some(_) | None, Some(_) | None) => false,
    };
    let mut ranked = [ports.iter().find(leads), ports.iter().find(|port| port.address.is_some())].into_iter();
    ranked.find_map(|port| port).or_else(|| ports.iter().find(|port| port.carrier)).or_else(|| ports.first())
}

/// The fastest port with a lease in the subnet of `to`. Of equally fast ones, the first.
pub(super) fn find_fastest(ports: &[Port], nics: &[Nic], to: IpAddr) -> Option<Mac> {
    let IpAddr::V4(to) = to else { return None };
    let near = ports.iter().filter(|port| port.address.as_ref().is_some_and(|it| it.cidr.contains(to)));
    near.map(|port| port.mac)
        .rev()
        .max_by_key(|mac| nics.iter().find(|nic| nic.mac == *mac).and_then(|nic| nic.speed_mbps))
}

/// The ports from which a DHCP node takes its address. An undeclared one that `is_late` has only gained its driver with an
/// update, so it counts only if no declared port exists.
pub(super) fn without_newcomers(
    mut ports: Vec<Port>,
    macs: &[Mac],
    is_late: impl Fn(&Port) -> bool,
) -> Vec<Port> {
    if ports.iter().any(|port| macs.contains(&port.mac)) {
        ports.retain(|port| macs.contains(&port.mac) || !is_late(port));
    }
    ports
}

/// How long the first declared port may take to get a link after it is switched on. 10GBASE-T needs several seconds.
pub(super) const LINK_MS: u64 = 8000;

/// Whether the port for the declared address is certain, `up_ms` after the ports were switched on. A later move
/// restarts k3s, so a faster second port must not win by a second.
pub(super) fn is_port_certain(declared: Option<&manifest::Network>, ports: &[Port], up_ms: u64) -> bool {
    let macs = declared.filter(|network| network.address.is_some()).map(|network| network.macs.as_slice());
    let mut found =
        macs.unwrap_or_default().iter().filter_map(|mac| ports.iter().find(|port| port.mac == *mac));
    match (found.next(), found.next()) {
        (Some(first), Some(_)) => up_ms >= LINK_MS || (first.carrier && first.address.is_some()),
        (Some(_) | None, Some(_) | None) => true,
    }
}

/// Where addresses come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Setup {
    /// Not known until the disks are read. Links are brought up already, because that takes seconds.
    Links,
    Dhcp,
    /// The declared address in the manifest of an installed node.
    Declared(manifest::Network),
    /// The same, unless another machine uses it. That may be its successor, or the machine that the disk is from.
    IfFree(manifest::Network),
}

impl Setup {
    /// `firmware_key` is the machine's own key, if the disk has another one. `moved_to` is the last machine that a
    /// manifest has accepted; one from a restored provisioner may lack it.
    pub(super) fn of(
        manifest: Option<&manifest::Manifest>,
        firmware_key: Option<Fingerprint>,
        moved_to: Option<Fingerprint>,
    ) -> Self {
        match manifest.filter(|manifest| manifest.network.address.is_some()) {
            Some(manifest) if firmware_key.is_some_and(|key| manifest.moved_to.or(moved_to) != Some(key)) => {
                Self::IfFree(manifest.network.clone())
            }
            Some(manifest) => Self::Declared(manifest.network.clone()),
            None => Self::Dhcp,
        }
    }

    /// The same for a node that may have been replaced.
    pub(super) fn giving_way(self) -> Self {
        match self {
            Self::Declared(network) => Self::IfFree(network),
            Self::Links | Self::Dhcp | Self::IfFree(_) => self,
        }
    }

    /// What applies once it is known whether another machine uses the declared address.
    pub(super) fn after_probe(&self, is_taken: bool) -> Self {
        if is_taken && matches!(self, Self::IfFree(_)) { Self::Dhcp } else { self.clone() }
    }

    /// The network for systemd-networkd. It would set a declared address without a probe, so it gets one that may be taken
    /// only if a port has it already.
    pub(super) fn for_installed_system(
        &self,
        declared: &manifest::Network,
        ports: &[Port],
    ) -> manifest::Network {
        let is_set = ports.iter().any(|port| port.address.as_ref().map(|has| has.cidr) == declared.address);
        let address = declared.address.filter(|_| is_set || !matches!(self, Self::IfFree(_)));
        manifest::Network { address, ..declared.clone() }
    }
}

/// How each port gets its address. A declared address goes to the first declared port with a link. If no
/// declared port exists, because the card was replaced, all ports use DHCP,
/// so that the machine can still be reached.
pub(super) fn plan(nics: &[Nic], setup: &Setup) -> Vec<AddressMode> {
    let ask = |nic: &Nic| if nic.carrier { AddressMode::Dhcp } else { AddressMode::Unused };
    let declared = match setup {
        Setup::Links => return vec![AddressMode::Unused; nics.len()],
        Setup::Dhcp => return nics.iter().map(ask).collect(),
        Setup::Declared(network) | Setup::IfFree(network) => network,
    };
    let named = |nic: &Nic| declared.macs.contains(&nic.mac);
    if !nics.iter().any(named) {
        return nics.iter().map(ask).collect();
    }
    let chosen =
        declared.macs.iter().find_map(|mac| nics.iter().position(|nic| nic.mac == *mac && nic.carrier));
    (0..nics.len())
        .map(|at| if Some(at) == chosen { AddressMode::Static } else { AddressMode::Unused })
        .collect()
}

pub(super) fn declared_address(setup: &Setup) -> Option<Address> {
    let network = match setup {
        Setup::Declared(network) | Setup::IfFree(network) => network,
        Setup::Links | Setup::Dhcp => return None,
    };
    let (dns, ntp) = (network.dns.clone(), network.ntp.clone());
    network.address.map(|cidr| Address { cidr, gateway: network.gateway, dns, ntp })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use muster_protocol::keys::SecretKey;

    fn nic(last: u8, carrier: bool) -> Nic {
        Nic {
            name: format!("eth{last}"),
            mac: Mac([2, 0, 0, 0, 0, last]),
            driver: None,
            carrier,
            speed_mbps: None,
        }
    }

    fn declared(macs: &[u8]) -> manifest::Network {
        manifest::Network {
            macs: macs.iter().map(|last| Mac([2, 0, 0, 0, 0, *last])).collect(),
            address: Some("10.77.0.11/24".parse().unwrap()),
            gateway: None,
            dns: vec![],
            ntp: vec![],
        }
    }

    fn port(last: u8, address: Option<&str>) -> Port {
        let address = address.map(|cidr| Address {
            cidr: cidr.parse().unwrap(),
            gateway: None,
            dns: vec![],
            ntp: vec![],
        });
        Port {
            name: format!("eth{last}"),
            mac: Mac([2, 0, 0, 0, 0, last]),
            carrier: true,
            address,
            clash: None,
        }
    }

    #[test]
    fn a_new_machine_offers_its_fastest_port_on_the_provisioners_lan() {
        let nics = [(1, 1000), (2, 10_000)].map(|(n, speed)| Nic { speed_mbps: Some(speed), ..nic(n, true) });
        for (lease, expected) in [(Some("10.77.0.101/24"), 1), (Some("10.9.0.2/24"), 0), (None, 0)] {
            let ports = [port(1, Some("10.77.0.100/24")), port(2, lease)];
            assert_eq!(find_fastest(&ports, &nics, [10, 77, 0, 1].into()), Some(nics[expected].mac));
        }
    }

    #[test]
    fn a_port_that_has_gained_a_driver_does_not_win_by_an_earlier_lease() {
        let ports = [port(1, None), port(2, Some("10.77.0.100/24"))];
        let macs = [ports[0].mac, ports[1].mac];
        for (declared, is_late, count) in [(1, true, 1), (1, false, 2), (2, true, 2), (0, true, 2)] {
            assert_eq!(without_newcomers(ports.to_vec(), &macs[..declared], |_| is_late), ports[..count]);
        }
    }

    #[test]
    fn every_port_with_a_link_asks_dhcp() {
        assert_eq!(
            plan(&[nic(1, true), nic(2, false)], &Setup::Dhcp),
            [AddressMode::Dhcp, AddressMode::Unused]
        );
    }

    #[test]
    fn a_declared_address_goes_to_the_first_declared_port_with_a_link() {
        let nics = [nic(1, false), nic(2, true), nic(3, true)];
        assert_eq!(
            plan(&nics, &Setup::Declared(declared(&[1, 2]))),
            [AddressMode::Unused, AddressMode::Static, AddressMode::Unused]
        );
        assert_eq!(
            plan(&nics, &Setup::Declared(declared(&[1]))),
            [AddressMode::Unused, AddressMode::Unused, AddressMode::Unused]
        );
    }

    #[test]
    fn no_address_is_asked_for_before_it_is_known_whether_one_is_declared() {
        assert_eq!(plan(&[nic(1, true)], &Setup::Links), [AddressMode::Unused]);
    }

    #[test]
    fn the_installed_system_gets_the_first_declared_port_unless_it_stays_without_a_link() {
        let (first, second) = (port(1, Some("10.77.0.11/24")), port(2, Some("10.77.0.11/24")));
        let unlinked = Port { carrier: false, address: None, ..first.clone() };
        let no_address = Port { address: None, ..first.clone() };
        let certain = |macs: &[u8], ports: &[&Port], up_ms| {
            let ports: Vec<Port> = ports.iter().map(|port| (*port).clone()).collect();
            is_port_certain(Some(&declared(macs)), &ports, up_ms)
        };
        assert!(!certain(&[1, 2], &[&unlinked, &second], 2000), "the first may still get a link");
        assert!(!certain(&[1, 2], &[&no_address, &second], 2000), "the address is on its way there");
        assert!(certain(&[1, 2], &[&unlinked, &second], LINK_MS));
        assert!(certain(&[1, 2], &[&first, &second], 2000));
        assert!(certain(&[1], &[&unlinked, &second], 0), "there is no choice");
        assert!(certain(&[1, 2], &[&second], 0), "the first card was removed");
        let dhcp = manifest::Network { address: None, ..declared(&[1, 2]) };
        assert!(is_port_certain(Some(&dhcp), &[unlinked, second], 0), "systemd-networkd uses any of them");
    }

    #[test]
    fn a_disk_from_another_machine_leaves_the_address_to_the_node_that_has_it() {
        let manifest = manifest::Manifest { network: declared(&[1]), ..Cluster::new().manifest(1) };
        let key = SecretKey::from_seed([77; 32]).public().fingerprint();
        let accepted = manifest::Manifest { moved_to: Some(key), ..manifest.clone() };
        let double = Setup::of(Some(&manifest), Some(key), None);
        let mode = |setup: &Setup, is_taken| plan(&[nic(1, true)], &setup.after_probe(is_taken))[0];
        let handed_over = |setup: &Setup, address| {
            setup.for_installed_system(&manifest.network, &[port(1, address)]).address.is_some()
        };
        assert_eq!((mode(&double, false), mode(&double, true)), (AddressMode::Static, AddressMode::Dhcp));
        assert!(handed_over(&double, Some("10.77.0.11/24")));
        assert!(!handed_over(&double, Some("10.77.0.150/24")) && !handed_over(&double, None));
        for own in [
            Setup::of(Some(&manifest), None, None),
            Setup::of(Some(&accepted), Some(key), None),
            Setup::of(Some(&manifest), Some(key), Some(key)),
        ] {
            assert_eq!(mode(&own, true), AddressMode::Static, "a forged answer must not cut a node off");
            assert!(handed_over(&own, None));
        }
    }

    #[test]
    fn a_replaced_card_asks_dhcp() {
        assert_eq!(plan(&[nic(7, true)], &Setup::Declared(declared(&[1]))), [AddressMode::Dhcp]);
    }

    #[test]
    fn the_port_on_the_provisioners_link_is_told() {
        let ports = [port(1, Some("192.168.1.5/24")), port(2, Some("10.77.0.5/24")), port(3, None)];
        let to =
            |to: Option<&str>| port_to(&ports, to.map(|to| to.parse().unwrap())).map(|port| port.mac.0[5]);
        assert_eq!(to(Some("10.77.0.1")), Some(2));
        assert_eq!(to(Some("172.16.0.1")), Some(1));
        assert_eq!(to(None), Some(1));
        assert_eq!(port_to(&ports[2..], None).map(|port| port.mac.0[5]), Some(3));
        assert_eq!(port_to(&[], None), None);
    }
}
