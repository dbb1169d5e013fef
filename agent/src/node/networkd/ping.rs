//! Pings peers with the largest packets that both ends allow, and forbids their fragmentation.
//!
//! During a rollout of jumbo frames, some peers still have an MTU of 1500. A TCP handshake tells each peer's MTU, whichever
//! agent or OS it runs. So a packet of the smaller MTU that gets lost is the fault of a NIC or of the switch.

use crate::settings_trial::lan::{LanPeer, Reach};
use nix::sys::socket::sockopt::{IpMtu, RcvBufForce};
use nix::sys::socket::{getsockopt, setsockopt};
use nix::{getsockopt_impl, setsockopt_impl, sockopt_impl};
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

const ATTEMPTS: usize = 3;
const REPLY_TIMEOUT: Duration = Duration::from_millis(300);
const SMALL_PACKET: u16 = 64;
/// Assumed for a peer that accepts no TCP connection.
const ETHERNET_MTU: u16 = 1500;
const IP_HEADER: u16 = 20;
const TCP_HEADER: u16 = 20;
const TCP_TIMESTAMPS: u16 = 12;
/// ICMP types (RFC 792).
const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;

sockopt_impl!(MtuDiscover, SetOnly, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::c_int);
sockopt_impl!(TcpInfoStart, GetOnly, libc::IPPROTO_TCP, libc::TCP_INFO, [u8; 20]);

/// Takes at most two seconds. Needs CAP_NET_RAW.
pub(crate) async fn ping_peers(peers: &[LanPeer]) -> io::Result<Vec<Reach>> {
    // The handshakes finish while the small packets are under way.
    let connections: Vec<Option<Socket>> =
        peers.iter().map(|peer| connect(peer.address, peer.tcp_port?, Type::STREAM)).collect();
    let silent = find_unanswered(peers.iter().map(|peer| (peer.address, SMALL_PACKET)).collect()).await?;
    let is_silent = |peer: &LanPeer| silent.contains(&(peer.address, SMALL_PACKET));
    let answering = peers.iter().zip(connections).filter(|(peer, _)| !is_silent(peer));
    let full_size =
        answering.map(|(peer, tcp)| (peer.address, choose_packet_size(peer.address, tcp.as_ref())));
    let dropped = find_unanswered(full_size.collect()).await?;
    let reach = |peer: &LanPeer| match dropped.iter().find(|(address, _)| *address == peer.address) {
        Some((_, bytes)) => Reach::SmallOnly(*bytes),
        None if is_silent(peer) => Reach::Silent,
        None => Reach::Full,
    };
    Ok(peers.iter().map(reach).collect())
}

/// Pings each address with an IP packet of its size. Returns those without a reply.
async fn find_unanswered(mut pending: Vec<(Ipv4Addr, u16)>) -> io::Result<Vec<(Ipv4Addr, u16)>> {
    let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4))?;
    setsockopt(&socket, MtuDiscover, &libc::IP_PMTUDISC_DO)?;
    // The default buffer holds only a dozen jumbo frames. A container may not force a larger one.
    let _denied = setsockopt(&socket, RcvBufForce, &(4 << 20));
    let socket = UdpSocket::from_std(socket.into())?;
    for _ in 0..ATTEMPTS {
        let deadline = Instant::now() + REPLY_TIMEOUT;
        for &(address, bytes) in &pending {
            let mut request = vec![0; usize::from(bytes - IP_HEADER)];
            // All other bytes are zero, so the checksum is the complement of the first two.
            request[..4].copy_from_slice(&[ECHO_REQUEST, 0, !ECHO_REQUEST, !0]);
            // A peer without a route counts as one that does not answer.
            let _unsent = timeout_at(deadline, socket.send_to(&request, SocketAddrV4::new(address, 0))).await;
        }
        let mut reply = [0; IP_HEADER as usize + 1];
        while !pending.is_empty() && matches!(timeout_at(deadline, socket.recv(&mut reply)).await, Ok(Ok(_)))
        {
            let source = Ipv4Addr::new(reply[12], reply[13], reply[14], reply[15]);
            let bytes = u16::from_be_bytes([reply[2], reply[3]]);
            pending.retain(|ping| reply[20] != ECHO_REPLY || *ping != (source, bytes));
        }
    }
    Ok(pending)
}

fn connect(address: Ipv4Addr, port: u16, kind: Type) -> Option<Socket> {
    let socket = Socket::new(Domain::IPV4, kind.nonblocking(), None).ok()?;
    let _in_progress = socket.connect(&SocketAddrV4::new(address, port).into());
    Some(socket)
}

fn choose_packet_size(address: Ipv4Addr, tcp: Option<&Socket>) -> u16 {
    // Connecting a UDP socket chooses the route, and sends nothing.
    let own_mtu = connect(address, 9, Type::DGRAM).and_then(|udp| getsockopt(&udp, IpMtu).ok());
    let own_mtu = own_mtu.and_then(|mtu| u16::try_from(mtu).ok()).unwrap_or(ETHERNET_MTU);
    tcp.and_then(read_negotiated_mtu).unwrap_or(ETHERNET_MTU).min(own_mtu).max(SMALL_PACKET)
}

/// The size of this connection's full packets. `None` unless it is established.
fn read_negotiated_mtu(tcp: &Socket) -> Option<u16> {
    tcp.peer_addr().ok()?;
    // The beginning of `struct tcp_info` in linux/tcp.h: `tcpi_options` is at 5, and `tcpi_snd_mss` at 16.
    let info = getsockopt(tcp, TcpInfoStart).ok()?;
    let options = if info[5] & 1 == 1 { TCP_TIMESTAMPS } else { 0 };
    let segment = u16::try_from(u32::from_ne_bytes([info[16], info[17], info[18], info[19]])).ok()?;
    segment.checked_add(IP_HEADER + TCP_HEADER + options)
}
