//! Downloads artifacts from the provisioner:
//! `GET /artifact/<sha256>` with ranges, over plain HTTP/1.1 (RFC 9110 §14).
//!
//! Ranges are not verified here; the caller compares digests. Lengths are checked before a body is read, and
//! a slow or silent peer costs only a limited time.

use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, TRANSFER_ENCODING};
use hyper::http::response::Parts;
use hyper::{Method, Version};
use muster_identity::http::{Connection, StreamedResponse, with_timeout};
use muster_protocol::ids::Digest;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::runtime::{self, Runtime};

/// Where artifacts come from.
pub trait Source: Send {
    /// Fills `into` with the artifact's bytes from `offset` on. The caller must verify them.
    fn part(&mut self, digest: &Digest, offset: u64, into: &mut [u8]) -> Result<(), FetchError>;

    /// The whole artifact, if it is not longer than `at_most`. Its digest is verified.
    fn whole(&mut self, digest: &Digest, at_most: u64) -> Result<Vec<u8>, FetchError>;
}

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("cannot reach the provisioner's HTTP port at {at}")]
    Connect { at: SocketAddr, source: io::Error },
    #[error("artifact {digest}: the connection failed")]
    Connection { digest: Digest, source: io::Error },
    #[error("artifact {digest}: the provisioner returned HTTP {status}")]
    Status { digest: Digest, status: u16 },
    #[error("artifact {digest}: invalid response: {why}")]
    Answer { digest: Digest, why: String },
    #[error("artifact {digest} has {have} bytes, but at most {at_most} were expected")]
    TooLong { digest: Digest, have: u64, at_most: u64 },
    #[error("artifact {digest} is damaged: its digest is {have}")]
    OtherBytes { digest: Digest, have: Digest },
}

/// A connection that is silent for this long is closed, and the request is repeated.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum speed in bytes per second. A slower transfer is aborted.
const MIN_SPEED: u64 = 16 << 10;
/// How often a request is tried before its error is returned.
const TRIES: u32 = 3;

/// A blocking HTTP client that keeps its connection open between requests.
///
/// Use and drop it on a plain thread or in `spawn_blocking`. In async code, its runtime would panic.
pub struct Http {
    at: SocketAddr,
    /// The connection and the runtime that drives it. Dropping both closes the socket at once.
    connection: Option<(Connection, Runtime)>,
}

impl Http {
    pub fn new(at: SocketAddr) -> Self {
        Self { at, connection: None }
    }

    fn ask(&mut self, digest: &Digest, body: &mut Body<'_>) -> Result<(), FetchError> {
        let mut tries = 0;
        loop {
            tries += 1;
            let kept = self.connection.is_some();
            match self.once(digest, body) {
                Ok(()) => return Ok(()),
                Err(error) => {
                    // The rest of a failed answer may still be on this connection.
                    self.connection = None;
                    let again = match &error {
                        FetchError::Connect { .. } | FetchError::Connection { .. } => true,
                        FetchError::Status { status, .. } => *status >= 500,
                        FetchError::Answer { .. }
                        | FetchError::TooLong { .. }
                        | FetchError::OtherBytes { .. } => false,
                    };
                    // The server may have closed an idle connection. That does not count as a try.
                    if kept && again {
                        tries -= 1;
                    }
                    if !again || tries >= TRIES {
                        return Err(error);
                    }
                }
            }
        }
    }

    fn once(&mut self, digest: &Digest, body: &mut Body<'_>) -> Result<(), FetchError> {
        let at = self.at;
        let (connection, runtime) = match &mut self.connection {
            Some(open) => open,
            empty => empty.insert(connect(at).map_err(|source| FetchError::Connect { at, source })?),
        };
        runtime.block_on(download(connection, at, digest, body))
    }
}

impl Source for Http {
    fn part(&mut self, digest: &Digest, offset: u64, into: &mut [u8]) -> Result<(), FetchError> {
        if into.is_empty() {
            return Ok(());
        }
        self.ask(digest, &mut Body::Part { first: offset, into })
    }

    fn whole(&mut self, digest: &Digest, at_most: u64) -> Result<Vec<u8>, FetchError> {
        let mut bytes = Vec::new();
        self.ask(digest, &mut Body::Whole { at_most, into: &mut bytes })?;
        let have = Digest::of(&bytes);
        if have != *digest {
            return Err(FetchError::OtherBytes { digest: *digest, have });
        }
        Ok(bytes)
    }
}

