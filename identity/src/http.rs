//! The HTTP/1.1 client of the agent and the provisioner.
//!
//! A [`Connection`] is plain or uses TLS, and returns a body whole or in chunks. [`Client`] is the usual way to use
//! one: it keeps a TLS connection to one peer open between requests. Nothing here sends a request twice, because only
//! the caller knows whether that is safe.

mod connection;

pub use connection::{Connection, RequestError, Response, StreamedResponse, with_timeout};

use hyper::Method;
use rustls::ClientConfig;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The maximum length of a body that [`Client`] accepts.
const MAX_ANSWER: usize = 4 << 20;
/// A connection that was unused for longer is replaced. The provisioner closes it after a minute, and a peer that has
/// lost its power does not say so.
const MAX_IDLE: Duration = Duration::from_secs(30);

/// A TLS client for one peer. It sends one request at a time, and reconnects if necessary.
pub struct Client {
    to: SocketAddr,
    config: Arc<ClientConfig>,
    /// With the time of its last use. Unlike `Instant`, that includes the time for which a laptop was suspended.
    open: Option<(Connection, SystemTime)>,
}

impl Client {
    pub fn new(to: SocketAddr, config: Arc<ClientConfig>) -> Self {
        Self { to, config, open: None }
    }

    pub fn peer(&self) -> SocketAddr {
        self.to
    }

    /// Whether the next request can use the connection of the last one.
    pub fn is_connected(&self) -> bool {
        self.open.as_ref().is_some_and(|(connection, used)| {
            connection.is_idle() && used.elapsed().is_ok_and(|idle| idle < MAX_IDLE)
        })
    }

    /// Connects and checks the peer's identity, without sending a request.
    pub async fn open(&mut self, limit: Duration) -> Result<(), RequestError> {
        self.open = Some((with_timeout(self.to, limit, self.connect()).await?, SystemTime::now()));
        Ok(())
    }

    pub async fn get(&mut self, path: &str, limit: Duration) -> Result<Response, RequestError> {
        self.request(Method::GET, path, "", Vec::new(), limit).await
    }

    pub async fn post(
        &mut self,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Response, RequestError> {
        self.request(Method::POST, path, content_type, body, limit).await
    }

    /// `limit` is for everything: connecting, sending and the whole answer.
    pub async fn request(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Response, RequestError> {
        with_timeout(self.to, limit, async {
            let mut connection = match self.kept().await {
                Some(kept) => kept,
                None => self.connect().await?,
            };
            let mut headers = vec![("host", "muster")];
            if !content_type.is_empty() {
                headers.push(("content-type", content_type));
            }
            let response = connection.send(method, path, &headers, body).await?.collect(MAX_ANSWER).await?;
            // Only after success: the rest of a failed answer must not be read as the next one.
            self.open = Some((connection, SystemTime::now()));
            Ok(response)
        })
        .await
    }

    /// The connection of the last request, unless the peer has closed it.
    async fn kept(&mut self) -> Option<Connection> {
        let is_usable = self.is_connected();
        let (mut kept, _) = self.open.take().filter(|_| is_usable)?;
        kept.ready().await.is_ok().then_some(kept)
    }

    async fn connect(&self) -> Result<Connection, RequestError> {
        Connection::tls(self.to, self.config.clone()).await.map_err(extract_verdict)
    }
}

/// Extracts our own error from rustls' error, which would show it only in its debug form.
fn extract_verdict(error: RequestError) -> RequestError {
    match (&error, error.tls_error()) {
        (
            RequestError::Handshake { to, .. },
            Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(verdict))),
        ) => RequestError::NotThePeer { to: *to, why: verdict.0.to_string() },
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expect, Identity, PeerRole, client_config, peer_of, server_config};
    use muster_protocol::ids::ClusterId;
    use muster_protocol::keys::SecretKey;
    use muster_protocol::signed::{Delegation, OnlineKey, Signed, Trust};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;
    use tokio_rustls::TlsAcceptor;

    const CLUSTER: ClusterId = ClusterId([9; 16]);

    fn trust(root: u8) -> Trust {
        let root = SecretKey::from_seed([root; 32]).public();
        Trust {
            cluster: CLUSTER,
            cluster_name: "test".into(),
            root: root.verify,
            recovery: root,
            build_epoch: 0,
        }
    }

