//! The TLS API on port 7480: who may connect, and who may ask what.
//!
//! Every client proves in the handshake that it belongs to this cluster. Its role decides which routes it may
//! use. One function of the core makes each answer, and saves before it returns.

use super::agent_api;
use super::answer::{Answer, problem};
use super::bindings::Traffic;
use super::connection_slots::{ConnectionSlot, ConnectionSlots};
use super::endpoint::{Call, Endpoint};
use super::lan_watch::{LanWatch, REFRESH_INTERVAL};
use super::operator_api::ENDPOINTS;
use super::server_port::ServerPort;
use super::shared::{Shared, publish_files};
use super::sockets::open_listener;
use crate::api::routes::{AGENT_ROUTES, AgentRoute};
use crate::context::{Now, Requester};
use crate::core::Core;
use anyhow::{Context, anyhow, bail, ensure};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use muster_identity::{Peer, PeerRole, peer_of};
use muster_protocol::keys::PublicKey;
use muster_protocol::signed::Trust;
use muster_protocol::sync::MAX_BODY;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinError, JoinSet};
use tokio_rustls::TlsAcceptor;

/// A thousand machines keep one connection each. When all are taken, a new connection closes another one.
const CONNECTIONS: usize = 1536;
/// Connections from one address. A machine has one, an operator a few.
const PER_ADDRESS: usize = 32;
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Also how long an idle connection is kept: agents ask every few seconds.
const HEAD: Duration = Duration::from_secs(60);
/// How long the last answers may take when the service stops.
const GRACE: Duration = Duration::from_secs(5);
const BODY: Duration = Duration::from_secs(20);
/// How long a client may take to receive an answer.
const ANSWER: Duration = Duration::from_secs(20);
/// Longest body for a key that is not admitted. An inventory has a few KiB.
const UNADMITTED_BODY: usize = 128 << 10;
/// How long such a body may take. Other requests of its address wait meanwhile.
const UNADMITTED_PATIENCE: Duration = Duration::from_secs(5);

enum ApiRoute {
    Agent(AgentRoute),
    Operator(&'static Endpoint),
}

enum RouteMatch<'a> {
    Route(ApiRoute, Option<&'a str>),
    OtherMethod,
    Nothing,
}

fn find<'a>(method: &str, path: &'a str) -> RouteMatch<'a> {
    let mut other_method = false;
    let agents = AGENT_ROUTES.iter().map(|&(path, route)| ("POST", path, ApiRoute::Agent(route)));
    let operators = ENDPOINTS.iter().map(|end| (end.method.as_str(), &*end.pattern, ApiRoute::Operator(end)));
    for (known, pattern, route) in agents.chain(operators) {
        let Some(segment) = matches(pattern, path) else { continue };
        if known == method {
            return RouteMatch::Route(route, segment);
        }
        other_method = true;
    }
    if other_method { RouteMatch::OtherMethod } else { RouteMatch::Nothing }
}

/// `Some` if the path fits the pattern, with the segment that `*` stands for.
fn matches<'a>(pattern: &str, path: &'a str) -> Option<Option<&'a str>> {
    let mut segment = None;
    let mut parts = path.split('/');
    for want in pattern.split('/') {
        let have = parts.next()?;
        if want == "*" && !have.is_empty() {
            segment = Some(have);
        } else if want != have {
            return None;
        }
    }
    parts.next().is_none().then_some(segment)
}

/// Finds the route, checks the client's role, and makes the answer.
fn respond(
    core: &mut Core,
    now: Now,
    peer: Peer,
    from: IpAddr,
    method: &str,
    path: &str,
    body: &[u8],
) -> Answer {
    let (route, segment) = match find(method, path) {
        RouteMatch::Route(route, segment) => (route, segment),
        RouteMatch::OtherMethod => return problem(405, "method not allowed for this path", None),
        RouteMatch::Nothing => return problem(404, "there is no such path", None),
    };
    let Some(key) = peer.key else { return problem(403, "this API is not for provisioners", None) };
    let requester = Requester { key, address: from };
    match (route, peer.role) {
        (ApiRoute::Agent(route), PeerRole::Agent) => agent_api::respond(core, now, &requester, route, body),
        (ApiRoute::Operator(endpoint), PeerRole::Operator) => {
            endpoint.respond(Call { core, now, requester: &requester, segment, body })
        }
        (ApiRoute::Agent(_) | ApiRoute::Operator(_), _) => {
            problem(403, "your role may not use this path", None)
        }
    }
}

