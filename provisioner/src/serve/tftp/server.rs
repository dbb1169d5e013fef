//! Answers requests on port 69: refuses them, or starts a thread for the transfer.

use super::TftpPort;
use super::blocks::BlockSender;
use super::packet::{ErrorCode, Malformed, Mode, Packet, ReadRequest, decode, error};
use super::session::{Session, lock, run_to_end};
use super::terms::{agree, largest_block};
use super::transfer::{End, Transfer};
use crate::boot::event::BootEventKind;
use crate::boot::published::{NotServed, Opened, Published};
use crate::serve::lan_watch::REFRESH_INTERVAL;
use crate::serve::sockets::{open_transfer_udp, send_from};
use crate::serve::{
    connection_slots::{ConnectionSlot, ConnectionSlots},
    events::Events,
};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg};
use std::collections::{HashMap, VecDeque};
use std::io::{self, IoSliceMut, PipeReader};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, JoinHandle};
use std::time::Instant;
use tracing::{debug, info, warn};

pub(super) struct TftpServer {
    port: TftpPort,
    largest_block: u16,
    published: Published,
    events: Events,
    slots: ConnectionSlots,
    /// The transfer of each client port.
    threads: HashMap<SocketAddr, SessionThread>,
    /// Threads that were told to end, the oldest first.
    ending: VecDeque<JoinHandle<()>>,
}

struct SessionThread {
    /// Weak, so that socket and file are closed as soon as the transfer ends.
    session: Weak<Mutex<Session>>,
    asked: Asked,
    thread: JoinHandle<()>,
    _slot: Arc<ConnectionSlot>,
}

#[derive(PartialEq, Eq)]
struct Asked {
    bytes: Vec<u8>,
    /// Which of our addresses.
    local: Ipv4Addr,
}

impl TftpServer {
    pub(super) fn new(port: TftpPort, published: Published, events: Events) -> Self {
        let (slots, threads, ending) = Default::default();
        Self { port, largest_block: 512, published, events, slots, threads, ending }
    }

    /// Serves until the other end of `stop` is closed.
    pub(super) fn run(mut self, stop: &PipeReader) -> io::Result<()> {
        let mut next_refresh = Instant::now();
        let mut buffer = [0; LONGEST_REQUEST];
        let ended = loop {
            let sockets = self.port.sockets.iter().map(|(_, socket)| socket.as_fd());
            let mut ready: Vec<_> = [stop.as_fd()]
                .into_iter()
                .chain(sockets)
                .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
                .collect();
            let wait = next_refresh.saturating_duration_since(Instant::now());
            match poll(&mut ready, wait.as_millis() as u16 + 1) {
                Ok(_) if ready[0].any() == Some(true) => break Ok(()),
                Ok(_) | Err(Errno::EINTR) => {}
                Err(errno) => break Err(errno.into()),
            }
            if Instant::now() >= next_refresh {
                next_refresh = Instant::now() + REFRESH_INTERVAL;
                self.forget_ended();
                self.port.refresh();
                if let Some(link) = self.port.lan.reply_link() {
                    self.largest_block = largest_block(link.mtu);
                }
            }
            let received =
                self.port.sockets.iter().find_map(|(_, socket)| Self::receive(socket, &mut buffer));
            let Some((length, peer, local)) = received else { continue };
            // A client behind a router did not boot from this network. Its address is probably forged, so
            // that our answers hit somebody else.
            if self.port.lan.contains(*peer.ip()) {
                self.answer(&buffer[..length], peer, local);
            } else {
                debug!(%peer, "a request from another network");
            }
        };
        Vec::from_iter(self.threads.keys().copied())
            .into_iter()
            .for_each(|peer| self.stop(peer, End::Cancelled));
        self.ending.into_iter().for_each(|thread| drop(thread.join()));
        ended
    }

