//! A proxy between machine and provisioner. It ends TLS on both sides with the keys of this test's cluster. So it sees
//! each request, and can kill the provisioner at exactly that point.

use super::Event;
use super::cut::{Exchange, Moment, Trigger};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use muster_identity::http::Client;
use muster_identity::{Expect, Identity, client_config, server_config};
use muster_protocol::hello::{Answer, Hello};
use muster_protocol::ids::Digest;
use muster_protocol::wire;
use netns::Netns;
use rig::cluster::Cluster;
use rig::lan::PROVISIONER;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

pub(crate) const MIDDLE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 3);

const LIMIT: Duration = Duration::from_secs(30);

/// Redirects the machine's TCP connections to the provisioner to the proxy. Beacons still come from the provisioner.
pub(crate) fn detour(machine: &Netns) {
    netns::must(machine.command("nft").arg(format!(
        "table ip detour {{ chain out {{ type nat hook output priority -100; \
         ip daddr {PROVISIONER} tcp dport {{ 80, 7480 }} dnat to {MIDDLE}; }}; }}"
    )));
}

/// Every `hello` with its answer, oldest first.
type Hellos = Arc<Mutex<Vec<(Hello, Answer)>>>;

/// The running proxy. Dropping it stops it.
pub(crate) struct Middle {
    hellos: Hellos,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// What the proxy needs on its own thread.
pub(crate) struct Relay {
    pub(crate) trigger: Mutex<Trigger>,
    pub(crate) cluster: Arc<Cluster>,
    /// The names of the artifacts.
    pub(crate) artifacts: BTreeMap<Digest, &'static str>,
    /// Gets an event for each kill.
    pub(crate) events: Sender<Event>,
    pub(crate) hellos: Hellos,
}

impl Middle {
    /// Returns when both of its ports are open.
    pub(crate) fn start(netns: &Netns, relay: Relay) -> Self {
        let hellos = relay.hellos.clone();
        let (stop, stopped) = oneshot::channel();
        let (open, is_open) = channel();
        let thread = netns.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            tokio::task::LocalSet::new().block_on(&runtime, serve(Rc::new(relay), &open, stopped));
        });
        is_open.recv_timeout(LIMIT).unwrap();
        Self { hellos, stop: Some(stop), thread: Some(thread) }
    }

    pub(crate) fn last_hello(&self) -> (Hello, Answer) {
        self.hellos.lock().unwrap().last().cloned().unwrap()
    }
}

impl Drop for Middle {
    fn drop(&mut self) {
        drop(self.stop.take());
        let _panicked = self.thread.take().map(JoinHandle::join);
    }
}

async fn serve(relay: Rc<Relay>, open: &Sender<()>, stopped: oneshot::Receiver<()>) {
    let agents = TcpListener::bind((MIDDLE, 7480)).await.unwrap();
    let downloads = TcpListener::bind((MIDDLE, 80)).await.unwrap();
    open.send(()).unwrap();
    let trust = relay.cluster.provisioner.trust();
    let identity =
        Identity::provisioner(trust.cluster, &crate::online_key(&relay.cluster.provisioner)).unwrap();
    let acceptor = TlsAcceptor::from(server_config(&identity, &trust).unwrap());
    let accept_agents = async {
        while let Ok((stream, _)) = agents.accept().await {
            tokio::task::spawn_local(relay.clone().serve_agent(acceptor.clone(), stream));
        }
    };
    let accept_downloads = async {
        while let Ok((stream, _)) = downloads.accept().await {
            // Broken connections are part of this test.
            tokio::task::spawn_local(relay.clone().serve_downloads(stream));
        }
    };
    tokio::select! {
        () = accept_agents => {}
        () = accept_downloads => {}
        _ = stopped => {}
    }
}

impl Relay {
    fn kill(&self) {
        self.cluster.provisioner.kill();
        self.events.send(Event::Killed).unwrap();
    }

