//! Serves boot files and artifacts over HTTP/1.1 on port 80. Only published names are served, and none is
//! secret.
//!
//! It answers GET and HEAD with at most 16 KiB of headers, and sends files with sendfile(2). It uses neither
//! redirects nor chunked encoding.

/// Serves one connection.
mod connection;
/// Reads the head of a request.
pub mod request;
/// Makes the status and the headers of an answer.
pub mod response;

use super::{
    events::Events,
    link::{LOOK, index, look},
    connection_slots::ConnectionSlots,
};
use crate::boot::published::Published;
use connection::{FileServer, serve};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    time::Duration,
};
use tokio::{net::TcpListener, task::JoinSet, time::interval};
use tracing::{debug, info, warn};

/// Port 80. It is opened before root's rights are dropped.
#[derive(Debug)]
pub struct Listener {
    interface: String,
    index: u32,
    socket: TcpListener,
}

/// Opens port 80 on `interface`; must run inside a tokio runtime.
pub fn open(interface: &str) -> io::Result<Listener> {
    Ok(Listener { interface: interface.into(), index: index(interface), socket: listen(interface)? })
}

/// Serves for ever; dropping the future ends all connections.
pub async fn run(mut listener: Listener, published: Published, events: Events) -> io::Result<()> {
    let slots = ConnectionSlots::default();
    let mut connections = JoinSet::new();
    let mut looks = interval(LOOK);
    loop {
        let accepted = loop {
            tokio::select! {
                accepted = listener.socket.accept(), if connections.len() < MOST => break accepted,
                Some(_) = connections.join_next() => {}
                _ = looks.tick() => {
                    listener = refresh(listener);
                    if connections.len() >= MOST {
                        slots.free_one();
                    }
                }
            }
        };
        match accepted {
            Ok((mut stream, peer)) => {
                if connections.len() + 1 >= MOST {
                    slots.free_one();
                }
                let served = FileServer { published: published.clone(), events: events.clone() };
                let slot = slots.take(peer.ip());
                connections.spawn(async move {
                    let ended = tokio::select! {
                        ended = serve(&mut stream, peer, served, &slot) => ended,
                        () = slot.lost() => Err(io::Error::other("closed to make room for others")),
                    };
                    if let Err(error) = ended {
                        debug!(%peer, %error, "connection ended");
                        // Do not keep data that the client has not taken.
                        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
                    }
                });
            }
            Err(error) => {
                debug!(%error, "accepting failed");
                // Out of file descriptors, or the interface is down: wait before the next try.
                looks.tick().await;
                listener = refresh(listener);
            }
        }
    }
}

fn refresh(mut listener: Listener) -> Listener {
    let Some(link) = look(&listener.interface) else { return listener };
    if link.index != listener.index {
        match listen(&listener.interface) {
            Ok(socket) => {
                (listener.socket, listener.index) = (socket, link.index);
                info!(interface = listener.interface, "interface came back: port 80 opened again");
            }
            Err(error) => warn!(interface = listener.interface, %error, "cannot open port 80 again"),
        }
    }
    listener
}

fn listen(interface: &str) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
    // Connections of the last run may still be closing. They must not block the port.
    socket.set_reuse_address(true)?;
    socket.bind_device(Some(interface.as_bytes()))?;
    socket.bind(&SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 80).into())?;
    socket.listen(128)?;
    TcpListener::from_std(socket.into())
}

/// Connections at a time.
const MOST: usize = 384;