/// What an operator's GET request for this path would return. For commands that open the store themselves
/// because no provisioner runs.
pub fn read(core: &mut Core, now: Now, path: &str) -> anyhow::Result<Vec<u8>> {
    let RouteMatch::Route(ApiRoute::Operator(endpoint), segment) = find("GET", path) else {
        bail!("there is no path `{path}`");
    };
    let requester =
        Requester { key: core.context().online.secret.public(), address: IpAddr::V4(Ipv4Addr::LOCALHOST) };
    let answer = endpoint.respond_unchecked(Call { core, now, requester: &requester, segment, body: &[] });
    ensure!(answer.status == 200, "status {}", answer.status);
    Ok(answer.body)
}

/// Opens the TCP port on all addresses: operators also come from this host and from elsewhere.
/// Must run inside a tokio runtime.
pub fn open(watch: &LanWatch, port: u16) -> io::Result<ServerPort<TcpListener>> {
    ServerPort::open(watch, Traffic::Api, port, |binding, port| open_listener(binding, port, 1024))
}

/// What every connection needs.
#[derive(Clone)]
struct ApiContext {
    shared: Shared,
    trust: Arc<Trust>,
    tls: TlsAcceptor,
    stop: watch::Receiver<bool>,
    unadmitted: Arc<Mutex<()>>,
    /// One lock for each admitted key that has connected.
    key_locks: Arc<Mutex<BTreeMap<PublicKey, Arc<Mutex<()>>>>>,
}

impl ApiContext {
    /// Runs `act` on the core. Clients whose key is not admitted take turns, so that an admitted one waits
    /// for one of them at most.
    async fn ask<R: Send + 'static>(
        &self,
        client: &ApiClient,
        act: impl FnOnce(&mut Core, Now) -> R + Send + 'static,
    ) -> Result<R, JoinError> {
        let known = client.known.load(Ordering::Relaxed);
        let key = client.peer.key;
        // A new connection is not known yet. If its key was admitted last time, it does not queue with strangers.
        let queue = {
            let key_locks = self.key_locks.lock().await;
            Arc::clone(key.and_then(|key| key_locks.get(&key)).unwrap_or(&self.unadmitted))
        };
        let _one = if known { None } else { Some(queue.lock().await) };
        let (done, known) = self
            .shared
            .ask(move |core, now| {
                let done = act(core, now);
                // Asked after `act`, because the answer may have admitted the key.
                let known = known || key.is_some_and(|key| core.knows(&key).unwrap_or(false));
                (done, known)
            })
            .await?;
        client.known.store(known, Ordering::Relaxed);
        match key {
            Some(key) if known => _ = self.key_locks.lock().await.entry(key).or_default(),
            Some(key) => _ = self.key_locks.lock().await.remove(&key),
            None => {}
        }
        Ok(done)
    }
}

