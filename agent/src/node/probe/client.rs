//! HTTP requests to k3s and etcd, each with a time limit.

use hyper::Method;
use muster_identity::http::{Connection, RequestError, Response, with_timeout};
use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use rustls::{ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time limit of a request.
pub const LIMIT: Duration = Duration::from_secs(2);
/// How long a request goes on in the background after its time limit, so that its connection can be reused.
const PATIENCE: Duration = Duration::from_secs(6);
/// The maximum length of an answer from our own k3s. Enough for a list of a thousand nodes.
const LONG: usize = 32 << 20;
/// The maximum length of an answer from another machine.
const SHORT: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub enum TlsSetupError {
    #[error("cannot use a certificate, key or header")]
    Pem,
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
}

/// A request.
#[derive(Debug, Clone, Copy)]
pub struct Ask<'a> {
    pub to: SocketAddr,
    pub path: &'a str,
    /// Sends a `POST` with this JSON, or a `GET` if `None`.
    pub json: Option<&'a str>,
    /// Sends `json` as a strategic merge patch of Kubernetes instead.
    pub is_patch: bool,
    /// Whether the request changes something. Then it ends with its time limit, and is sent only once.
    pub changes: bool,
    pub limit: Duration,
    /// The maximum length of the answer in bytes.
    pub longest: usize,
}

impl<'a> Ask<'a> {
    pub fn get(to: SocketAddr, path: &'a str) -> Self {
        Self { to, path, json: None, is_patch: false, changes: false, limit: LIMIT, longest: LONG }
    }

    /// With the limit for answers from other machines.
    pub fn short(self) -> Self {
        Self { longest: SHORT, ..self }
    }

    /// Uses a new connection without TLS.
    pub async fn plain(self) -> Result<Response, RequestError> {
        self.within(async { self.exchange(&mut Connection::plain(self.to).await?).await }).await
    }

    /// After its time limit, a request that only reads goes on in the background. If its connection were closed, a busy
    /// server would have to make a new one for the next request, and be even slower.
    pub async fn tls(self, client: &Client) -> Result<Response, RequestError> {
        if self.changes {
            return self.within(self.send(client)).await;
        }
        let Self { to, longest, limit, .. } = self;
        let (path, json, client) = (self.path.to_owned(), self.json.map(str::to_owned), client.clone());
        let request = tokio::spawn(async move {
            let json = json.as_deref();
            let ask = Ask { json, limit: limit.max(PATIENCE), longest, ..Ask::get(to, &path) };
            ask.within(ask.send(&client)).await
        });
        self.within(async { request.await.unwrap_or(Err(RequestError::Answer { to })) }).await
    }

    /// Over a kept connection, or else over a new one.
    async fn send(&self, client: &Client) -> Result<Response, RequestError> {
        // One handshake at a time: a busy server may need seconds for each.
        let turn = client.turn(self.to);
        loop {
            let making = turn.lock().await;
            let Some(mut kept) = client.take(self.to) else {
                let connection = client.connect(self.to).await?;
                drop(making);
                return self.first(connection, client).await;
            };
            drop(making);
            match self.exchange(&mut kept).await {
                // The server may have closed it meanwhile.
                Err(RequestError::Broken { .. }) if !self.changes => {}
                Err(error) => return Err(error),
                Ok(answer) => {
                    client.keep(self.to, kept);
                    return Ok(answer);
                }
            }
        }
    }

    /// The first request on a new connection, which is then kept.
    async fn first(&self, mut connection: Connection, client: &Client) -> Result<Response, RequestError> {
        let answer = self.exchange(&mut connection).await?;
        client.keep(self.to, connection);
        Ok(answer)
    }

    /// Whether something speaks TLS at this address, even if one side refuses the other.
    /// A slow answer does not count as none, so after half of the time limit, a new handshake is tried beside it.
    pub async fn speaks_tls(self, client: &Client) -> bool {
        let deadline = Instant::now() + self.limit;
        let mut answers = pin!(async { client.knows(self.to) && self.tls(client).await.is_ok() });
        let early = tokio::time::timeout(self.limit / 2, &mut answers).await;
        if early == Ok(true) {
            return true;
        }
        let late = async { early.is_err() && answers.await };
        let (has_answered, has_handshake) = tokio::join!(late, self.try_handshake(client, deadline));
        has_answered || has_handshake
    }

    /// Whether a new connection meets TLS before the deadline.
    async fn try_handshake(self, client: &Client, deadline: Instant) -> bool {
        let time_left = || deadline.saturating_duration_since(Instant::now());
        match with_timeout(self.to, time_left(), client.connect(self.to)).await {
            Ok(connection) => {
                // etcd would log a connection without a request as rejected.
                let _whatever = with_timeout(self.to, time_left(), self.first(connection, client)).await;
                true
            }
            // An alert is TLS, too. etcd sends one to clients without a certificate.
            Err(error) => matches!(
                error.tls_error(),
                Some(rustls::Error::AlertReceived(_) | rustls::Error::InvalidCertificate(_))
            ),
        }
    }

    async fn within<T>(
        &self,
        work: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        with_timeout(self.to, self.limit, work).await
    }

    async fn exchange(&self, connection: &mut Connection) -> Result<Response, RequestError> {
        let host = self.to.to_string();
        let mut headers = vec![("host", host.as_str())];
        let (method, content_type) = match self.json {
            Some(_) if self.is_patch => (Method::PATCH, Some("application/strategic-merge-patch+json")),
            Some(_) => (Method::POST, Some("application/json")),
            None => (Method::GET, None),
        };
        headers.extend(content_type.map(|kind| ("content-type", kind)));
        let body = self.json.unwrap_or_default().into();
        connection.ready().await?;
        connection.send(method, self.path, &headers, body).await?.collect(self.longest).await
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

    async fn connect(&self, to: SocketAddr) -> Result<Connection, RequestError> {
        Connection::tls(to, self.config.clone()).await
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
        kept.retain(|connection| !connection.is_closed());
        kept.pop()
    }

    fn keep(&self, to: SocketAddr, connection: Connection) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).entry(to).or_default().push(connection);
    }
}

/// Accepts any server certificate. Only for public data, and for hashes that are compared later. `own` is our
/// own certificate and key in PEM.
pub fn any_certificate(own: Option<(&[u8], &[u8])>) -> Result<Client, TlsSetupError> {
    let verifier = Arc::new(AnyCertificate(Arc::new(ring::default_provider())));
    let config = ClientConfig::builder_with_provider(verifier.0.clone())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    with_own(config, own)
}

/// Accepts only servers whose certificate this CA has signed. All arguments are in PEM.
pub fn signed_by(ca: &[u8], own: Option<(&[u8], &[u8])>) -> Result<Client, TlsSetupError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca) {
        roots.add(certificate.map_err(|_| TlsSetupError::Pem)?)?;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    with_own(config, own)
}

fn with_own(
    config: ConfigBuilder<ClientConfig, WantsClientCert>,
    own: Option<(&[u8], &[u8])>,
) -> Result<Client, TlsSetupError> {
    let config = match own {
        None => config.with_no_client_auth(),
        Some((certificates, key)) => {
            let chain = CertificateDer::pem_slice_iter(certificates).collect::<Result<Vec<_>, _>>();
            let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsSetupError::Pem)?;
            config.with_client_auth_cert(chain.map_err(|_| TlsSetupError::Pem)?, key)?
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
