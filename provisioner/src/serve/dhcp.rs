//! Answers the DHCP requests of machines that boot over the network, on ports 67 and 4011 of one
//! interface. `boot::answer` decides.

use super::{
    bindings::Traffic,
    events::Events,
    lan_watch::{LanWatch, REFRESH_INTERVAL},
    ports::{PortError, Service},
    server_port::ServerPort,
    sockets::open_broadcast_udp,
};
use crate::boot::{
    answer::{Destination, IgnoreReason, Port, Reply, answer},
    event::boot_events,
    firmware::recognise,
    table::BootTable,
};
use crate::host_network::lan::Lan;
use muster_protocol::dhcp::Packet;
use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
};
use tokio::{net::UdpSocket, sync::watch, time::interval};
use tracing::{debug, info, warn};

/// Both ports. They are opened before root's rights are dropped.
#[derive(Debug)]
pub struct Sockets {
    dhcp: ServerPort<UdpSocket>,
    boot: ServerPort<UdpSocket>,
    /// The port in the URL for HTTP boot.
    http_port: u16,
}

/// Opens 67 and 4011; must run inside a tokio runtime. The interface may get its address later: after a
/// power cut, the router can need longer than this machine.
pub fn open(watch: &LanWatch, http_port: u16) -> Result<Sockets, PortError> {
    let dhcp = ServerPort::open(watch, Traffic::Dhcp, 67, open_broadcast_udp);
    let dhcp = dhcp.map_err(|error| Service::Dhcp.explain(&watch.current(), error))?;
    let boot = ServerPort::open(watch, Traffic::BootUdp, 4011, open_broadcast_udp);
    let boot = boot.map_err(|error| Service::Pxe.explain(&dhcp.lan, error))?;
    if dhcp.lan.address().is_none() {
        warn_of_no_address(&dhcp.lan);
    }
    Ok(Sockets { dhcp, boot, http_port })
}

fn warn_of_no_address(lan: &Lan) {
    let interface = &lan.interface;
    match lan.master().map(|master| &master.name) {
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
    let mut looks = interval(REFRESH_INTERVAL);
    // Large enough for jumbo frames. DHCP packets are far shorter.
    let (mut on67, mut on4011) = ([0; LARGEST], [0; LARGEST]);
    loop {
        let (port, received) = tokio::select! {
            received = sockets.dhcp.receive(&mut on67) => (Port::Dhcp, received),
            received = sockets.boot.receive(&mut on4011) => (Port::Boot, received),
            _ = looks.tick() => {
                refresh(&mut sockets);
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
                refresh(&mut sockets);
            }
        }
    }
}

async fn respond(
    sockets: &Sockets,
    bytes: &[u8],
    peer: SocketAddrV4,
    port: Port,
    table: &watch::Receiver<BootTable>,
    events: &Events,
) {
    let server_port = match port {
        Port::Dhcp => &sockets.dhcp,
        Port::Boot => &sockets.boot,
    };
    let Some(own) = server_port.lan.address() else { return };
    if !server_port.is_bound_to_links() && !server_port.lan.contains(*peer.ip()) {
        return debug!(%peer, "a request from another network");
    }
    let packet = match Packet::decode(bytes) {
        Ok(packet) => packet,
        Err(why) => return debug!(%peer, %why, "not a DHCP packet"),
    };
    let firmware = recognise(&packet.options);
    let verdict =
        answer(&packet, firmware, port, &table.borrow(), SocketAddrV4::new(own.address, sockets.http_port));
    let boot_events = boot_events(&packet, firmware, port, &verdict);
    match verdict {
        Ok(reply) => match send(server_port, &reply, peer).await {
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
        events.send(Some(packet.mac), (*peer.ip()).into(), what);
    }
}

async fn send(port: &ServerPort<UdpSocket>, reply: &Reply, peer: SocketAddrV4) -> io::Result<()> {
    let to = match reply.to {
        // A client without an address can only be reached by broadcast.
        Destination::Sender if !peer.ip().is_unspecified() => peer,
        Destination::Everybody | Destination::Sender => SocketAddrV4::new(Ipv4Addr::BROADCAST, CLIENT),
    };
    port.send(&reply.packet.encode(), to).await
}

/// Follows the interface, and logs a change of its address.
fn refresh(sockets: &mut Sockets) {
    let before = sockets.dhcp.lan.address();
    sockets.dhcp.refresh();
    sockets.boot.refresh();
    let lan = &sockets.dhcp.lan;
    match lan.address() {
        same if same == before => {}
        Some(own) => info!(interface = lan.interface, address = %own.address, "interface has a new address"),
        None => warn_of_no_address(lan),
    }
}

/// Where DHCP clients listen.
const CLIENT: u16 = 68;
const LARGEST: usize = 9216;
