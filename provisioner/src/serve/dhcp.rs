//! Answers the DHCP requests of machines that boot over the network, on ports 67 and 4011 of one
//! interface. `boot::answer` decides.

use super::{
    events::Events,
    link::{LOOK, broadcast_udp, index, look, master},
    ports::{PortError, PortKind, explain},
};
use crate::boot::{
    answer::{Destination, IgnoreReason, Port, Reply, answer},
    event::boot_events,
    firmware::recognise,
    table::BootTable,
};
use muster_protocol::dhcp::Packet;
use nix::{
    libc::{in_addr, in_pktinfo},
    sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg},
};
use std::{
    io::{self, IoSlice},
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    os::fd::AsRawFd,
};
use tokio::{io::Interest, net::UdpSocket, sync::watch, time::interval};
use tracing::{debug, info, warn};

/// Both sockets. They are opened before root's rights are dropped.
#[derive(Debug)]
pub struct Sockets {
    interface: String,
    /// The index of the interface that both are bound to.
    index: u32,
    /// `None` while the interface has no IPv4 address. Then nobody is answered.
    address: Option<Ipv4Addr>,
    dhcp: UdpSocket,
    boot: UdpSocket,
}

/// Opens 67 and 4011 on `interface`; must run inside a tokio runtime. The interface may get its address later: after a
/// power cut, the router can need longer than this machine.
pub fn open(interface: &str) -> Result<Sockets, PortError> {
    let listen = |port| broadcast_udp(interface, port).map_err(|error| explain(PortKind::Udp, port, error));
    let address = look(interface).map(|link| link.address);
    if address.is_none() {
        warn_of_no_address(interface);
    }
    Ok(Sockets {
        interface: interface.into(),
        index: index(interface),
        address,
        dhcp: listen(67)?,
        boot: listen(4011)?,
    })
}

fn warn_of_no_address(interface: &str) {
    match master(interface) {
        Some(master) => warn!(
            "`{interface}` belongs to `{master}`: no machine can boot (hint: set interface = \"{master}\" in cluster.toml and restart muster serve)"
        ),
        None => {
            warn!(
                "`{interface}` has no IPv4 address: no machine can boot until it has one (hint: muster doctor)"
            );
        }
    }
}

pub async fn run(mut sockets: Sockets, table: watch::Receiver<BootTable>, events: Events) -> io::Result<()> {
    let mut looks = interval(LOOK);
    // Large enough for jumbo frames. DHCP packets are far shorter.
    let (mut on67, mut on4011) = ([0; LARGEST], [0; LARGEST]);
    loop {
        let (port, received) = tokio::select! {
            received = sockets.dhcp.recv_from(&mut on67) => (Port::Dhcp, received),
            received = sockets.boot.recv_from(&mut on4011) => (Port::Boot, received),
            _ = looks.tick() => {
                sockets = refresh(sockets);
                continue;
            }
        };
        match received {
            Ok((length, peer)) => {
                let buffer = if port == Port::Dhcp { &on67 } else { &on4011 };
                respond(&sockets, &buffer[..length], peer, port, &table, &events).await;
            }
            Err(error) => {
                debug!(?port, %error, "receiving failed");
                // An interface that is down fails at once each time: wait before the next try.
                looks.tick().await;
                sockets = refresh(sockets);
            }
        }
    }
}

async fn respond(
    sockets: &Sockets,
    bytes: &[u8],
    peer: SocketAddr,
    port: Port,
    table: &watch::Receiver<BootTable>,
    events: &Events,
) {
    let Some(address) = sockets.address else { return };
    let packet = match Packet::decode(bytes) {
        Ok(packet) => packet,
        Err(why) => return debug!(%peer, %why, "not a DHCP packet"),
    };
    let firmware = recognise(&packet.options);
    let verdict = answer(&packet, firmware, port, &table.borrow(), address);
    let boot_events = boot_events(&packet, firmware, port, &verdict);
    match verdict {
        Ok(reply) => match send(sockets, address, &reply, peer, port).await {
            Ok(()) => info!(mac = %packet.mac, %peer, file = %reply.file, ?port, "boot answer sent"),
            Err(error) => warn!(mac = %packet.mac, %peer, %error, "boot answer not sent"),
        },
        // An operator can help these.
        Err(
            why @ (IgnoreReason::NoImage(_)
            | IgnoreReason::NoUefi
            | IgnoreReason::Discovered
            | IgnoreReason::OldAgent(_)),
        ) => {
            warn!(mac = %packet.mac, %peer, %why, "no boot answer")
        }
        Err(why) => debug!(mac = %packet.mac, %peer, %why, "no boot answer"),
    }
    for what in boot_events {
        events.send(Some(packet.mac), peer.ip(), what);
    }
}

async fn send(
    sockets: &Sockets,
    address: Ipv4Addr,
    reply: &Reply,
    peer: SocketAddr,
    port: Port,
) -> io::Result<()> {
    let socket = match port {
        Port::Dhcp => &sockets.dhcp,
        Port::Boot => &sockets.boot,
    };
    let to = match (reply.to, peer) {
        // A client without an address can only be reached by broadcast.
        (Destination::Sender, SocketAddr::V4(peer)) if !peer.ip().is_unspecified() => peer,
        (Destination::Everybody | Destination::Sender, _) => SocketAddrV4::new(Ipv4Addr::BROADCAST, CLIENT),
    };
    let bytes = reply.packet.encode();
    let info = in_pktinfo {
        ipi_ifindex: i32::try_from(sockets.index).unwrap_or(0),
        // The answer must come from the address that it names as the server's.
        ipi_spec_dst: in_addr { s_addr: u32::from(address).to_be() },
        ipi_addr: in_addr { s_addr: 0 },
    };
    socket
        .async_io(Interest::WRITABLE, || {
            let control = [ControlMessage::Ipv4PacketInfo(&info)];
            let (slice, to) = ([IoSlice::new(&bytes)], SockaddrIn::from(to));
            Ok(sendmsg(socket.as_raw_fd(), &slice, &control, MsgFlags::MSG_DONTWAIT, Some(&to))?)
        })
        .await
        .map(drop)
}

/// Follows the interface: opens new sockets if it was replaced, and takes over a new address.
fn refresh(mut sockets: Sockets) -> Sockets {
    let interface = &sockets.interface;
    let Some(link) = look(interface) else {
        if sockets.address.take().is_some() {
            warn_of_no_address(interface);
        }
        return sockets;
    };
    if link.index != sockets.index {
        match (broadcast_udp(interface, 67), broadcast_udp(interface, 4011)) {
            (Ok(dhcp), Ok(boot)) => {
                info!(interface, "interface is back: reopened the sockets");
                (sockets.dhcp, sockets.boot, sockets.index) = (dhcp, boot, link.index);
            }
            (Err(error), _) | (_, Err(error)) => {
                warn!(interface, %error, "cannot reopen the DHCP sockets");
                return sockets;
            }
        }
    }
    if sockets.address != Some(link.address) {
        info!(interface = sockets.interface, address = %link.address, "interface has a new address");
        sockets.address = Some(link.address);
    }
    sockets
}

/// Where DHCP clients listen.
const CLIENT: u16 = 68;
const LARGEST: usize = 9216;