fn connect(at: SocketAddr) -> io::Result<(Connection, Runtime)> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    Ok((runtime.block_on(with_timeout(at, TIMEOUT, Connection::plain(at)))?, runtime))
}

/// Sends one request, checks the head of the answer, and reads its body.
async fn download(
    connection: &mut Connection,
    at: SocketAddr,
    digest: &Digest,
    body: &mut Body<'_>,
) -> Result<(), FetchError> {
    let failed = |source| FetchError::Connection { digest: *digest, source };
    let wrong = |why: String| FetchError::Answer { digest: *digest, why };
    let range = match body {
        Body::Part { first, into } => Some((*first, first.saturating_add(into.len() as u64 - 1))),
        Body::Whole { .. } => None,
    };
    let (host, bytes) = (at.to_string(), range.map(|(first, last)| format!("bytes={first}-{last}")));
    let mut headers = vec![("host", host.as_str())];
    headers.extend(bytes.as_deref().map(|bytes| ("range", bytes)));
    let request = async {
        connection.ready().await?;
        connection.send(Method::GET, &format!("/artifact/{digest}"), &headers, Vec::new()).await
    };
    let mut response = with_timeout(at, TIMEOUT, request).await.map_err(|error| failed(error.into()))?;

    let length = content_length(&response.head).map_err(failed)?;
    match (range, response.head.status.as_u16()) {
        (Some(_), 206) | (None, 200) => (),
        (_, status) => return Err(FetchError::Status { digest: *digest, status }),
    }
    let length = length.ok_or_else(|| wrong("missing Content-Length".into()))?;
    if let Some((first, last)) = range {
        let promised = format!("bytes {first}-{last}/");
        let sent = response.head.headers.get(CONTENT_RANGE);
        if !sent.is_some_and(|sent| sent.as_bytes().starts_with(promised.as_bytes()))
            || length != last - first + 1
        {
            return Err(wrong(format!("its length ({length} bytes) or range does not match the request")));
        }
    }
    let too_long = |at_most| FetchError::TooLong { digest: *digest, have: length, at_most };
    let into: &mut [u8] = match body {
        Body::Part { into, .. } if length != into.len() as u64 => {
            return Err(too_long(into.len() as u64));
        }
        Body::Part { into, .. } => into,
        Body::Whole { at_most, into } => {
            let fitting = usize::try_from(length).ok().filter(|_| length <= *at_most);
            **into = vec![0; fitting.ok_or(too_long(*at_most))?];
            into
        }
    };
    let deadline = Instant::now() + TIMEOUT + Duration::from_secs(length / MIN_SPEED);
    read_body(&mut response, into, deadline).await.map_err(failed)
}

/// Stricter than hyper: an answer must be HTTP/1.1, and only one Content-Length may say where its body ends.
fn content_length(head: &Parts) -> io::Result<Option<u64>> {
    let bad = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
    if head.version != Version::HTTP_11 {
        return Err(bad("the response is not HTTP/1.1"));
    }
    if head.headers.contains_key(TRANSFER_ENCODING) {
        return Err(bad("the response is chunked"));
    }
    let mut values = head.headers.get_all(CONTENT_LENGTH).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(bad("duplicate Content-Length"));
    }
    let length = value.to_str().ok().and_then(|text| text.parse().ok());
    length.map(Some).ok_or_else(|| bad("Content-Length is not a number"))
}

/// Fills `into`. Fails after `deadline`, or if the peer is silent for [`TIMEOUT`].
async fn read_body(
    response: &mut StreamedResponse,
    mut into: &mut [u8],
    deadline: Instant,
) -> io::Result<()> {
    let too_slow = || io::Error::new(io::ErrorKind::TimedOut, "the peer is too slow");
    while !into.is_empty() {
        if Instant::now() >= deadline {
            return Err(too_slow());
        }
        let chunk = tokio::time::timeout(TIMEOUT, response.read_chunk()).await.map_err(|_| too_slow())??;
        let chunk = chunk.ok_or(io::ErrorKind::UnexpectedEof)?;
        into.split_off_mut(..chunk.len()).ok_or(io::ErrorKind::InvalidData)?.copy_from_slice(&chunk);
    }
    Ok(())
}

