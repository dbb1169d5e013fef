//! The sockets of one port. They follow changes of this host's network.

use super::bindings::{Binding, Traffic};
use super::lan_watch::LanWatch;
use super::sockets::send_to_lan;
use crate::host_network::lan::Lan;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::task::Poll;
use tokio::io::ReadBuf;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tracing::{debug, warn};

/// It is first opened before root's rights are dropped.
#[derive(Debug)]
pub struct ServerPort<S> {
    /// The snapshot of the last refresh.
    pub(super) lan: Arc<Lan>,
    pub(super) sockets: Vec<(Binding, S)>,
    pub(super) number: u16,
    watch: LanWatch,
    traffic: Traffic,
    /// The choice for which `sockets` were opened. It is empty after a failure, so that the next refresh tries again.
    chosen: Vec<Binding>,
    listen: fn(&Binding, u16) -> io::Result<S>,
}

impl<S> ServerPort<S> {
    pub(super) fn open(
        watch: &LanWatch,
        traffic: Traffic,
        number: u16,
        listen: fn(&Binding, u16) -> io::Result<S>,
    ) -> io::Result<Self> {
        let lan = watch.current();
        let mut port = Self {
            lan,
            sockets: Vec::new(),
            number,
            watch: watch.clone(),
            traffic,
            chosen: Vec::new(),
            listen,
        };
        port.follow_lan()?;
        Ok(port)
    }

    /// Takes a new snapshot, and replaces the sockets that no longer fit it.
    pub(super) fn refresh(&mut self) {
        self.lan = self.watch.current();
        if let Err(error) = self.follow_lan()
            && self.lan.link().is_some()
        {
            warn!(interface = self.lan.interface, %error, "cannot reopen port {}", self.number);
        }
    }

    /// Whether the kernel already keeps packets of other networks away.
    pub(super) fn is_bound_to_links(&self) -> bool {
        self.sockets.iter().all(|(binding, _)| matches!(binding, Binding::Link { .. }))
    }

    fn follow_lan(&mut self) -> io::Result<()> {
        let chosen = self.traffic.choose_bindings(&self.lan);
        if chosen == self.chosen {
            return Ok(());
        }
        self.chosen.clear();
        debug!(?chosen, "opening port {}", self.number);
        if let Err(error) = self.rebind(&chosen) {
            // Another program may have this port on another link only.
            self.rebind(&[self.traffic.plain_binding(&self.lan)])?;
            warn!(%error, "port {} works only with one connection to the LAN, and without a VPN's route to it", self.number);
        }
        self.chosen = chosen;
        Ok(())
    }

    fn rebind(&mut self, bindings: &[Binding]) -> io::Result<()> {
        self.sockets.retain(|(binding, _)| bindings.contains(binding));
        for binding in bindings {
            if self.sockets.iter().all(|(open, _)| open != binding) {
                self.sockets.push((binding.clone(), (self.listen)(binding, self.number)?));
            }
        }
        Ok(())
    }

    fn poll_sockets<T>(&self, mut poll: impl FnMut(&S) -> Poll<T>) -> Poll<T> {
        self.sockets.iter().map(|(_, socket)| poll(socket)).find(Poll::is_ready).unwrap_or(Poll::Pending)
    }

    /// Any socket can send, because each datagram names its link and its source.
    pub(super) fn any_socket(&self) -> io::Result<&S> {
        Ok(&self.sockets.first().ok_or(io::ErrorKind::NetworkDown)?.1)
    }
}

impl ServerPort<TcpListener> {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.any_socket()?.local_addr()
    }

    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|context| self.poll_sockets(|socket| socket.poll_accept(context))).await
    }
}

impl ServerPort<UdpSocket> {
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddrV4)> {
        let mut buffer = ReadBuf::new(buffer);
        match poll_fn(|context| self.poll_sockets(|socket| socket.poll_recv_from(context, &mut buffer)))
            .await?
        {
            SocketAddr::V4(peer) => Ok((buffer.filled().len(), peer)),
            SocketAddr::V6(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(super) async fn send(&self, bytes: &[u8], to: SocketAddrV4) -> io::Result<()> {
        send_to_lan(self.any_socket()?, &self.lan, bytes, to).await
    }
}
