//! Passes requests on to the real API server as a front proxy: headers name the user of the client's certificate.
//!
//! k3s answers both its own paths and the API on one port, too. Watches and upgrades such as `kubectl exec` work.

use crate::base::pki::Subject;
use anyhow::Context;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::cell::Cell;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const USER: &str = "x-remote-user";
const GROUP: &str = "x-remote-group";

/// The API server on loopback, and our certificate for it.
#[derive(Clone)]
pub struct Front {
    pub port: u16,
    pub tls: Arc<rustls::ClientConfig>,
}

/// Whether the API server answers this path, and not k3s itself.
pub fn is_for_api(path: &str) -> bool {
    !matches!(path, "/cacerts" | "/ping") && !path.starts_with("/db/") && !path.starts_with("/v1-k3s/")
}

/// The connection to the API server for one client's connection.
pub struct Upstream {
    front: Front,
    idle: Cell<Option<SendRequest<Incoming>>>,
}

impl Upstream {
    pub fn new(front: Front) -> Self {
        Self { front, idle: Cell::default() }
    }

    pub async fn connect(&self) -> anyhow::Result<SendRequest<Incoming>> {
        if let Some(mut sender) = self.idle.take()
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }
        let tcp = TcpStream::connect((Ipv4Addr::LOCALHOST, self.front.port)).await?;
        tcp.set_nodelay(true)?;
        let tls = TlsConnector::from(self.front.tls.clone()).connect(Ipv4Addr::LOCALHOST.into(), tcp).await?;
        let (sender, connection) = handshake(TokioIo::new(tls)).await?;
        tokio::task::spawn_local(connection.with_upgrades());
        Ok(sender)
    }

    pub async fn forward(
        &self,
        mut sender: SendRequest<Incoming>,
        mut request: Request<Incoming>,
        client: Option<&Subject>,
    ) -> anyhow::Result<Response<Incoming>> {
        let named = [(USER, client.map(|one| &one.name)), (GROUP, client.and_then(|one| one.group.as_ref()))];
        for (header, value) in named {
            request.headers_mut().remove(header);
            if let Some(value) = value {
                request.headers_mut().insert(header, value.parse()?);
            }
        }
        let outer = hyper::upgrade::on(&mut request);
        let mut response = sender.send_request(request).await.context("asking the API server")?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            self.idle.set(Some(sender));
            return Ok(response);
        }
        let inner = hyper::upgrade::on(&mut response);
        tokio::task::spawn_local(async move {
            if let (Ok(outer), Ok(inner)) = tokio::join!(outer, inner) {
                let _ =
                    tokio::io::copy_bidirectional(&mut TokioIo::new(outer), &mut TokioIo::new(inner)).await;
            }
        });
        Ok(response)
    }
}
