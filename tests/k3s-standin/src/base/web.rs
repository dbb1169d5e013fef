//! HTTPS server: reads a whole request, calls the handler, and sends its answer.

use crate::base::front::{self, Front, Upstream};
use crate::base::log;
use crate::base::pki::Subject;
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const BODY_LIMIT: usize = 16 << 20;
const HANDSHAKE: Duration = Duration::from_secs(5);

/// A request with its body and its sender.
pub struct Asked {
    pub method: Method,
    pub path: String,
    pub query: String,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub from: SocketAddr,
    /// Common name of a verified client certificate.
    pub name: Option<String>,
}

pub struct Answer {
    pub status: u16,
    pub kind: &'static str,
    pub body: Bytes,
}

pub type Handler = Rc<dyn Fn(Asked) -> Pin<Box<dyn Future<Output = Answer>>>>;

impl Asked {
    /// User and password of `Basic` credentials.
    pub fn credentials(&self) -> Option<(String, String)> {
        let value = self.headers.get(AUTHORIZATION)?.to_str().ok()?;
        let plain = crate::base::http::unbase64(value.strip_prefix("Basic ")?.trim())?;
        let (user, password) = std::str::from_utf8(&plain).ok()?.split_once(':')?;
        Some((user.to_owned(), password.to_owned()))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

impl Answer {
    pub fn text(status: u16, body: impl Into<Bytes>) -> Self {
        Self { status, kind: "text/plain; charset=utf-8", body: body.into() }
    }

    pub fn json(status: u16, value: &serde_json::Value) -> Self {
        Self { status, kind: "application/json", body: value.to_string().into() }
    }

    pub fn raw_json(status: u16, text: String) -> Self {
        Self { status, kind: "application/json", body: text.into() }
    }
}

/// Accepts connections for ever. With a `front`, the handler gets the API's requests only while the API server is down.
pub async fn run(listener: TcpListener, acceptor: TlsAcceptor, handler: Handler, front: Option<Front>) {
    loop {
        let (tcp, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                log::warn(&format!("accept failed: {e}"));
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let (acceptor, handler, front) = (acceptor.clone(), handler.clone(), front.clone());
        tokio::task::spawn_local(async move {
            let _ = tcp.set_nodelay(true);
            let Ok(Ok(tls)) = tokio::time::timeout(HANDSHAKE, acceptor.accept(tcp)).await else { return };
            let certs = tls.get_ref().1.peer_certificates();
            let client = certs.and_then(|c| c.first()).and_then(|c| Subject::of(c));
            converse(tls, from, client, handler, front).await;
        });
    }
}

/// Serves one connection. An invalid request ends only this connection.
pub async fn converse<S>(
    io: S,
    from: SocketAddr,
    client: Option<Subject>,
    handler: Handler,
    front: Option<Front>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let upstream = front.map(Upstream::new).map(Rc::new);
    let service = service_fn(move |request: Request<Incoming>| {
        let (handler, client, upstream) = (handler.clone(), client.clone(), upstream.clone());
        async move {
            if let Some(upstream) = upstream.filter(|_| front::is_for_api(request.uri().path()))
                && let Ok(sender) = upstream.connect().await
            {
                return match upstream.forward(sender, request, client.as_ref()).await {
                    Ok(response) => Ok(response.map(Either::Right)),
                    Err(e) => respond(Answer::text(502, format!("{e:#}\n"))),
                };
            }
            let (head, body) = request.into_parts();
            let Ok(body) = Limited::new(body, BODY_LIMIT).collect().await else {
                return respond(Answer::text(413, "body too large\n"));
            };
            let asked = Asked {
                method: head.method,
                path: head.uri.path().to_owned(),
                query: head.uri.query().unwrap_or_default().to_owned(),
                headers: head.headers,
                body: body.to_bytes(),
                from,
                name: client.map(|client| client.name),
            };
            respond(handler(asked).await)
        }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(Duration::from_secs(120));
    let _ = builder.serve_connection(TokioIo::new(io), service).with_upgrades().await;
}

fn respond(answer: Answer) -> Result<Response<Either<Full<Bytes>, Incoming>>, Infallible> {
    let mut response = Response::new(Either::Left(Full::new(answer.body)));
    *response.status_mut() = hyper::StatusCode::from_u16(answer.status).unwrap_or_default();
    response.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static(answer.kind));
    // every answer says that it comes from the stand-in
    response.headers_mut().insert("x-stand-in", hyper::header::HeaderValue::from_static("k3s-standin"));
    Ok(response)
}