    /// Returns a datagram's length, its sender, and which of our addresses it was sent to.
    fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> Option<(usize, SocketAddrV4, Ipv4Addr)> {
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(libc::in_pktinfo));
        let fd = socket.as_raw_fd();
        let received = recvmsg::<SockaddrIn>(fd, &mut parts, Some(&mut control), MsgFlags::empty()).ok()?;
        let ControlMessageOwned::Ipv4PacketInfo(info) = received.cmsgs().ok()?.next()? else { return None };
        let (peer, local) = (received.address?, info.ipi_spec_dst.s_addr);
        // A broadcast must be ignored (RFC 1123 §4.2.3.4), and nobody can be reached at port 0.
        let is_valid = local == info.ipi_addr.s_addr && peer.port() != 0;
        is_valid.then(|| (received.bytes, peer.into(), u32::from_be(local).into()))
    }

    fn answer(&mut self, bytes: &[u8], peer: SocketAddrV4, local: Ipv4Addr) {
        let (code, text) = match decode(bytes) {
            Ok(Packet::Read(request)) => {
                return self.answer_read(&request, peer, Asked { bytes: bytes.into(), local });
            }
            Ok(Packet::Write) => (ErrorCode::AccessViolation, "read only"),
            Ok(Packet::Data | Packet::Ack(_) | Packet::Oack) => {
                (ErrorCode::UnknownTransfer, "no such transfer here")
            }
            // An error is never answered with an error.
            Ok(Packet::Error { .. }) => return,
            Err(Malformed::LongName(_)) => (ErrorCode::NotFound, "no such file"),
            Err(why) => {
                debug!(%peer, %why, "not a TFTP request");
                (ErrorCode::IllegalOperation, "not a request")
            }
        };
        self.refuse(peer, local, code, text);
    }

    fn answer_read(&mut self, request: &ReadRequest, peer: SocketAddrV4, asked: Asked) {
        if let Some(earlier) = self.threads.get(&peer.into())
            && let Some(session) = earlier.session.upgrade()
            && lock(&session).take_as_copy(earlier.asked == asked)
        {
            return debug!(%peer, "duplicate request");
        }
        self.stop(peer.into(), End::AskedAgain);
        let local = asked.local;
        if request.mode != Mode::Octet {
            return self.refuse_file(
                peer,
                local,
                request,
                ErrorCode::NotDefined,
                "only octet mode is served",
            );
        }
        let name = self.published.meant_by(request.name).ok_or(NotServed::Unknown);
        match name.and_then(|name| Ok((self.published.open(&name)?, name))) {
            Ok((file, name)) => {
                if let Err(error) = self.start(request, file, &name, peer, asked) {
                    warn!(%peer, name, %error, "cannot start a transfer");
                    self.refuse(peer, local, ErrorCode::NotDefined, "busy, ask again");
                }
            }
            Err(why @ NotServed::Unknown) => {
                self.refuse_file(peer, local, request, ErrorCode::NotFound, &why.to_string())
            }
            Err(why) => self.refuse_file(peer, local, request, ErrorCode::NotDefined, &why.to_string()),
        }
    }

    fn start(
        &mut self,
        request: &ReadRequest,
        file: Opened,
        name: &str,
        peer: SocketAddrV4,
        asked: Asked,
    ) -> io::Result<()> {
        self.forget_ended();
        if self.threads.len() >= MOST_TRANSFERS {
            let evicted = self.slots.evict().ok_or_else(|| io::Error::other("too many transfers"))?;
            self.stop(evicted, End::Evicted);
        }
        // The answer must come from the address that was asked.
        let (binding, _) = self.port.sockets.first().ok_or(io::ErrorKind::NetworkDown)?;
        let socket = open_transfer_udp(&self.port.lan, binding, asked.local)?;
        // Room for a few windows of 64; the kernel gives what its limits allow.
        socket.set_send_buffer_size(1 << 20)?;
        let (began, size) = (Instant::now(), file.size);
        let terms = agree(request, size, self.largest_block);
        debug!(%peer, name, block = terms.block, window = terms.window, "transfer requested");
        let slot = self.slots.take(peer.into());
        let shared = Arc::new(Mutex::new(Session {
            blocks: BlockSender::new(file, terms.block),
            transfer: Transfer::new(began, size, terms),
            socket: Arc::new(socket.into()),
            peer,
            name: name.into(),
            size,
            began,
            slot: Arc::downgrade(&slot),
            events: self.events.clone(),
        }));
        let session = Arc::downgrade(&shared);
        let builder = thread::Builder::new().name("tftp".into()).stack_size(STACK_BYTES);
        let thread = builder.spawn(move || run_to_end(&shared)).inspect_err(|_| {
            // The system allows fewer threads than we do. The client asks again, and then finds room.
            if let Some(evicted) = self.slots.evict() {
                self.stop(evicted, End::Evicted);
            }
        })?;
        self.threads.insert(peer.into(), SessionThread { session, asked, thread, _slot: slot });
        Ok(())
    }

    fn stop(&mut self, peer: SocketAddr, why: End) {
        let Some(SessionThread { session, thread, .. }) = self.threads.remove(&peer) else { return };
        if let Some(session) = session.upgrade() {
            lock(&session).stop(why);
        }
        // A flood of requests must not start threads faster than they end. But on a busy host, waiting for
        // each one would hold up port 69.
        self.ending.push_back(thread);
        if self.ending.len() > MOST_ENDING {
            let _ = self.ending.pop_front().map(JoinHandle::join);
        }
    }

    fn forget_ended(&mut self) {
        self.ending.retain(|thread| !thread.is_finished());
        self.threads.retain(|_, transfer| !transfer.thread.is_finished());
    }

    fn refuse_file(
        &self,
        peer: SocketAddrV4,
        local: Ipv4Addr,
        request: &ReadRequest,
        code: ErrorCode,
        why: &str,
    ) {
        let what = BootEventKind::refused(request.name, why);
        info!(%peer, "{what}");
        // The client does not get the reason, which may name a path on this host.
        self.refuse(
            peer,
            local,
            code,
            if code == ErrorCode::NotFound { "no such file" } else { "not served" },
        );
        self.events.send(None, (*peer.ip()).into(), what);
    }

    fn refuse(&self, peer: SocketAddrV4, local: Ipv4Addr, code: ErrorCode, text: &str) {
        // If this packet is lost, the client asks again.
        let _ = self
            .port
            .any_socket()
            .and_then(|socket| send_from(socket, &self.port.lan, local, &error(code, text), peer));
    }
}

/// Each has a thread, a socket and a buffer of up to 46 KiB.
const MOST_TRANSFERS: usize = 512;
const MOST_ENDING: usize = 128;
const STACK_BYTES: usize = 256 << 10;
/// Ethernet's MTU.
const LONGEST_REQUEST: usize = 1500;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::{bindings::Traffic, events::queue, lan_watch::LanWatch, tftp::listen};
    use nix::time::{ClockId, clock_gettime};
    use std::time::Duration;

    #[test]
    fn a_server_without_transfers_uses_no_cpu_time() {
        let (stopped, stop) = io::pipe().unwrap();
        let running = thread::spawn(move || {
            let watch = LanWatch::new("lo", Vec::new()).unwrap();
            let port = TftpPort::open(&watch, Traffic::BootUdp, 0, listen).unwrap();
            TftpServer::new(port, Published::default(), queue().0).run(&stopped).unwrap();
            Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap())
        });
        poll(&mut [], 500u16).unwrap();
        drop(stop);
        let used = running.join().unwrap();
        assert!(used < Duration::from_millis(50), "{used:?} of 500 ms");
    }
}
