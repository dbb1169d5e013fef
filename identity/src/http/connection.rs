//! One HTTP/1.1 connection, plain or over TLS. Its methods have no time limit: wrap them in [`with_timeout`].

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::http::response::Parts;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

/// The maximum length of the status line and headers without TLS. With TLS, hyper's limit of about 400 KiB applies.
const MAX_PLAIN_HEAD: usize = 8 << 10;
/// The read buffer without TLS. hyper allocates it again and again during a download, and from 128 KiB on musl maps
/// fresh pages for each allocation.
const PLAIN_BUFFER: usize = 64 << 10;

/// A connection to one peer. Dropping it closes it.
#[derive(Debug)]
pub struct Connection {
    to: SocketAddr,
    sender: http1::SendRequest<Full<Bytes>>,
    driver: JoinHandle<()>,
    /// A second handle of the driver's socket.
    socket: std::net::TcpStream,
}

impl Connection {
    pub async fn plain(to: SocketAddr) -> Result<Self, RequestError> {
        let mut options = http1::Builder::new();
        options.max_header_size(MAX_PLAIN_HEAD).max_buf_size(PLAIN_BUFFER);
        let (stream, socket) = connect(to).await?;
        Self::start(to, stream, socket, &options).await
    }

    pub async fn tls(to: SocketAddr, config: Arc<ClientConfig>) -> Result<Self, RequestError> {
        let name = ServerName::IpAddress(to.ip().into());
        let (stream, socket) = connect(to).await?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|source| RequestError::Handshake { to, source })?;
        Self::start(to, stream, socket, &http1::Builder::new()).await
    }

    async fn start<S>(
        to: SocketAddr,
        stream: S,
        socket: std::net::TcpStream,
        options: &http1::Builder,
    ) -> Result<Self, RequestError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let started = options.handshake(TokioIo::new(stream)).await;
        let (sender, driver) = started.map_err(|source| RequestError::Broken { to, source })?;
        let driver = tokio::spawn(async move {
            // The waiting request gets the error.
            let _error = driver.await;
        });
        Ok(Self { to, sender, driver, socket })
    }

    /// Waits until the connection can take a request. Call it before you reuse a connection.
    pub async fn ready(&mut self) -> Result<(), RequestError> {
        self.sender.ready().await.map_err(|source| RequestError::Broken { to: self.to, source })
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Whether the peer has neither sent nor closed anything since its last answer. This asks the kernel, because the
    /// driver notices nothing while its runtime is not running.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_closed()
            && self.socket.peek(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Sends a request and waits for the head of its response. `headers` must include `host`.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<StreamedResponse, RequestError> {
        let to = self.to;
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body.into())).map_err(|_| RequestError::Answer { to })?;
        let response = self.sender.send_request(request).await;
        let (head, body) = response.map_err(|source| RequestError::Broken { to, source })?.into_parts();
        Ok(StreamedResponse { head, to, body })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

async fn connect(to: SocketAddr) -> Result<(TcpStream, std::net::TcpStream), RequestError> {
    let failed = |source| RequestError::Connect { to, source };
    let stream = TcpStream::connect(to).await.map_err(failed)?;
    // Nagle's algorithm would delay small requests by up to 40 ms.
    stream.set_nodelay(true).map_err(failed)?;
    let socket = stream.as_fd().try_clone_to_owned().map_err(failed)?;
    Ok((stream, socket.into()))
}

/// A response whose body has not been read yet. Its [`Connection`] must live until it has.
#[derive(Debug)]
pub struct StreamedResponse {
    pub head: Parts,
    to: SocketAddr,
    body: Incoming,
}

impl StreamedResponse {
    /// The next bytes of the body, or `None` at its end.
    pub async fn read_chunk(&mut self) -> Result<Option<Bytes>, RequestError> {
        let frame = self.body.frame().await.transpose();
        let frame = frame.map_err(|source| RequestError::Broken { to: self.to, source })?;
        // The only frame without data is the last one, with the trailers.
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// Reads the whole body, and fails as soon as it is longer than `max_bytes`.
    pub async fn collect(mut self, max_bytes: usize) -> Result<Response, RequestError> {
        let mut body = Vec::new();
        loop {
            match self.read_chunk().await {
                Ok(None) => return Ok(Response { status: self.head.status.as_u16(), body }),
                Ok(Some(chunk)) if chunk.len() <= max_bytes - body.len() => body.extend_from_slice(&chunk),
                Ok(Some(_)) | Err(_) => return Err(RequestError::Answer { to: self.to }),
            }
        }
    }
}

/// Status code and body of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub body: Vec<u8>,
}

/// Cancels `work` with [`RequestError::TimedOut`] after `limit`.
pub async fn with_timeout<T>(
    to: SocketAddr,
    limit: Duration,
    work: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    tokio::time::timeout(limit, work).await.unwrap_or(Err(RequestError::TimedOut { to, limit }))
}

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("cannot connect to {to}")]
    Connect { to: SocketAddr, source: io::Error },
    #[error("{to} is not the expected peer: {why}")]
    NotThePeer { to: SocketAddr, why: String },
    #[error("the TLS handshake with {to} failed")]
    Handshake { to: SocketAddr, source: io::Error },
    #[error("lost the connection to {to}")]
    Broken { to: SocketAddr, source: hyper::Error },
    #[error("{to} did not respond within {} ms", limit.as_millis())]
    TimedOut { to: SocketAddr, limit: Duration },
    #[error("the response from {to} is too long or incomplete")]
    Answer { to: SocketAddr },
}

