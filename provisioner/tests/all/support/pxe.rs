//! Acts like the PXE client of a firmware: sends broadcasts from port 68, then asks on port 4011.

use super::lan::HostExt;
use muster_protocol::{
    dhcp::{MessageType, Op, Packet, code},
    ids::Mac,
};
use netns::Netns;
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket},
    time::{Duration, Instant},
};

/// A packet as EDK2 on x86-64 sends it.
pub(crate) fn edk2(mac: Mac, message: MessageType) -> Packet {
    let mut packet = Packet::new(Op::Request, 0x1234_5678, mac);
    packet.broadcast = true;
    packet
        .options
        .set_message(message)
        .set(code::MAX_SIZE, &[5, 192])
        .set(code::PARAMETERS, &[1, 2, 3, 6, 12, 15, 43, 60, 66, 67, 97])
        .set(code::NETWORK_INTERFACE, &[1, 3, 16])
        .set(code::VENDOR_CLASS, b"PXEClient:Arch:00007:UNDI:003016")
        .set(code::ARCHITECTURE, &[0, 7])
        .set(code::MACHINE_ID, &[0; 17]);
    packet
}

/// Sends `packets` by broadcast. Returns the replies that arrive at port 68 within
/// `time`, each with its sender.
pub(crate) fn broadcast(host: &Netns, packets: Vec<Vec<u8>>, time: Duration) -> Vec<(SocketAddr, Packet)> {
    host.call(move || {
        let socket = socket(68);
        for packet in packets {
            socket.send_to(&packet, (Ipv4Addr::BROADCAST, 67)).unwrap();
        }
        collect(&socket, time, usize::MAX)
    })
}

/// Sends `packet` by broadcast until a reply comes from port 67 of `server`.
pub(crate) fn offer(host: &Netns, packet: &Packet, server: Ipv4Addr) -> Option<Packet> {
    let bytes = packet.encode();
    host.call(move || first_from(&socket(68), (server, 67).into(), &bytes, (Ipv4Addr::BROADCAST, 67).into()))
}

/// Asks `server` on port 4011 from `port`.
pub(crate) fn ask_4011(host: &Netns, packet: &Packet, server: Ipv4Addr, port: u16) -> Option<Packet> {
    let bytes = packet.encode();
    host.call(move || first_from(&socket(port), (server, 4011).into(), &bytes, (server, 4011).into()))
}

/// Asks again every second for a minute, as a ROM does for a shorter time. Ignores other answers, for example from the
/// router's DHCP server.
fn first_from(socket: &UdpSocket, from: SocketAddr, ask: &[u8], to: SocketAddr) -> Option<Packet> {
    (0..60).find_map(|_| {
        socket.send_to(ask, to).unwrap();
        let end = Instant::now() + Duration::from_secs(1);
        let replies = std::iter::from_fn(|| {
            collect(socket, end.saturating_duration_since(Instant::now()), 1).into_iter().next()
        });
        replies.filter(|(peer, _)| *peer == from).map(|(_, packet)| packet).next()
    })
}

pub(crate) fn socket(port: u16) -> UdpSocket {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP)).unwrap();
    socket.set_broadcast(true).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind_device(Some(b"eth0")).unwrap();
    socket.bind(&SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port).into()).unwrap();
    socket.into()
}

fn collect(socket: &UdpSocket, time: Duration, most: usize) -> Vec<(SocketAddr, Packet)> {
    let end = Instant::now() + time;
    let mut packets = Vec::new();
    let mut buffer = [0; 2000];
    while packets.len() < most {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        socket.set_read_timeout(Some(left)).unwrap();
        match socket.recv_from(&mut buffer) {
            Ok((length, peer)) => {
                packets.extend(Packet::decode(&buffer[..length]).ok().map(|packet| (peer, packet)))
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => break,
            Err(error) => panic!("{error}"),
        }
    }
    packets
}
