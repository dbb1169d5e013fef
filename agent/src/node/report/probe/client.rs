//! HTTP requests to k3s and etcd, each with a time limit.

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use rustls::{ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The time limit of a request.
pub const LIMIT: Duration = Duration::from_secs(2);
/// How long a request goes on in the background after its time limit, so that its connection can be reused.
const PATIENCE: Duration = Duration::from_secs(6);
/// The maximum length of an answer from our own k3s. Enough for a list of a thousand nodes.
const LONG: usize = 32 << 20;
/// The maximum length of an answer from another machine.
const SHORT: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("{to} did not answer within {} ms", limit.as_millis())]
    TimedOut { to: SocketAddr, limit: Duration },
    #[error("cannot connect to {to}")]
    Connect { to: SocketAddr, source: std::io::Error },
    #[error("the TLS handshake with {to} failed")]
    Handshake { to: SocketAddr, source: std::io::Error },
    #[error("the connection to {to} broke")]
    Broken { to: SocketAddr, source: hyper::Error },
    #[error("the answer of {to} is too long or incomplete")]
    Answer { to: SocketAddr },
    #[error("cannot use a certificate, key or header")]
    Setup,
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
}

/// Status code and body of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    pub body: Vec<u8>,
}

/// A request.
#[derive(Debug, Clone, Copy)]
pub struct Ask<'a> {
    pub to: SocketAddr,
    pub path: &'a str,
    /// Sends a `POST` with this JSON, or a `GET` if `None`.
    pub json: Option<&'a str>,
    /// Whether the request changes something. Then it ends with its time limit, and is sent only once.
    pub changes: bool,
    pub limit: Duration,
    /// The maximum length of the answer in bytes.
    pub longest: usize,
}

impl<'a> Ask<'a> {
    pub fn get(to: SocketAddr, path: &'a str) -> Self {
        Self { to, path, json: None, changes: false, limit: LIMIT, longest: LONG }
    }

    /// With the limit for answers from other machines.
    pub fn short(self) -> Self {
        Self { longest: SHORT, ..self }
    }

    /// Uses a new connection without TLS.
    pub async fn plain(self) -> Result<HttpResponse, AskError> {
        self.within(async {
            let mut connection = Connection::over(self.connect().await?, self.to).await?;
            self.exchange(&mut connection).await
        })
        .await
    }

    /// After its time limit, a request that only reads goes on in the background. If its connection were closed, a busy
    /// server would have to make a new one for the next request, and be even slower.
    pub async fn tls(self, client: &Client) -> Result<HttpResponse, AskError> {
        if self.changes {
            return self.within(self.send(client)).await;
        }
        let Self { to, longest, limit, .. } = self;
        let (path, json, client) = (self.path.to_owned(), self.json.map(str::to_owned), client.clone());
        let request = tokio::spawn(async move {
            let json = json.as_deref();
            let ask = Ask { to, path: &path, json, changes: false, limit: limit.max(PATIENCE), longest };
            ask.within(ask.send(&client)).await
        });
        self.within(async { request.await.unwrap_or(Err(AskError::Answer { to })) }).await
    }

    /// Over a kept connection, or else over a new one.
    async fn send(&self, client: &Client) -> Result<HttpResponse, AskError> {
        // One handshake at a time: a busy server may need seconds for each.
        let turn = client.turn(self.to);
        loop {
            let making = turn.lock().await;
            let Some(mut kept) = client.take(self.to) else {
                let stream = self.handshake(&client.config).await?;
                drop(making);
                return self.first(stream, client).await;
            };
            drop(making);
            match self.exchange(&mut kept).await {
                // The server may have closed it meanwhile.
                Err(AskError::Broken { .. }) if !self.changes => {}
                Err(error) => return Err(error),
                Ok(answer) => {
                    client.keep(self.to, kept);
                    return Ok(answer);
                }
            }
        }
    }

    /// The first request on a new connection, which is then kept.
    async fn first(&self, stream: TlsStream<TcpStream>, client: &Client) -> Result<HttpResponse, AskError> {
        let mut connection = Connection::over(stream, self.to).await?;
        let answer = self.exchange(&mut connection).await?;
        client.keep(self.to, connection);
        Ok(answer)
    }

    /// Whether something speaks TLS at this address, even if one side refuses the other.
    /// A slow answer does not count as none, so without one, a new handshake decides.
    pub async fn speaks_tls(self, client: &Client) -> bool {
        if client.knows(self.to) && self.tls(client).await.is_ok() {
            return true;
        }
        match self.within(self.handshake(&client.config)).await {
            Ok(stream) => {
                // etcd would log a connection without a request as rejected.
                let _whatever = self.within(self.first(stream, client)).await;
                true
            }
            // An alert is TLS, too. etcd sends one to clients without a certificate.
            Err(AskError::Handshake { source, .. }) => {
                let inner = source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
                let refused = |error: &_| {
                    matches!(error, rustls::Error::AlertReceived(_) | rustls::Error::InvalidCertificate(_))
                };
                inner.is_some_and(refused)
            }
            Err(_) => false,
        }
    }

