//! Serves plain HTTP on port 7482: metrics to everybody, and the encrypted backup and snapshot to the cluster's LAN. The
//! number of requests is limited.

use crate::node::report::lan::metrics::PROMETHEUS;
use crate::node::report::lan::response::{body, text};
use crate::node::report::lan::tls::is_temporary;
use crate::node::report::lan::{SharedStatus, snapshot};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

pub(crate) const PORT: u16 = 7482;
/// The maximum number of connections. One more closes the oldest, so that idle ones cannot block others.
const MAX_CONNECTIONS: usize = 16;
/// The maximum duration of a connection. A scrape takes milliseconds.
const LIFE: Duration = Duration::from_secs(5);
/// The pause between two connections. It limits the service to 200 requests per second.
const PAUSE: Duration = Duration::from_millis(5);

/// Serves requests until the listener fails.
pub(crate) async fn run(listener: TcpListener, shared: Arc<SharedStatus>) -> io::Error {
    let mut connections = JoinSet::new();
    let mut open = VecDeque::<AbortHandle>::new();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let served = serve(stream, peer.ip(), shared.clone());
                open.push_back(connections.spawn(tokio::time::timeout(LIFE, served)));
            }
            Err(error) if is_temporary(&error) => {}
            Err(error) => return error,
        }
        while connections.try_join_next().is_some() {}
        open.retain(|connection| !connection.is_finished());
        if open.len() > MAX_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Answers one request and closes the connection.
async fn serve(stream: TcpStream, peer: IpAddr, shared: Arc<SharedStatus>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let answer = answer(&shared, peer, &request);
        async move { Ok::<_, Infallible>(answer) }
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(8 << 10)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(why) = served {
        tracing::debug!(%why, "a connection on 7482 ended");
    }
}

fn answer<B>(shared: &SharedStatus, peer: IpAddr, request: &Request<B>) -> Response<Full<Bytes>> {
    let (method, path) = (request.method(), request.uri().path());
    if path != "/metrics" && !shared.is_in_cluster_lan(peer) {
        return text(StatusCode::FORBIDDEN, "only /metrics is served outside the cluster's LAN\n");
    }
    if let Some(digest) = path.strip_prefix("/artifact/").filter(|_| method == Method::GET) {
        return snapshot::part(shared, digest, request.headers().get("range"));
    }
    if path != "/metrics" && path != "/backup" {
        return text(StatusCode::NOT_FOUND, "not found; try /metrics\n");
    }
    if method != Method::GET && method != Method::HEAD {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed\n");
    }
    if path == "/backup" {
        return match shared.backup() {
            Some(backup) => body(backup, "application/octet-stream"),
            None => text(StatusCode::NOT_FOUND, "this node has no backup of the provisioner yet\n"),
        };
    }
    match shared.metrics() {
        Some(metrics) => body(metrics, PROMETHEUS),
        None => text(StatusCode::SERVICE_UNAVAILABLE, "no status yet; try again in a few seconds\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::report::lan::metrics::Extra;
    use crate::testing::{Cluster, a_status, scratch, shared_status};
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn node() -> (SocketAddr, Arc<SharedStatus>) {
        let shared = shared_status(&scratch(), 1);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        tokio::spawn(run(listener, shared.clone()));
        (at, shared)
    }

    async fn ask(at: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(at).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        // If the server did not read everything, a reset follows the answer.
        let _reset = stream.read_to_string(&mut answer).await;
        answer
    }

    #[tokio::test]
    async fn everybody_gets_the_metrics_and_nothing_else() {
        let (at, shared) = node().await;
        let get = |path: &str| format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n");
        assert!(ask(at, &get("/metrics")).await.starts_with("HTTP/1.1 503 "), "nothing was looked at yet");
        shared.publish(a_status(1), &Extra::default());
        let answer = ask(at, &get("/metrics")).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(answer.contains("content-type: text/plain; version=0.0.4; charset=utf-8\r\n"), "{answer}");
        assert!(answer.contains("\nmuster_node_ready 0\n"), "{answer}");
        for path in ["/status", "/log", "/journal/agent"] {
            assert!(ask(at, &get(path)).await.starts_with("HTTP/1.1 404 "));
        }
        assert!(
            ask(at, "POST /metrics HTTP/1.1\r\ncontent-length: 0\r\n\r\n").await.starts_with("HTTP/1.1 405 ")
        );
        let long = format!("GET /metrics HTTP/1.1\r\nx: {}\r\n\r\n", "x".repeat(64 << 10));
        assert!(!ask(at, &long).await.contains("200 OK"));
    }

    /// Many connections that each send half a request.
    #[tokio::test]
    async fn idle_connections_keep_nobody_out() {
        let (at, shared) = node().await;
        shared.publish(a_status(1), &Extra::default());
        let mut idle = Vec::new();
        for _ in 0..2 * MAX_CONNECTIONS {
            let mut stream = TcpStream::connect(at).await.unwrap();
            stream.write_all(b"GET /metrics HT").await.unwrap();
            idle.push(stream);
        }
        assert!(ask(at, "GET /metrics HTTP/1.0\r\n\r\n").await.contains("200 OK"));
        let mut first = idle.swap_remove(0);
        let ended = tokio::time::timeout(LIFE / 2, first.read(&mut [0; 1])).await;
        assert!(ended.is_ok(), "the oldest was ended for a newer one");
    }

    #[tokio::test]
    async fn only_the_metrics_leave_the_lan_of_the_cluster() {
        let (_, shared) = node().await;
        shared.publish(a_status(1), &Extra::default());
        shared.set_roster(Cluster::new().roster());
        let (provisioner, stranger) = (IpAddr::from([198, 51, 100, 1]), IpAddr::from([203, 0, 113, 7]));
        shared.set_provisioner(provisioner);
        let codes = |peer| {
            let code = |path| answer(&shared, peer, &Request::get(path).body(()).unwrap()).status().as_u16();
            ["/metrics", "/backup", "/artifact/0"].map(code)
        };
        assert_eq!(codes(stranger), [200, 403, 403]);
        for peer in [provisioner, Cluster::address(5).into()] {
            assert_eq!(codes(peer), [200, 404, 404], "this node has neither file");
        }
    }
}
