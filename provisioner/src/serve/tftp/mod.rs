//! A TFTP server for published names, read only (RFC 1350, 2347, 2348, 2349, 7440).
//!
//! One thread answers on port 69, and each transfer has a thread of its own. With a window of one block, each
//! block costs a wake-up, and an async runtime would make each of them slower.
//!
//! Each transfer has its own socket and port, as RFC 1350 requires. So a late packet of one transfer cannot
//! hit the next. And the sender of a forged request does not know where to send the acknowledgements that
//! would keep the data coming.

/// Reads blocks from the file and sends them.
mod blocks;
/// Reads and writes TFTP packets.
pub mod packet;
/// Estimates how long to wait for an answer.
pub mod roundtrip;
/// Answers requests on port 69.
mod server;
/// Runs one transfer on its socket.
mod session;
/// Agrees with the client on block size and window.
pub mod terms;
/// Decides what one transfer sends, and when.
pub mod transfer;
/// Waits for a client's next packet.
mod wait;

use super::bindings::{Binding, Traffic};
use super::events::Events;
use super::lan_watch::LanWatch;
use super::server_port::ServerPort;
use super::sockets::open_udp;
use crate::boot::published::Published;
use nix::sys::socket::{setsockopt, sockopt::Ipv4PacketInfo};
use server::TftpServer;
use std::{io, net::UdpSocket};

pub type TftpPort = ServerPort<UdpSocket>;

pub fn open(watch: &LanWatch) -> io::Result<TftpPort> {
    ServerPort::open(watch, Traffic::BootUdp, 69, listen)
}

/// Serves for ever; dropping the future ends all threads.
pub async fn run(port: TftpPort, published: Published, events: Events) -> io::Result<()> {
    let (stop, _open_until_dropped) = io::pipe()?;
    tokio::task::spawn_blocking(move || TftpServer::new(port, published, events).run(&stop)).await?
}

fn listen(binding: &Binding, port: u16) -> io::Result<UdpSocket> {
    let socket = open_udp(binding, port)?;
    // Tells which of our addresses was asked.
    setsockopt(&socket, Ipv4PacketInfo, &true)?;
    Ok(socket.into())
}