    fn online(root: u8) -> OnlineKey {
        let secret = SecretKey::from_seed([200; 32]);
        let delegation = Delegation { number: 3, online: secret.public().verify };
        let delegation = Signed::by_key(CLUSTER, &SecretKey::from_seed([root; 32]), &delegation);
        OnlineKey { secret, delegation, number: 3 }
    }

    /// Serves one connection. The task returns the client's identity.
    async fn serve_one(identity: Identity) -> (SocketAddr, JoinHandle<Option<crate::Peer>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let acceptor = TlsAcceptor::from(server_config(&identity, &trust(1)).unwrap());
        let task = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = acceptor.accept(stream).await.ok()?;
            let peer = peer_of(stream.get_ref().1, &trust(1)).unwrap();
            let mut buffer = [0; 4096];
            while stream.read(&mut buffer).await.is_ok_and(|n| n > 0) {
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await.unwrap();
            }
            Some(peer)
        });
        (at, task)
    }

    #[tokio::test]
    async fn both_sides_learn_who_the_other_is_and_the_connection_is_kept() {
        let (at, server) = serve_one(Identity::provisioner(CLUSTER, &online(1)).unwrap()).await;
        let node = SecretKey::from_seed([5; 32]);
        let identity = Identity::agent(CLUSTER, &node).unwrap();
        let mut client =
            Client::new(at, client_config(&identity, &trust(1), Expect::Provisioner(0)).unwrap());
        for _ in 0..3 {
            let answer =
                client.post("/x", "text/plain", b"hi".to_vec(), Duration::from_secs(60)).await.unwrap();
            assert_eq!(answer, Response { status: 200, body: b"ok".to_vec() });
        }
        drop(client);
        let peer = server.await.unwrap().unwrap();
        assert_eq!((peer.role, peer.key), (PeerRole::Agent, Some(node.public())));
    }

    #[tokio::test]
    async fn a_connection_that_was_unused_for_long_is_not_trusted() {
        let (at, _server) = serve_one(Identity::provisioner(CLUSTER, &online(1)).unwrap()).await;
        let identity = Identity::agent(CLUSTER, &SecretKey::from_seed([5; 32])).unwrap();
        let mut client =
            Client::new(at, client_config(&identity, &trust(1), Expect::Provisioner(0)).unwrap());
        client.get("/", Duration::from_secs(60)).await.unwrap();
        assert!(client.is_connected());
        client.open.as_mut().unwrap().1 -= MAX_IDLE;
        assert!(client.kept().await.is_none());
    }

    #[tokio::test]
    async fn a_server_that_is_not_the_expected_one_is_refused() {
        let provisioner = |root| Identity::provisioner(CLUSTER, &online(root)).unwrap();
        let agent = |seed| Identity::agent(CLUSTER, &SecretKey::from_seed([seed; 32])).unwrap();
        for (server, expect, words) in [
            (provisioner(2), Expect::Provisioner(0), "root key"),
            (provisioner(1), Expect::Provisioner(4), "older than 4"),
            (agent(6), Expect::Provisioner(0), "the provisioner was expected"),
            (agent(6), Expect::Node(SecretKey::from_seed([7; 32]).public()), "not the expected node"),
        ] {
            let (at, _server) = serve_one(server).await;
            let mut client = Client::new(at, client_config(&agent(5), &trust(1), expect).unwrap());
            match client.get("/", Duration::from_secs(60)).await {
                Err(RequestError::NotThePeer { why, .. }) => assert!(why.contains(words), "{why}"),
                other => panic!("{words}: {other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_node_of_another_cluster_is_refused_by_the_server() {
        let (at, server) = serve_one(Identity::provisioner(CLUSTER, &online(1)).unwrap()).await;
        let stranger = Identity::agent(ClusterId([1; 16]), &SecretKey::from_seed([5; 32])).unwrap();
        let mut client =
            Client::new(at, client_config(&stranger, &trust(1), Expect::Provisioner(0)).unwrap());
        assert!(client.get("/", Duration::from_secs(60)).await.is_err());
        assert_eq!(server.await.unwrap(), None);
    }
}