impl RequestError {
    /// Why the handshake failed, if TLS was the cause rather than the network.
    pub fn tls_error(&self) -> Option<&rustls::Error> {
        let Self::Handshake { source, .. } = self else { return None };
        source.get_ref()?.downcast_ref()
    }
}

/// Keeps only the cause, for callers whose own errors already name the peer.
impl From<RequestError> for io::Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Connect { source, .. } | RequestError::Handshake { source, .. } => source,
            RequestError::Broken { source, .. } => Self::other(source),
            RequestError::TimedOut { .. } => Self::new(io::ErrorKind::TimedOut, error),
            RequestError::NotThePeer { .. } | RequestError::Answer { .. } => Self::other(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Sends a request to a server that gives this answer and closes the connection.
    async fn get(answer: String, max_bytes: usize) -> Result<Response, RequestError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
        });
        let mut connection = Connection::plain(to).await?;
        connection.send(Method::GET, "/", &[("host", "x")], Vec::new()).await?.collect(max_bytes).await
    }

    #[tokio::test]
    async fn a_body_is_limited_however_its_end_is_marked() {
        for rest in [
            "content-length: 5\r\n\r\nhello",
            "transfer-encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\nx: y\r\n\r\n",
            "\r\nhello",
        ] {
            let answer = format!("HTTP/1.1 200 OK\r\n{rest}");
            assert_eq!(get(answer.clone(), 5).await.unwrap().body, b"hello");
            assert!(matches!(get(answer, 4).await, Err(RequestError::Answer { .. })), "{rest:?}");
        }
    }

    #[tokio::test]
    async fn a_truncated_body_is_refused() {
        let answer = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhel";
        assert!(matches!(get(answer.into(), 5).await, Err(RequestError::Answer { .. })));
    }

    #[tokio::test]
    async fn the_head_of_a_plain_answer_is_limited() {
        let answer = |bytes| format!("HTTP/1.1 200 OK\r\nx: {}\r\n\r\n", "a".repeat(bytes));
        assert!(get(answer(MAX_PLAIN_HEAD - 100), 0).await.is_ok());
        assert!(matches!(get(answer(MAX_PLAIN_HEAD), 0).await, Err(RequestError::Broken { .. })));
    }
}
