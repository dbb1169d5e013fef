//! Opens sockets for a binding, and sends UDP through a chosen link whatever the routes say.

use super::bindings::Binding;
use crate::host_network::lan::Lan;
use crate::host_network::snapshot::LinkIndex;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg};
use socket2::{Domain, Socket, Type};
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsRawFd;
use tokio::io::Interest;
use tokio::net::{TcpListener, UdpSocket};

pub(super) fn open_udp(binding: &Binding, port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None)?;
    bind_socket(&socket, binding, port)?;
    Ok(socket)
}

/// Must run inside a tokio runtime.
pub(super) fn open_broadcast_udp(binding: &Binding, port: u16) -> io::Result<UdpSocket> {
    let socket = open_udp(binding, port)?;
    socket.set_broadcast(true)?;
    UdpSocket::from_std(socket.into())
}

pub(super) fn open_tcp(binding: &Binding, port: u16, backlog: i32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
    // Connections of the last run may still be closing. They must not block the port.
    socket.set_reuse_address(true)?;
    bind_socket(&socket, binding, port)?;
    // If another socket with the same option listens already, only this call fails.
    socket.listen(backlog)?;
    Ok(socket)
}

/// Must run inside a tokio runtime.
pub(super) fn open_listener(binding: &Binding, port: u16, backlog: i32) -> io::Result<TcpListener> {
    TcpListener::from_std(open_tcp(binding, port, backlog)?.into())
}

/// A blocking socket on a free port of `own`, for one transfer. It receives on the same links as a socket with `binding`.
pub(super) fn open_transfer_udp(lan: &Lan, binding: &Binding, own: Ipv4Addr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    match binding {
        Binding::Link { name, .. } => socket.bind_device(Some(name.as_bytes()))?,
        Binding::Everywhere | Binding::Address(_) => {
            set_outgoing_link(&socket, lan.reply_link().ok_or(io::ErrorKind::NetworkDown)?.index)?;
        }
    }
    socket.bind(&SocketAddrV4::new(own, 0).into())?;
    Ok(socket)
}

/// Sends from the address that machines are told.
pub(super) async fn send_to_lan(
    socket: &UdpSocket,
    lan: &Lan,
    bytes: &[u8],
    to: SocketAddrV4,
) -> io::Result<()> {
    let own = lan.address().ok_or(io::ErrorKind::AddrNotAvailable)?.address;
    socket.async_io(Interest::WRITABLE, || send_from(socket, lan, own, bytes, to)).await
}

pub(super) fn send_from(
    socket: &impl AsRawFd,
    lan: &Lan,
    own: Ipv4Addr,
    bytes: &[u8],
    to: SocketAddrV4,
) -> io::Result<()> {
    let link = if to.ip().is_broadcast() { lan.link() } else { lan.reply_link() };
    let info = libc::in_pktinfo {
        ipi_ifindex: link.ok_or(io::ErrorKind::NetworkDown)?.index.0.cast_signed(),
        ipi_spec_dst: libc::in_addr { s_addr: own.to_bits().to_be() },
        ipi_addr: libc::in_addr { s_addr: 0 },
    };
    let control = [ControlMessage::Ipv4PacketInfo(&info)];
    let to = SockaddrIn::from(to);
    sendmsg(socket.as_raw_fd(), &[IoSlice::new(bytes)], &control, MsgFlags::MSG_DONTWAIT, Some(&to))?;
    Ok(())
}

fn bind_socket(socket: &Socket, binding: &Binding, port: u16) -> io::Result<()> {
    let address = match binding {
        Binding::Everywhere => Ipv4Addr::UNSPECIFIED,
        Binding::Link { name, .. } => {
            socket.bind_device(Some(name.as_bytes()))?;
            Ipv4Addr::UNSPECIFIED
        }
        Binding::Address(own) => *own,
    };
    socket.bind(&SocketAddrV4::new(address, port).into())
}

fn set_outgoing_link(socket: &Socket, link: LinkIndex) -> io::Result<()> {
    let index = link.0.to_be_bytes();
    // SAFETY: IP_UNICAST_IF reads the four bytes of `index`, which outlives the call. Neither nix nor socket2 wraps it.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, libc::IP_UNICAST_IF, index.as_ptr().cast(), 4)
    };
    match nix::errno::Errno::result(result) {
        // Emulators such as qemu-user lack the option. The routes then decide.
        Ok(_) | Err(nix::errno::Errno::ENOPROTOOPT) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}
