//! The boot record of an adopted machine. On others PID 1 writes it, but this one boots and has its address by itself.

use crate::node::boot_info::{MachineInfo, unknown_boot};
use crate::state::{BOOT, BootRecord, Root, StateError, boot_id, uptime_ms};
use muster_protocol::hello::{Hello, HighestSeen};
use muster_protocol::ids::{Cidr, Mac};
use muster_protocol::inventory::Inventory;
use muster_protocol::manifest::Manifest;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

/// The port through which this machine reaches the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnPort {
    pub(crate) name: String,
    pub(crate) address: Cidr,
    pub(crate) mac: Option<Mac>,
}

/// The port with the route to the first of these that has one.
pub(crate) fn port_towards(targets: &[Ipv4Addr]) -> Option<OwnPort> {
    port_with(targets.iter().find_map(|target| source_towards(*target))?)
}

/// The port that has this address.
pub(crate) fn port_with(address: Ipv4Addr) -> Option<OwnPort> {
    let all: Vec<InterfaceAddress> = getifaddrs().ok()?.collect();
    let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| Some(storage?.as_sockaddr_in()?.ip());
    let own = all.iter().find(|entry| ip(entry.address) == Some(address))?;
    let of_port = all.iter().filter(|entry| entry.interface_name == own.interface_name);
    let mac = of_port.filter_map(|entry| entry.address?.as_link_addr()?.addr()).next().map(Mac);
    Some(OwnPort {
        name: own.interface_name.clone(),
        address: Cidr::from_mask(address, ip(own.netmask)?),
        mac: mac.filter(|mac| mac.0 != [0; 6]),
    })
}

/// The kernel chooses it when a socket is connected. No packet is sent.
fn source_towards(target: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) if !address.is_unspecified() => Some(address),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

pub(crate) fn record(
    port: Option<OwnPort>,
    inventory: &Inventory,
    provisioner: Option<SocketAddr>,
    http_port: u16,
) -> BootRecord {
    let unknown = unknown_boot(inventory);
    BootRecord {
        boot: boot_id().unwrap_or(unknown.boot),
        interface: port.as_ref().map(|port| port.name.clone()),
        mac: port.as_ref().and_then(|port| port.mac),
        address: port.map(|port| port.address),
        provisioner,
        http_port,
        adopted: true,
        ..unknown
    }
}

/// What an adopted machine says first: its hardware, and that it is not to be installed.
pub(crate) fn hello(inventory: &Inventory, seen: HighestSeen, mac: Option<Mac>) -> Hello {
    Hello {
        inventory: inventory.clone(),
        marker: None,
        seen,
        uptime_ms: uptime_ms(),
        mac: mac.unwrap_or(Mac([0; 6])),
        adopted: true,
    }
}

/// Looks for this machine's address again, because it may come late or change. Returns what is wrong with it.
pub(crate) fn refresh(root: &Root, machine: &mut MachineInfo, manifest: &Manifest) -> Option<String> {
    let declared = manifest.network.address.map(|cidr| cidr.address);
    let others = manifest.k3s.servers.iter().filter(|(name, _)| *name != manifest.node);
    let provisioner = machine.boot.provisioner.and_then(|at| match at.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    let targets: Vec<Ipv4Addr> = others.map(|(_, address)| *address).chain(provisioner).collect();
    let port = declared.and_then(port_with).or_else(|| port_towards(&targets));
    let found = port.as_ref().map(|port| port.address.address);
    if let Some(OwnPort { name, address, mac }) = port {
        machine.boot.interface = Some(name);
        (machine.boot.address, machine.boot.mac) = (Some(address), mac);
    }
    // Only the gate needs it. It starts k3s without an address if there is none.
    let _lost = save(root, &machine.boot);
    match (declared, found) {
        (_, None) => Some("this machine has no address through which it reaches the cluster".into()),
        (Some(declared), Some(found)) if declared != found => Some(format!(
            "cluster.toml gives this machine {declared}, but it has {found} (hint: give it {declared}, or correct `address` and run muster apply)"
        )),
        (Some(_) | None, Some(_)) => None,
    }
}

/// For the node service, and for the gate before each start of k3s.
pub(crate) fn save(root: &Root, record: &BootRecord) -> Result<(), StateError> {
    // Plain data always serializes.
    let json = serde_json::to_vec_pretty(record).unwrap_or_default();
    root.write_if_other(BOOT, &json, 0o600).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_the_one_with_the_route() {
        let port = port_towards(&[Ipv4Addr::new(127, 0, 0, 9)]).unwrap();
        assert_eq!((port.name.as_str(), port.address.address, port.mac), ("lo", Ipv4Addr::LOCALHOST, None));
        assert_eq!(port_towards(&[]), None);
    }
}