/// Where the body of an answer goes.
enum Body<'a> {
    /// Exactly these bytes of the artifact, from `first` on.
    Part { first: u64, into: &'a mut [u8] },
    /// The whole artifact.
    Whole { at_most: u64, into: &'a mut Vec<u8> },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::closed_port;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::thread;

    /// A server that sends one of these answers to each connection.
    fn server(answers: Vec<Vec<u8>>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        thread::spawn(move || {
            for answer in answers {
                let (mut stream, _) = listener.accept().unwrap();
                let mut asked = BufReader::new(stream.try_clone().unwrap()).lines();
                while asked.next().is_some_and(|line| line.is_ok_and(|line| !line.is_empty())) {}
                stream.write_all(&answer).unwrap();
            }
        });
        at
    }

    fn whole(answer: &str, at_most: u64) -> Result<Vec<u8>, FetchError> {
        let at = server(vec![answer.as_bytes().to_vec(); TRIES as usize]);
        Http::new(at).whole(&Digest::of(b"hello"), at_most)
    }

    #[test]
    fn a_whole_artifact_is_read_and_compared() {
        assert_eq!(whole("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello", 5).unwrap(), b"hello");
        let other = whole("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhallo", 5);
        assert!(matches!(other, Err(FetchError::OtherBytes { .. })));
    }

    #[test]
    fn a_length_beyond_what_was_expected_is_refused_before_reading() {
        let huge = whole("HTTP/1.1 200 OK\r\nContent-Length: 999999999999\r\n\r\n", 5);
        assert!(matches!(huge, Err(FetchError::TooLong { have: 999_999_999_999, at_most: 5, .. })));
    }

    #[test]
    fn answers_that_are_not_http_or_have_no_length_are_refused() {
        for answer in [
            "HTTP/1.1 200 OK\r\n\r\nhello",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 5\r\n\r\nhello",
            "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
            "HTTP/1.1 200 OK\r\nnonsense\r\n\r\n",
            "HTTP/1.1 206 OK\r\nContent-Length: 5\r\n\r\nhello",
            "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
            "SSH-2.0-OpenSSH\r\n\r\n",
            "",
        ] {
            assert!(whole(answer, 5).is_err(), "{answer:?}");
        }
        let long = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "a".repeat(9000));
        assert!(whole(&long, 5).is_err());
    }

    #[test]
    fn a_range_must_be_the_one_that_was_asked_for() {
        let part = |answer: &str| {
            let at = server(vec![answer.as_bytes().to_vec()]);
            let mut into = [0; 3];
            Http::new(at).part(&Digest::of(b"hello"), 1, &mut into).map(|()| into)
        };
        let right =
            "HTTP/1.1 206 Partial Content\r\nContent-Range: bytes 1-3/5\r\nContent-Length: 3\r\n\r\nell";
        assert_eq!(&part(right).unwrap(), b"ell");
        assert!(part(&right.replace("1-3", "2-4")).is_err());
        assert!(part("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello").is_err());
    }

    #[test]
    fn a_connection_that_breaks_is_made_again() {
        let good = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello".to_vec();
        let at = server(vec![good[..good.len() - 2].to_vec(), b"HTTP/1.1 503 busy\r\n\r\n".to_vec(), good]);
        assert_eq!(Http::new(at).whole(&Digest::of(b"hello"), 5).unwrap(), b"hello");
    }

    #[tokio::test]
    async fn a_peer_that_trickles_is_left_after_the_time_that_a_slow_one_needs() {
        let read = async |deadline| {
            let at = server(vec![b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nmore".to_vec()]);
            let mut connection = Connection::plain(at).await.unwrap();
            let mut response = connection.send(Method::GET, "/", &[], Vec::new()).await.unwrap();
            read_body(&mut response, &mut [0; 4], deadline).await
        };
        read(Instant::now() + TIMEOUT).await.unwrap();
        assert_eq!(read(Instant::now()).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    /// A node closes the connection after each chunk of its snapshot.
    #[tokio::test]
    async fn a_blocking_task_can_download_from_a_server_that_closes_each_connection() {
        let answer = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhello";
        let mut http = Http::new(server(vec![answer.to_vec(); 5]));
        let downloads = move || (0..5).try_for_each(|_| http.whole(&Digest::of(b"hello"), 5).map(drop));
        tokio::task::spawn_blocking(downloads).await.unwrap().unwrap();
    }

    #[test]
    fn nobody_there_is_said_so() {
        let (_reserved, at) = closed_port();
        let error = Http::new(at).whole(&Digest::of(b""), 5).unwrap_err();
        assert!(matches!(error, FetchError::Connect { .. }));
    }
}