    async fn serve_agent(self: Rc<Self>, acceptor: TlsAcceptor, stream: TcpStream) {
        let Ok(stream) = acceptor.accept(stream).await else { return };
        let trust = self.cluster.provisioner.trust();
        let identity = Identity::agent(trust.cluster, &self.cluster.machine(1).key().unwrap()).unwrap();
        let config = client_config(&identity, &trust, Expect::Provisioner(0)).unwrap();
        let upstream = Client::new(SocketAddr::from((PROVISIONER, 7480)), config);
        let upstream = Rc::new(tokio::sync::Mutex::new(upstream));
        let service = service_fn(move |request: Request<Incoming>| {
            let (relay, upstream) = (self.clone(), upstream.clone());
            async move {
                let path = request.uri().path().to_owned();
                let question = request.into_body().collect().await.map_err(io::Error::other)?;
                let question = question.to_bytes().to_vec();
                let answer = relay.exchange(&mut *upstream.lock().await, &path, question).await;
                // With an error hyper closes the connection without a reply.
                let (status, body) = answer.ok_or(io::ErrorKind::ConnectionReset)?;
                let response = Response::builder().status(status).body(Full::new(Bytes::from(body)));
                response.map_err(io::Error::other)
            }
        });
        let http = hyper::server::conn::http1::Builder::new();
        let _closed = http.serve_connection(TokioIo::new(stream), service).await;
    }

    /// One request to the API. `None` closes the connection.
    async fn exchange(&self, upstream: &mut Client, path: &str, question: Vec<u8>) -> Option<(u16, Vec<u8>)> {
        let due = {
            let mut trigger = self.trigger.lock().unwrap();
            let exchanges = trigger.recognise(path, &question);
            trigger.due(&exchanges)
        };
        if due == Some(Moment::RequestLost) {
            self.kill();
            return None;
        }
        let answer = upstream.post(path, "application/octet-stream", question.clone(), LIMIT).await.ok();
        if let Some(answer) = answer.as_ref().filter(|answer| answer.status == 200 && path == "/agent/hello")
        {
            let hello = (wire::decode(&question).unwrap(), wire::decode(&answer.body).unwrap());
            self.hellos.lock().unwrap().push(hello);
        }
        if due.is_some() {
            assert!(answer.is_some(), "it ended before it was killed: {}", self.cluster.provisioner.log());
            self.kill();
        }
        answer.filter(|_| due != Some(Moment::ReplyLost)).map(|answer| (answer.status, answer.body))
    }

    /// Downloads on one connection, until one side closes it.
    async fn serve_downloads(self: Rc<Self>, stream: TcpStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let question = read_head(&mut stream).await?;
            let first = question.lines().next().unwrap_or_default();
            let digest = first.split(['/', ' ']).find_map(|part| part.parse::<Digest>().ok());
            let name = digest.and_then(|digest| self.artifacts.get(&digest));
            let exchange = name.map(|name| Exchange::Fetch(name));
            let due = self.trigger.lock().unwrap().due(exchange.as_slice());
            if due == Some(Moment::RequestLost) {
                self.kill();
                return Ok(());
            }
            let answer = download(&question).await?;
            let sent = if due == Some(Moment::ReplyLost) { answer.len() / 2 } else { answer.len() };
            if due.is_some() {
                self.kill();
            }
            stream.write_all(&answer[..sent]).await?;
            if due.is_some() {
                return Ok(());
            }
        }
    }
}

/// Everything up to the empty line.
async fn read_head(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if from.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// The provisioner's whole reply, head and body.
async fn download(question: &str) -> io::Result<Vec<u8>> {
    let mut stream = BufReader::new(TcpStream::connect((PROVISIONER, 80)).await?);
    stream.write_all(question.as_bytes()).await?;
    let head = read_head(&mut stream).await?;
    let length = |line: &str| line.to_ascii_lowercase().strip_prefix("content-length:")?.trim().parse().ok();
    let length: usize = head.lines().find_map(length).ok_or(io::ErrorKind::InvalidData)?;
    let mut answer = head.into_bytes();
    let body = answer.len();
    answer.resize(body + length, 0);
    stream.read_exact(&mut answer[body..]).await?;
    Ok(answer)
}
