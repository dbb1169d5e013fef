//! Serves the node's status, logs, pod data and kubeconfig over TLS on port 7481. `access` decides who gets what.

use crate::node::report::lan::access::{Endpoint, authorize};
use crate::node::report::lan::metrics::PROMETHEUS;
use crate::node::report::lan::response::{WIRE, body, text};
use crate::node::report::lan::{SharedStatus, cuda, journalctl, pod_data};
use crate::state::Root;
use anyhow::Context;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::{TokioIo, TokioTimer};
use muster_identity::{Identity, IdentityError, Peer, peer_of, server_config};
use muster_protocol::signed::Signed;
use muster_protocol::wire;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

/// Written by k3s on servers, with the credential of the cluster's admin.
const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
/// The maximum number of connections. Others wait.
const MAX_CONNECTIONS: usize = 16;
const HANDSHAKE: Duration = Duration::from_secs(5);
/// The maximum duration of a connection.
const LIFE: Duration = Duration::from_secs(60);

pub(crate) fn acceptor(shared: &SharedStatus) -> Result<TlsAcceptor, IdentityError> {
    let identity = Identity::agent(shared.cluster(), &shared.key)?;
    Ok(TlsAcceptor::from(server_config(&identity, &shared.trust)?))
}

/// Serves requests until the listener fails.
pub(crate) async fn run(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    shared: Arc<SharedStatus>,
) -> io::Error {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => {
                let (acceptor, shared) = (acceptor.clone(), shared.clone());
                connections.spawn(async move {
                    let ended = tokio::time::timeout(LIFE, serve(stream, acceptor, shared)).await;
                    if let Ok(Err(why)) = ended {
                        tracing::debug!(%why, "a connection on 7481 ended");
                    }
                });
            }
            Err(error) if is_temporary(&error) => tokio::time::sleep(Duration::from_millis(100)).await,
            Err(error) => return error,
        }
    }
}

/// Whether an error of `accept` is temporary, so that the listener still works.
pub(super) fn is_temporary(error: &io::Error) -> bool {
    let full = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM];
    matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
        || error.raw_os_error().is_some_and(|code| full.contains(&code))
}

