//! Serves one connection: reads requests and sends files, until one side ends it.

use super::{
    request::{FileRequest, LARGEST, Target, read},
    response::{FileResponse, refusal, respond},
};
use crate::{
    boot::{
        event::BootEventKind,
        published::{NotServed, Opened, Published},
    },
    serve::{connection_slots::ConnectionSlot, events::Events},
};
use hyper::{Method, StatusCode};
use nix::{errno::Errno, sys::sendfile::sendfile};
use socket2::SockRef;
use std::{
    io,
    net::SocketAddr,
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
        let head = head??;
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
) -> io::Result<Option<Result<FileRequest, StatusCode>>> {
    loop {
        match read(bytes) {
            Ok(Some((request, length))) => {
                bytes.drain(..length);
                return Ok(Some(Ok(request)));
            }
            Err(status) => return Ok(Some(Err(status))),
            Ok(None) => {}
        }
        bytes.reserve(1024);
        // The parser sets this limit: a head of the largest size is complete, bad or too large.
        debug_assert!(bytes.len() <= 2 * LARGEST);
        if stream.read_buf(bytes).await? == 0 {
            return Ok(None);
        }
    }
}

fn decide(
    request: &FileRequest,
    peer: SocketAddr,
    served: &FileServer,
) -> (FileResponse, Option<Opened>, String) {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return (refusal(StatusCode::METHOD_NOT_ALLOWED, request.close), None, String::new());
    }
    let name = match &request.target {
        None => return (refusal(StatusCode::NOT_FOUND, request.close), None, String::new()),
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
        NotServed::Unknown => StatusCode::NOT_FOUND,
        NotServed::Open { .. } | NotServed::Changed { .. } => {
            warn!(name, %why, "file not served");
            StatusCode::SERVICE_UNAVAILABLE
        }
    };
    (refusal(status, request.close), None, name)
}

async fn answer(
    stream: &mut TcpStream,
    peer: SocketAddr,
    served: &FileServer,
    response: FileResponse,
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
        // Only full segments leave until the end, as with nginx's `tcp_nopush`.
        SockRef::from(&*stream).set_tcp_cork(true)?;
        within(stream.write_all(response.head.as_bytes())).await?;
        send_file(stream, &opened, first, count).await?;
        SockRef::from(&*stream).set_tcp_cork(false)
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
    timeout(WITHOUT_PROGRESS, work).await?
}

/// For a whole head, counted from the last answer or from the start.
const FOR_A_HEAD: Duration = Duration::from_secs(15);
const FOR_THE_REST: Duration = Duration::from_millis(500);
const WITHOUT_PROGRESS: Duration = Duration::from_secs(30);
/// Bytes for each call of sendfile(2). With more, the other connections would wait too long for a slow disk.
const PIECE: usize = 1 << 20;
