//! Serves boot files and artifacts over HTTP/1.1. Only published names are served, and none is secret.
//!
//! It answers GET and HEAD with at most 16 KiB of headers, and sends files with sendfile(2). It uses neither
//! redirects nor chunked encoding. It does not use hyper, which cannot call sendfile(2).

/// Serves one connection.
mod connection;
/// Reads the head of a request.
pub mod request;
/// Makes the status and the headers of an answer.
pub mod response;

use super::{
    bindings::Traffic,
    connection_slots::ConnectionSlots,
    events::Events,
    lan_watch::{LanWatch, REFRESH_INTERVAL},
    server_port::ServerPort,
    sockets::open_listener,
};
use crate::boot::published::Published;
use crate::host_network::read::is_reached_through;
use connection::{FileServer, serve};
use socket2::SockRef;
use std::{io, net::SocketAddr, time::Duration};
use tokio::{net::TcpListener, task::JoinSet, time::interval};
use tracing::debug;

pub type HttpPort = ServerPort<TcpListener>;

/// Must run inside a tokio runtime.
pub fn open(watch: &LanWatch, port: u16) -> io::Result<HttpPort> {
    ServerPort::open(watch, Traffic::Http, port, |binding, port| open_listener(binding, port, 128))
}

/// Serves for ever; dropping the future ends all connections.
pub async fn run(mut listener: HttpPort, published: Published, events: Events) -> io::Result<()> {
    let mut slots = ConnectionSlots::default();
    let mut connections = JoinSet::new();
    let mut looks = interval(REFRESH_INTERVAL);
    loop {
        let accepted = loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MOST => break accepted,
                Some(_) = connections.join_next() => {}
                _ = looks.tick() => {
                    listener.refresh();
                    if connections.len() >= MOST {
                        slots.evict();
                    }
                }
            }
        };
        match accepted {
            Ok((_, SocketAddr::V4(peer)))
                if !listener.is_bound_to_links() && !is_reached_through(&listener.lan, *peer.ip()) =>
            {
                debug!(%peer, "a connection from another network");
            }
            Ok((mut stream, peer)) => {
                if connections.len() + 1 >= MOST {
                    slots.evict();
                }
                let served = FileServer { published: published.clone(), events: events.clone() };
                let slot = slots.take(peer);
                connections.spawn(async move {
                    let ended = tokio::select! {
                        ended = serve(&mut stream, peer, served, &slot) => ended,
                        () = slot.evicted() => Err(io::Error::other("closed to make room for others")),
                    };
                    if let Err(error) = ended {
                        debug!(%peer, %error, "connection ended");
                        // Do not keep data that the client has not taken.
                        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
                    }
                });
            }
            Err(error) => {
                debug!(%error, "cannot accept a connection");
                // Out of file descriptors, or the interface is down: wait before the next try.
                looks.tick().await;
                listener.refresh();
            }
        }
    }
}

/// Connections at a time.
const MOST: usize = 384;