/// Serves until `stop` says so, then finishes the answers that have begun.
pub async fn run(
    mut listener: ServerPort<TcpListener>,
    tls: Arc<rustls::ServerConfig>,
    trust: Trust,
    shared: Shared,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut refreshes = tokio::time::interval(REFRESH_INTERVAL);
    let (trust, (unadmitted, key_locks)) = (Arc::new(trust), Default::default());
    let context = ApiContext { shared, trust, tls: tls.into(), stop: stop.clone(), unadmitted, key_locks };
    let mut slots = ConnectionSlots::default();
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS => match accepted {
                Ok((stream, from)) => {
                    // All programs on this host share its address, so it has no limit.
                    if slots.count_of(from.ip()) >= PER_ADDRESS && !from.ip().is_loopback() {
                        tracing::debug!(%from, "too many connections from one address");
                        continue;
                    }
                    if connections.len() + 1 >= CONNECTIONS {
                        slots.evict();
                    }
                    connections.spawn(serve(context.clone(), stream, slots.take(from)));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    // Out of file descriptors: wait, instead of trying again at once.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
            Some(_) = connections.join_next() => {}
            _ = refreshes.tick() => listener.refresh(),
            () = stopped(&mut stop) => break,
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
    Ok(())
}

async fn serve(context: ApiContext, stream: TcpStream, slot: Arc<ConnectionSlot>) {
    let mut stop = context.stop.clone();
    let served = tokio::select! {
        served = connection(context, stream, Arc::clone(&slot)) => served,
        () = slot.evicted() => Err(anyhow!("closed to make room for others")),
        // This also ends handshakes that are not finished.
        () = grace_is_over(&mut stop) => Ok(()),
    };
    if let Err(why) = served {
        tracing::debug!(from = %slot.peer, %why, "connection ended");
    }
}

/// Waits for `stop`, and then until the last answers have had their time.
async fn grace_is_over(stop: &mut watch::Receiver<bool>) {
    stopped(stop).await;
    tokio::time::sleep(GRACE).await;
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // It also stops if the sender was dropped.
    let _stopped = stop.wait_for(|stop| *stop).await.is_ok();
}

/// Sends small answers at once, and ends the connection if the client does not take them.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(ANSWER))
}

struct ApiClient {
    peer: Peer,
    slot: Arc<ConnectionSlot>,
    /// Whether its key is admitted, or an operator's.
    known: AtomicBool,
}

async fn connection(context: ApiContext, stream: TcpStream, slot: Arc<ConnectionSlot>) -> anyhow::Result<()> {
    prepare(&stream)?;
    let handshake = tokio::time::timeout(HANDSHAKE, context.tls.accept(stream)).await;
    let stream = handshake.context("handshake timed out")??;
    let peer = peer_of(stream.get_ref().1, &context.trust)?;
    let mut stop = context.stop.clone();
    let client = Arc::new(ApiClient { peer, slot, known: AtomicBool::new(false) });
    {
        // Finds out whether the key is admitted.
        let _turn = client.slot.address_lock.lock().await;
        context.ask(&client, |_, _| ()).await?;
    }
    let service = service_fn(move |request| {
        let (context, client) = (context.clone(), Arc::clone(&client));
        async move {
            client.slot.set_idle(false);
            let response = answer(&context, &client, request).await;
            client.slot.set_idle(true);
            response
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD)
        .max_headers(32)
        .max_buf_size(16 << 10)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => return Ok(ended?),
        () = stopped(&mut stop) => connection.as_mut().graceful_shutdown(),
    }
    Ok(connection.await?)
}

async fn answer(
    context: &ApiContext,
    client: &ApiClient,
    request: Request<Incoming>,
) -> hyper::http::Result<Response<Full<Bytes>>> {
    let known = client.known.load(Ordering::Relaxed);
    // One request at a time for each admitted key. Other keys cost nothing, so there the address counts.
    let lock = match client.peer.key.filter(|_| known) {
        Some(key) => Arc::clone(context.key_locks.lock().await.entry(key).or_default()),
        None => Arc::clone(&client.slot.address_lock),
    };
    let _turn = lock.lock().await;
    let (most, patience) = if known { (MAX_BODY, BODY) } else { (UNADMITTED_BODY, UNADMITTED_PATIENCE) };
    let (head, body) = request.into_parts();
    let (method, path): (Method, String) = (head.method, head.uri.path().to_string());
    let answer = match tokio::time::timeout(patience, Limited::new(body, most).collect()).await {
        Err(_) => problem(408, "timed out reading the request body", None),
        Ok(Err(_)) => {
            problem(413, &format!("the body is longer than {} KiB, or incomplete", most >> 10), None)
        }
        Ok(Ok(body)) => {
            let (body, logged, peer, from) =
                (body.to_bytes(), path.clone(), client.peer, client.slot.peer.ip());
            let published = context.shared.published.clone();
            let may_add_files = known && peer.role == PeerRole::Operator && method != Method::GET;
            let asked = context.ask(client, move |core, now| {
                let answer = respond(core, now, peer, from, method.as_str(), &path, &body);
                // The very next answer to an agent may name a new file.
                if may_add_files && let Err(error) = publish_files(core, &published) {
                    tracing::error!(%error, "cannot update the served files");
                }
                answer
            });
            asked.await.unwrap_or_else(|error| {
                tracing::error!(%error, path = logged, "answering a request failed: this is a bug in muster");
                problem(500, "answering failed", None)
            })
        }
    };
    let head = Response::builder().status(answer.status).header("content-type", answer.content_type);
    head.body(answer.body.into())
}

#[cfg(test)]
mod tests;