async fn serve(stream: TcpStream, acceptor: TlsAcceptor, shared: Arc<SharedStatus>) -> anyhow::Result<()> {
    let stream = tokio::time::timeout(HANDSHAKE, acceptor.accept(stream)).await;
    let stream = stream.context("the TLS handshake timed out")??;
    let peer = peer_of(stream.get_ref().1, &shared.trust)?;
    let service = service_fn(move |request: Request<Incoming>| {
        let shared = shared.clone();
        async move { Ok::<_, Infallible>(answer(&shared, peer, request).await) }
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HANDSHAKE)
        .max_buf_size(16 << 10)
        .serve_connection(TokioIo::new(stream), service)
        .await
        .map_err(Into::into)
}

async fn answer(shared: &SharedStatus, peer: Peer, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let endpoint = Endpoint::of(request.method(), request.uri().path());
    // The roster is read for each request, so a removal also applies to open connections.
    if let Err(refusal) = authorize(peer, shared.roster().as_ref(), endpoint) {
        return text(StatusCode::FORBIDDEN, refusal);
    }
    let not_yet = || text(StatusCode::SERVICE_UNAVAILABLE, "no status yet; try again in a few seconds\n");
    match endpoint {
        Endpoint::Status => shared.status().map_or_else(not_yet, |status| {
            body(wire::encode(&Signed::by_key(shared.cluster(), &shared.key, &status)), WIRE)
        }),
        Endpoint::Inventory => body(wire::encode(&shared.inventory), WIRE),
        Endpoint::Metrics => shared.metrics().map_or_else(not_yet, |metrics| body(metrics, PROMETHEUS)),
        Endpoint::Kubeconfig => kubeconfig(&shared.root, peer),
        Endpoint::Log => log(request.uri()).await,
        Endpoint::PodData => pod_data::answer(shared, request.into_body()).await,
        Endpoint::Cuda => cuda::answer(&shared.root).await,
        Endpoint::Unknown if request.method() != Method::GET => {
            text(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed\n")
        }
        Endpoint::Unknown => {
            text(StatusCode::NOT_FOUND, "not found; try /status, /inventory, /metrics, /log or /kubeconfig\n")
        }
    }
}

async fn log(uri: &Uri) -> Response<Full<Bytes>> {
    let read = match uri.path().strip_prefix("/journal/").map(|unit| journalctl::selection(unit, uri.query()))
    {
        None => journalctl::newest().await,
        Some(Some(selection)) => journalctl::entries(&selection).await,
        Some(None) => return text(StatusCode::BAD_REQUEST, "unknown unit or query\n"),
    };
    match read {
        Some(lines) => body(lines, "text/plain; charset=utf-8"),
        None => {
            text(StatusCode::SERVICE_UNAVAILABLE, "journalctl is missing, has failed, or takes too long\n")
        }
    }
}

/// The file is read for each request, because k3s renews the certificate in it.
fn kubeconfig(root: &Root, peer: Peer) -> Response<Full<Bytes>> {
    match root.read(KUBECONFIG) {
        Ok(Some(file)) => {
            let operator = peer.key.map(|key| key.fingerprint().to_string());
            tracing::info!(operator, "an operator fetched the kubeconfig");
            body(file, "application/yaml")
        }
        Ok(None) => text(
            StatusCode::NOT_FOUND,
            "there is no kubeconfig: this node is not a server, or k3s has not started yet\n",
        ),
        Err(error) => {
            tracing::error!(%error, "cannot read the kubeconfig");
            text(StatusCode::INTERNAL_SERVER_ERROR, "cannot read the kubeconfig; see the agent's log\n")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detect;
    use crate::node::report::lan::metrics::Extra;
    use crate::testing::{Cluster, a_status, scratch};
    use muster_identity::http::Client;
    use muster_identity::{Expect, PeerRole, client_config};
    use muster_protocol::gpu::CUDA_ROUTE;
    use muster_protocol::inventory::Inventory;
    use muster_protocol::keys::SecretKey;
    use muster_protocol::pod_data::{PodData, PodDataQuery, ROUTE};
    use muster_protocol::roster::{Operator, Roster};
    use muster_protocol::signed::{Recipient, SignedBy};
    use muster_protocol::status::Status;
    use std::net::SocketAddr;

    async fn node(root: &Root) -> SocketAddr {
        start_node(root).await.0
    }

    async fn start_node(root: &Root) -> (SocketAddr, Arc<SharedStatus>) {
        let cluster = Cluster::new();
        let inventory = detect::inventory(root.as_path());
        let shared = SharedStatus::new(root.clone(), cluster.trust.clone(), cluster.node(1), inventory);
        shared.publish(a_status(1), &Extra::default());
        shared.set_roster(cluster.roster());
        shared.set_storage(Default::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let acceptor = acceptor(&shared).unwrap();
        let shared = Arc::new(shared);
        tokio::spawn(run(listener, acceptor, shared.clone()));
        (at, shared)
    }

    fn client(at: SocketAddr, identity: &Identity) -> Client {
        let cluster = Cluster::new();
        let expect = Expect::Node(cluster.node(1).public());
        Client::new(at, client_config(identity, &cluster.trust, expect).unwrap())
    }

    async fn get(client: &mut Client, path: &str) -> (u16, Vec<u8>) {
        let answer = client.get(path, Duration::from_secs(60)).await.unwrap();
        (answer.status, answer.body)
    }

    #[tokio::test]
    async fn an_operator_gets_signed_status_inventory_and_metrics() {
        let cluster = Cluster::new();
        let at = node(&scratch()).await;
        let mut client = client(at, &Identity::operator(cluster.trust.cluster, &cluster.operator()).unwrap());
        let (code, body) = get(&mut client, "/status").await;
        assert_eq!(code, 200);
        let signed: Signed<Status> = wire::decode(&body).unwrap();
        let key = cluster.node(1).public();
        let status =
            signed.verify(SignedBy::Key(cluster.trust.cluster, &key), &Recipient::default()).unwrap();
        assert_eq!(status.get(), &a_status(1));
        assert!(wire::decode::<Inventory>(&get(&mut client, "/inventory").await.1).is_ok());
        let (code, body) = get(&mut client, "/metrics").await;
        assert_eq!(code, 200);
        assert!(String::from_utf8(body).unwrap().contains("muster_node_state"));
        assert_eq!(get(&mut client, "/etc/passwd").await.0, 404);
        assert_eq!(get(&mut client, "/journal/ssh").await.0, 400);
    }

    #[test]
    fn a_provisioner_whose_online_key_was_replaced_learns_nothing() {
        let roster = Cluster::new().roster();
        let provisioner = |delegation| Peer { role: PeerRole::Provisioner, key: None, delegation };
        assert!(authorize(provisioner(1), Some(&roster), Endpoint::Status).is_ok());
        assert!(authorize(provisioner(0), Some(&roster), Endpoint::Status).is_err());
    }

    #[tokio::test]
    async fn every_endpoint_answers_an_administrator_a_reader_and_a_removed_key_as_listed() {
        let cluster = Cluster::new();
        let root = scratch();
        root.write(KUBECONFIG, b"secret", 0o600).unwrap();
        let (at, shared) = start_node(&root).await;
        let endpoints = [
            (Method::GET, "/status", true),
            (Method::GET, "/inventory", true),
            (Method::GET, "/metrics", true),
            (Method::GET, "/kubeconfig", false),
            (Method::GET, "/log", false),
            (Method::GET, "/journal/agent?lines=1", false),
            (Method::GET, CUDA_ROUTE, false),
            (Method::POST, ROUTE, false),
            (Method::POST, "/status", false),
            (Method::GET, "/status/../kubeconfig", false),
        ];
        // One connection outlives all changes of the roster.
        let mut client = client(at, &Identity::operator(cluster.trust.cluster, &cluster.operator()).unwrap());
        let ann = || vec![Operator { name: "ann".into(), key: cluster.operator().public() }];
        for (operators, readers) in [(ann(), vec![]), (vec![], ann()), (vec![], vec![])] {
            let roster = Roster { operators, readers, ..cluster.roster() };
            shared.set_roster(roster.clone());
            for (method, path, is_for_readers) in endpoints.clone() {
                let status = client.request(method, path, WIRE, Vec::new(), LIFE).await.unwrap().status;
                let is_allowed = !roster.operators.is_empty() || is_for_readers && !roster.readers.is_empty();
                assert_eq!(status != 403, is_allowed, "{path}: {status} with {roster:?}");
            }
        }
    }

    #[tokio::test]
    async fn the_provisioner_reads_the_status_and_no_log() {
        let cluster = Cluster::new();
        let at = node(&scratch()).await;
        let identity = Identity::provisioner(cluster.trust.cluster, &cluster.online).unwrap();
        let mut client = client(at, &identity);
        assert_eq!(get(&mut client, "/status").await.0, 200);
        for path in ["/log", "/journal/agent", "/journal/kernel?lines=1", CUDA_ROUTE] {
            assert_eq!(get(&mut client, path).await.0, 403);
        }
    }

    #[tokio::test]
    async fn only_an_operator_gets_the_pod_data_as_it_is_now() {
        let (cluster, root) = (Cluster::new(), scratch());
        let (at, id) = (node(&root).await, cluster.trust.cluster);
        let post = async |identity: Result<Identity, IdentityError>, query: Vec<u8>| {
            let mut client = client(at, &identity.unwrap());
            client.request(Method::POST, ROUTE, WIRE, query, LIFE).await.unwrap()
        };
        let query = || wire::encode(&PodDataQuery::default());
        let operator = || Identity::operator(id, &cluster.operator());
        for places in [0, 1] {
            let data: PodData = wire::decode(&post(operator(), query()).await.body).unwrap();
            assert_eq!(data.places.len(), places);
            root.write("/var/shop/orders", b"1", 0o600).unwrap();
        }
        assert_eq!(post(operator(), b"{".into()).await.status, 400);
        for other in [
            Identity::provisioner(id, &cluster.online),
            Identity::agent(id, &cluster.node(2)),
            Identity::operator(id, &SecretKey::from_seed([88; 32])),
        ] {
            assert_eq!(post(other, query()).await.status, 403);
        }
    }

    #[tokio::test]
    async fn agents_and_strange_operators_learn_nothing() {
        let cluster = Cluster::new();
        let at = node(&scratch()).await;
        for identity in [
            Identity::agent(cluster.trust.cluster, &cluster.node(2)),
            Identity::operator(cluster.trust.cluster, &SecretKey::from_seed([88; 32])),
        ] {
            let mut client = client(at, &identity.unwrap());
            for path in ["/status", "/inventory", "/metrics", "/log", "/journal/k3s", "/kubeconfig", "/x"] {
                assert_eq!(get(&mut client, path).await.0, 403);
            }
        }
    }
    #[tokio::test]
    async fn an_operator_gets_the_kubeconfig_as_it_is_now_and_the_provisioner_never_does() {
        let cluster = Cluster::new();
        let root = scratch();
        let at = node(&root).await;
        let id = cluster.trust.cluster;
        let mut operator = client(at, &Identity::operator(id, &cluster.operator()).unwrap());
        let mut provisioner = client(at, &Identity::provisioner(id, &cluster.online).unwrap());
        assert_eq!(get(&mut operator, "/kubeconfig").await.0, 404, "k3s has not started");
        for secret in ["first", "renewed"] {
            root.write(KUBECONFIG, secret.as_bytes(), 0o600).unwrap();
            assert_eq!(get(&mut operator, "/kubeconfig").await, (200, secret.into()));
            let (code, body) = get(&mut provisioner, "/kubeconfig").await;
            assert_eq!(code, 403);
            assert!(!String::from_utf8(body).unwrap().contains(secret));
        }
        assert_eq!(get(&mut provisioner, "/status").await.0, 200, "it is known here, and may ask the rest");
    }
}
