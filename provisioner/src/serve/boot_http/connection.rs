//! Serves one connection: reads requests and sends files, until one side ends it.

use super::{
    request::{Head, LARGEST, Method, Request, Target, read},
    response::{Response, Status, refusal, respond},
};
use crate::{
    boot::{
        event::BootEventKind,
        published::{NotServed, Opened, Published},
    },
    serve::{events::Events, connection_slots::ConnectionSlot},
};
use nix::{
    errno::Errno,
    sys::{
        sendfile::sendfile,
        socket::{MsgFlags, send},
    },
};
use std::{
    io,
    net::SocketAddr,
    os::fd::AsRawFd,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::TcpStream,
    time::timeout,
};
use tracing::{info, warn};

pub(super) struct FileServer {
    pub(super) published: Published,
    pub(super) events: Events,
}

/// Answers requests until the client closes the connection, is too slow, or sends something invalid.
pub(super) async fn serve(
    stream: &mut TcpStream,
    peer: SocketAddr,
    served: FileServer,
    slot: &ConnectionSlot,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut bytes = Vec::with_capacity(1024);
    loop {
        slot.set_idle(true);
        let head = timeout(FOR_A_HEAD, next_head(stream, &mut bytes)).await;
        slot.set_idle(false);
        let head = head.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        let (response, opened, name) = match &head {
            None => return Ok(()),
            Some(Ok(request)) => decide(request, peer, &served),
            Some(Err(status)) => (refusal(*status, true), None, String::new()),
        };
        let close = response.close;
        answer(stream, peer, &served, response, opened, name).await?;
        if close {
            // Read what the client still sends. Otherwise it would see a reset before the answer.
            stream.shutdown().await?;
            let mut rest = [0; 1024];
            let mut most = 64;
            while most > 0 && matches!(timeout(FOR_THE_REST, stream.read(&mut rest)).await, Ok(Ok(1..))) {
                most -= 1;
            }
            return Ok(());
        }
    }
}

/// Reads the next head. Bytes behind it are kept for the next request. `None` at the end of the connection.
async fn next_head(
    stream: &mut TcpStream,
    bytes: &mut Vec<u8>,
) -> io::Result<Option<Result<Request, Status>>> {
    loop {
        match read(bytes) {
            Head::Whole { request, length } => {
                bytes.drain(..length);
                return Ok(Some(Ok(request)));
            }
            Head::Bad => return Ok(Some(Err(Status::BadRequest))),
            Head::Large => return Ok(Some(Err(Status::HeadTooLarge))),
            Head::Partial => {}
        }
        bytes.reserve(1024);
        // The parser sets this limit: a head of the largest size is complete, bad or too large.
        debug_assert!(bytes.len() <= 2 * LARGEST);
        if stream.read_buf(bytes).await? == 0 {
            return Ok(None);
        }
    }
}

fn decide(request: &Request, peer: SocketAddr, served: &FileServer) -> (Response, Option<Opened>, String) {
    if request.method == Method::Other {
        return (refusal(Status::NotAllowed, request.close), None, String::new());
    }
    let name = match &request.target {
        None => return (refusal(Status::NotFound, request.close), None, String::new()),
        Some(Target::Boot(name)) => name.clone(),
        Some(Target::Artifact(digest)) => digest.to_string(),
    };
    let why = match served.published.open(&name) {
        Ok(opened) => return (respond(request, opened.size, opened.digest), Some(opened), name),
        Err(why) => why,
    };
    if let Some(Target::Boot(name)) = &request.target {
        served.events.send(None, peer.ip(), BootEventKind::refused(name.as_bytes(), &why.to_string()));
    }
    let status = match why {
        NotServed::Unknown => Status::NotFound,
        NotServed::Open { .. } | NotServed::Changed { .. } => {
            warn!(name, %why, "file not served");
            Status::Trouble
        }
    };
    (refusal(status, request.close), None, name)
}

async fn answer(
    stream: &mut TcpStream,
    peer: SocketAddr,
    served: &FileServer,
    response: Response,
    opened: Option<Opened>,
    name: String,
) -> io::Result<()> {
    let (Some(opened), Some((first, count))) = (opened, response.body) else {
        return within(stream.write_all(response.head.as_bytes())).await;
    };
    let report = |what| served.events.send(None, peer.ip(), what);
    // Agents fetch large artifacts in pieces. The first piece counts as the start, and
    // the last one as the end.
    if first == 0 {
        report(BootEventKind::HttpStart { name: name.clone() });
    }
    let began = Instant::now();
    let sent = async {
        write_head(stream, response.head.as_bytes(), count > 0).await?;
        send_file(stream, &opened, first, count).await
    }
    .await;
    let ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    match &sent {
        Ok(()) if first + count == opened.size => {
            info!(%peer, name, bytes = count, ms, "file sent");
            report(BootEventKind::HttpDone { name, bytes: count, ms });
        }
        Ok(()) => {}
        Err(error) => report(BootEventKind::HttpFailed { name, why: error.to_string() }),
    }
    sent
}

/// Sends the head. `MSG_MORE` holds it back for a moment, so that it shares a packet with the
/// first bytes of the file.
async fn write_head(stream: &mut TcpStream, mut head: &[u8], more: bool) -> io::Result<()> {
    let more = if more { MsgFlags::from_bits_retain(libc::MSG_MORE) } else { MsgFlags::empty() };
    let flags = MsgFlags::MSG_NOSIGNAL | more;
    while !head.is_empty() {
        let sent = within(stream.async_io(Interest::WRITABLE, || Ok(send(stream.as_raw_fd(), head, flags)?)))
            .await?;
        head = &head[sent..];
    }
    Ok(())
}

async fn send_file(stream: &TcpStream, opened: &Opened, first: u64, count: u64) -> io::Result<()> {
    let mut offset = i64::try_from(first).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut left = count;
    while left > 0 {
        let piece = usize::try_from(left).unwrap_or(usize::MAX).min(PIECE);
        let sent = within(stream.async_io(Interest::WRITABLE, || {
            match sendfile(stream, &opened.file, Some(&mut offset), piece) {
                // The file is shorter than when it was opened.
                Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(sent) => Ok(sent),
                Err(Errno::EINTR) => Err(io::ErrorKind::WouldBlock.into()),
                Err(errno) => Err(errno.into()),
            }
        }))
        .await?;
        left -= sent as u64;
    }
    Ok(())
}

/// Fails if there is no progress in time. A client that takes nothing for so long is gone.
async fn within<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(WITHOUT_PROGRESS, work).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// For a whole head, counted from the last answer or from the start.
const FOR_A_HEAD: Duration = Duration::from_secs(15);
const FOR_THE_REST: Duration = Duration::from_millis(500);
const WITHOUT_PROGRESS: Duration = Duration::from_secs(30);
/// Bytes for each call of sendfile(2). With more, the other connections would wait too long for a slow disk.
const PIECE: usize = 1 << 20;