    async fn within<T>(&self, work: impl Future<Output = Result<T, AskError>>) -> Result<T, AskError> {
        let Self { to, limit, .. } = *self;
        tokio::time::timeout(limit, work).await.unwrap_or(Err(AskError::TimedOut { to, limit }))
    }

    async fn connect(&self) -> Result<TcpStream, AskError> {
        let to = self.to;
        let stream = TcpStream::connect(to).await.map_err(|source| AskError::Connect { to, source })?;
        stream.set_nodelay(true).map_err(|source| AskError::Connect { to, source })?;
        Ok(stream)
    }

    async fn handshake(&self, config: &Arc<ClientConfig>) -> Result<TlsStream<TcpStream>, AskError> {
        let to = self.to;
        let name = ServerName::IpAddress(to.ip().into());
        TlsConnector::from(config.clone())
            .connect(name, self.connect().await?)
            .await
            .map_err(|source| AskError::Handshake { to, source })
    }

    async fn exchange(&self, connection: &mut Connection) -> Result<HttpResponse, AskError> {
        let to = self.to;
        let broken = |source| AskError::Broken { to, source };
        let method = if self.json.is_some() { Method::POST } else { Method::GET };
        let mut request = Request::builder().method(method).uri(self.path).header("host", to.to_string());
        if self.json.is_some() {
            request = request.header("content-type", "application/json");
        }
        let body = Bytes::copy_from_slice(self.json.unwrap_or_default().as_bytes());
        let request = request.body(Full::new(body)).map_err(|_| AskError::Setup)?;
        connection.sender.ready().await.map_err(broken)?;
        let response = connection.sender.send_request(request).await.map_err(broken)?;
        let status = response.status().as_u16();
        let body = Limited::new(response.into_body(), self.longest).collect().await;
        let body = body.map_err(|_| AskError::Answer { to })?.to_bytes().to_vec();
        Ok(HttpResponse { status, body })
    }
}

/// An HTTP connection. It ends when it is dropped.
#[derive(Debug)]
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    _driver: JoinSet<()>,
}

impl Connection {
    async fn over<S>(stream: S, to: SocketAddr) -> Result<Self, AskError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|source| AskError::Broken { to, source })?;
        let mut driver = JoinSet::new();
        driver.spawn(async {
            // The next request notices its end.
            let _ended = connection.await;
        });
        Ok(Self { sender, _driver: driver })
    }
}

/// Makes requests with one TLS configuration, and keeps the connections for later ones. For etcd and k3s, a TLS
/// handshake is more work than all requests of a round.
#[derive(Debug, Clone)]
pub struct Client {
    config: Arc<ClientConfig>,
    idle: Arc<Mutex<BTreeMap<SocketAddr, Vec<Connection>>>>,
    /// Held during the handshake with an address.
    turns: Arc<Mutex<BTreeMap<SocketAddr, Turn>>>,
}

type Turn = Arc<tokio::sync::Mutex<()>>;

impl Client {
    fn new(config: ClientConfig) -> Self {
        Self { config: Arc::new(config), idle: Arc::default(), turns: Arc::default() }
    }

    /// Whether a connection to this address is free.
    fn knows(&self, to: SocketAddr) -> bool {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.get(&to).is_some_and(|kept| !kept.is_empty())
    }

    fn turn(&self, to: SocketAddr) -> Turn {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner).entry(to).or_default().clone()
    }

    fn take(&self, to: SocketAddr) -> Option<Connection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = idle.get_mut(&to)?;
        kept.retain(|connection| !connection.sender.is_closed());
        kept.pop()
    }

    fn keep(&self, to: SocketAddr, connection: Connection) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).entry(to).or_default().push(connection);
    }
}

/// Accepts any server certificate. Only for public data, and for hashes that are compared later. `own` is our
/// own certificate and key in PEM.
pub fn any_certificate(own: Option<(&[u8], &[u8])>) -> Result<Client, AskError> {
    let verifier = Arc::new(AnyCertificate(Arc::new(ring::default_provider())));
    let config = ClientConfig::builder_with_provider(verifier.0.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    with_own(config, own)
}

/// Accepts only servers whose certificate this CA has signed. All arguments are in PEM.
pub fn signed_by(ca: &[u8], own: Option<(&[u8], &[u8])>) -> Result<Client, AskError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca) {
        roots.add(certificate.map_err(|_| AskError::Setup)?)?;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    with_own(config, own)
}

fn with_own(
    config: ConfigBuilder<ClientConfig, WantsClientCert>,
    own: Option<(&[u8], &[u8])>,
) -> Result<Client, AskError> {
    let config = match own {
        None => config.with_no_client_auth(),
        Some((certificates, key)) => {
            let chain = CertificateDer::pem_slice_iter(certificates).collect::<Result<Vec<_>, _>>();
            let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| AskError::Setup)?;
            config.with_client_auth_cert(chain.map_err(|_| AskError::Setup)?, key)?
        }
    };
    Ok(Client::new(config))
}

#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
