//! Runs one transfer: passes packets and the time to it, sends what it asks for, and reports how it ended.

use super::blocks::BlockSender;
use super::packet::{ErrorCode, Packet, decode, error};
use super::transfer::{End, Transfer, TransferInput, TransferOutput};
use super::wait::Waiter;
use crate::boot::event::BootEventKind;
use crate::serve::{connection_slots::ConnectionSlot, events::Events};
use nix::sys::socket::{MsgFlags, Shutdown, SockaddrIn, recvmsg, sendto, shutdown};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use tracing::{debug, info, warn};

/// A transfer with its socket and its file. Its own thread and the thread of port 69 share it.
pub(super) struct Session {
    pub(super) transfer: Transfer,
    pub(super) blocks: BlockSender,
    /// Blocking. Not connected, because packets from other ports get an answer.
    pub(super) socket: Arc<UdpSocket>,
    pub(super) peer: SocketAddrV4,
    pub(super) name: String,
    pub(super) size: u64,
    pub(super) began: Instant,
    /// Weak, so that the slot of a stopped transfer is free before its thread has ended.
    pub(super) slot: Weak<ConnectionSlot>,
    pub(super) events: Events,
}

pub(super) fn lock(session: &Mutex<Session>) -> MutexGuard<'_, Session> {
    session.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The thread of a transfer. It waits for a packet without taking it from the socket. So whoever holds the lock can
/// see all that the client has sent.
pub(super) fn run_to_end(session: &Mutex<Session>) {
    let socket = Arc::clone(&lock(session).socket);
    let mut waiter = Waiter::default();
    loop {
        let Some(limit) = lock(session).step() else { return };
        waiter.wait(&socket, limit);
    }
}

impl Session {
    /// Handles a packet and the timer. Returns the time until the next deadline, or `None` at the end.
    fn step(&mut self) -> Option<Duration> {
        let now = Instant::now();
        self.receive(now);
        self.transfer.expire(now);
        self.send();
        (!self.transfer.is_over()).then(|| self.transfer.next_deadline().duration_since(now))
    }

    /// Handles a request from the client's port. Returns whether it is a copy of the first one, which needs no new
    /// transfer. First handles what the client has sent here, such as the last acknowledgement.
    pub(super) fn take_as_copy(&mut self, same_bytes: bool) -> bool {
        let now = Instant::now();
        for _ in 0..8 {
            self.receive(now);
            self.send();
        }
        if self.transfer.proven() || self.transfer.is_over() || !same_bytes {
            return self.transfer.is_active(now);
        }
        self.transfer.handle(now, TransferInput::SameRequest);
        self.send();
        true
    }

    /// Ends the transfer, unless it has ended already, and wakes its thread.
    pub(super) fn stop(&mut self, why: End) {
        self.transfer.end(why);
        self.send();
        // Linux returns ENOTCONN for a socket that is not connected, and wakes its reader all the same.
        let _ = shutdown(self.socket.as_raw_fd(), Shutdown::Read);
    }

    /// Handles one packet, if one has arrived.
    fn receive(&mut self, now: Instant) {
        let mut buffer = [0; 600];
        let mut parts = [IoSliceMut::new(&mut buffer)];
        let received =
            recvmsg::<SockaddrIn>(self.socket.as_raw_fd(), &mut parts, None, MsgFlags::MSG_DONTWAIT);
        let Ok((length, Some(from))) = received.map(|packet| (packet.bytes, packet.address)) else { return };
        let (peer, was_proven) = (self.peer, self.transfer.proven());
        match (decode(&buffer[..length]), SocketAddrV4::from(from) == peer) {
            (Ok(Packet::Ack(number)), true) => self.transfer.handle(now, TransferInput::Ack(number)),
            (Ok(Packet::Error { code, text }), true) => {
                debug!(%peer, code, text = %String::from_utf8_lossy(text), "client's error");
                self.transfer.handle(now, TransferInput::Error { code });
            }
            (_, true) | (Ok(Packet::Error { .. }), false) => {}
            // RFC 1350 §4: a packet from another port is answered with an error, and the transfer goes on.
            (_, false) => {
                debug!(%from, %peer, "a packet from the wrong port");
                self.send_packet(&error(ErrorCode::UnknownTransfer, "not your transfer"), from);
            }
        }
        if self.transfer.proven() && !was_proven {
            self.slot.upgrade().inspect(|slot| slot.set_idle(false));
            self.events.send(None, (*peer.ip()).into(), BootEventKind::TftpStart { name: self.name.clone() });
        }
    }

    fn send(&mut self) {
        let to = SockaddrIn::from(self.peer);
        match self.transfer.poll_output() {
            None => {}
            Some(TransferOutput::Oack) => {
                self.send_packet(self.transfer.terms().oack.as_deref().unwrap_or_default(), to);
            }
            Some(TransferOutput::Blocks { first, count }) => {
                if let Err(error) = self.blocks.send(&self.socket, to, first..first + u64::from(count)) {
                    warn!(name = self.name, peer = %self.peer, %error, "cannot send");
                    self.report(Err(error));
                    self.stop(End::Cancelled);
                }
            }
            Some(TransferOutput::End(end)) => self.report(Ok(end)),
        }
    }

    fn send_packet(&self, bytes: &[u8], to: SockaddrIn) {
        // A packet that cannot be sent counts as lost.
        let _ = sendto(self.socket.as_raw_fd(), bytes, &to, MsgFlags::MSG_DONTWAIT);
    }

    fn report(&self, end: io::Result<End>) {
        let (peer, name) = (self.peer, self.name.clone());
        let failed = |why: &str| BootEventKind::TftpFailed { name: self.name.clone(), why: why.into() };
        let ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let what = match end {
            Ok(End::Complete) => BootEventKind::TftpDone { name, bytes: self.size, ms },
            Ok(End::Probe) => BootEventKind::TftpProbe { name },
            Ok(End::NeverAnswered) => failed("the client never answered: does a firewall drop UDP packets?"),
            Ok(End::LastAckMissing) => failed("all data was sent, but the last acknowledgement is missing"),
            Ok(End::Silent { arrived, of }) => {
                failed(&format!("the client stopped responding after block {arrived} of {of}"))
            }
            Ok(End::Aborted { code }) => failed(&format!("the client aborted with error {code}")),
            Ok(End::Evicted) => failed("too many concurrent transfers from its address"),
            Ok(End::AskedAgain) if self.transfer.proven() => failed("the client restarted the transfer"),
            // The client sent another request before it acknowledged anything. Nothing was lost.
            Ok(End::AskedAgain) => return debug!(%peer, name, "asked again"),
            Ok(End::Cancelled) => return,
            Err(error) => failed(&format!("cannot read or send: {error}")),
        };
        match &what {
            BootEventKind::TftpDone { name, bytes, ms } => info!(%peer, name, bytes, ms, "file sent"),
            what => info!(%peer, ?what, "transfer ended"),
        }
        self.events.send(None, (*peer.ip()).into(), what);
    }
}
