//! Finds the provisioning interface: its index, address and MTU.
//!
//! Cables are pulled, and USB adapters come back with another index. So every server with a socket on the
//! interface looks again every two seconds.

use nix::{ifaddrs::getifaddrs, net::if_::if_nametoindex};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddrV4},
    os::fd::AsRawFd,
    path::Path,
    time::Duration,
};
use tracing::{info, warn};

/// An interface that can carry IPv4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkState {
    pub index: u32,
    pub address: Ipv4Addr,
    pub mtu: u32,
}

pub const LOOK: Duration = Duration::from_secs(2);

/// The interface's index in the kernel, with or without an address. 0 while it does not exist.
pub fn index(interface: &str) -> u32 {
    if_nametoindex(interface).unwrap_or(0)
}

/// The bridge or bond that this interface is a part of. All packets go there, so the address belongs there, too.
pub fn master(interface: &str) -> Option<String> {
    let folder = Path::new("/sys/class/net").join(interface);
    // Other interfaces with a master, as in a VRF, keep their packets.
    if !["brport", "bonding_slave"].iter().any(|part| folder.join(part).exists()) {
        return None;
    }
    Some(fs::read_link(folder.join("master")).ok()?.file_name()?.to_str()?.into())
}

/// The interface as it is now. `None` while it does not exist or has no IPv4 address.
pub fn look(interface: &str) -> Option<LinkState> {
    let index = if_nametoindex(interface).ok()?;
    let address = getifaddrs()
        .ok()?
        .filter(|entry| entry.interface_name == interface)
        .filter_map(|entry| {
            entry.address.and_then(|address| address.as_sockaddr_in().map(|address| address.ip()))
        })
        // Prefer an address that others can reach: without DHCP, the interface may
        // also have a link-local one.
        .min_by_key(Ipv4Addr::is_link_local)?;
    Some(LinkState { index, address, mtu: mtu(interface).unwrap_or(1500) })
}

/// A server's port on the interface. It is opened before root's rights are dropped.
#[derive(Debug)]
pub struct InterfacePort<S> {
    pub(super) interface: String,
    pub(super) socket: S,
    port: u16,
    index: u32,
    listen: fn(&str, u16) -> io::Result<S>,
}

impl<S> InterfacePort<S> {
    pub(super) fn open(
        interface: &str,
        port: u16,
        listen: fn(&str, u16) -> io::Result<S>,
    ) -> io::Result<Self> {
        let index = index(interface);
        Ok(Self { interface: interface.into(), socket: listen(interface, port)?, port, index, listen })
    }

    /// Looks at the interface, and opens the port again if the interface was replaced.
    pub(super) fn refresh(&mut self) -> Option<LinkState> {
        let (interface, port) = (&self.interface, self.port);
        let link = look(interface)?;
        if link.index != self.index {
            match (self.listen)(interface, port) {
                Ok(socket) => {
                    info!(interface, "interface is back: reopened port {port}");
                    (self.socket, self.index) = (socket, link.index);
                }
                Err(error) => warn!(interface, %error, "cannot reopen port {port}"),
            }
        }
        Some(link)
    }
}

/// The networks in which an interface has an address. Their hosts can be reached without a router.
#[derive(Debug, Default)]
pub struct LocalNetworks(Vec<(Ipv4Addr, Ipv4Addr)>);

impl LocalNetworks {
    pub fn of(interface: &str) -> Self {
        let entries = getifaddrs().into_iter().flatten().filter(|entry| entry.interface_name == interface);
        let networks = entries.filter_map(|entry| {
            Some((entry.address?.as_sockaddr_in()?.ip(), entry.netmask?.as_sockaddr_in()?.ip()))
        });
        Self(networks.collect())
    }

    pub fn contains(&self, other: Ipv4Addr) -> bool {
        self.0.iter().any(|(own, mask)| *own & *mask == other & *mask)
    }
}

/// A UDP socket that receives and sends on one interface only. Packets on other interfaces are not for us.
pub fn udp(interface: &str, port: u16) -> io::Result<Socket> {
    udp_at(interface, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port))
}

/// The same, at one of its addresses.
pub fn udp_at(interface: &str, address: SocketAddrV4) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking().cloexec(), Some(Protocol::UDP))?;
    socket.bind_device(Some(interface.as_bytes()))?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// The same as [`udp`], for broadcasts. Must run inside a tokio runtime.
pub(super) fn broadcast_udp(interface: &str, port: u16) -> io::Result<tokio::net::UdpSocket> {
    let socket = udp(interface, port)?;
    socket.set_broadcast(true)?;
    tokio::net::UdpSocket::from_std(socket.into())
}

/// A listening TCP socket on one interface, or on all.
pub(super) fn tcp(interface: Option<&str>, port: u16, backlog: i32) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
    // Connections of the last run may still be closing. They must not block the port.
    socket.set_reuse_address(true)?;
    if let Some(interface) = interface {
        socket.bind_device(Some(interface.as_bytes()))?;
    }
    socket.bind(&SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port).into())?;
    // If another socket with the same option listens already, only this call fails.
    socket.listen(backlog)?;
    Ok(socket.into())
}

fn mtu(interface: &str) -> Option<u32> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM.cloexec(), None).ok()?;
    // SAFETY: an all-zero ifreq is a valid value of this plain C struct.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    // The last byte stays 0.
    let name = interface.bytes().take(request.ifr_name.len() - 1);
    for (to, from) in request.ifr_name.iter_mut().zip(name) {
        *to = from as libc::c_char;
    }
    // SAFETY: SIOCGIFMTU reads the name and writes `ifru_mtu` of the ifreq it is given, which outlives the call; no
    // safe wrapper exists, and /sys shows the interfaces of the namespace it was mounted in, not of this thread's.
    let mtu = unsafe {
        if libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFMTU as _, &raw mut request) != 0 {
            return None;
        }
        request.ifr_ifru.ifru_mtu
    };
    u32::try_from(mtu).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_seen_with_its_address_and_mtu() {
        let link = look("lo").unwrap();
        assert_eq!((link.address, link.mtu), (Ipv4Addr::LOCALHOST, mtu("lo").unwrap()));
        assert!(link.mtu >= 1500);
        assert_eq!(look("no-such-link"), None);
    }

    #[test]
    fn only_addresses_in_our_own_networks_are_local() {
        let local_networks = LocalNetworks::of("lo");
        assert!(local_networks.contains(Ipv4Addr::new(127, 9, 9, 9)));
        assert!(
            !local_networks.contains(Ipv4Addr::new(192, 0, 2, 1))
                && !LocalNetworks::default().contains(Ipv4Addr::LOCALHOST)
        );
    }
}
