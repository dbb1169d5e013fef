//! Tests the API for agents, over TLS.

use crate::support::api::{LIMIT, Served, ask, claim, hello, order_for, status};
use http_body_util::{BodyExt, Full};
use hyper::{
    Request,
    body::Bytes,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::hello::{Answer, wait};
use muster_protocol::keys::SecretKey;
use muster_protocol::status::{State, Status};
use muster_protocol::sync::{Claim, ClaimAnswer, MAX_BODY, Report, ReportReply, SyncReply, SyncRequest};
use muster_protocol::wire;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    task::JoinSet,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed([seed; 32])
}

#[tokio::test]
async fn a_machine_is_admitted_ordered_and_installed_once() {
    let served = Served::start().await;
    let order = order_for(&served, &key(1), 1).await;
    assert!(matches!(claim(&served, &key(1), &order).await, ClaimAnswer::Held { .. }));
    let report =
        Report { status: status(&key(1), State::Installing), installed: Some(order.number), log: Vec::new() };
    let _: ReportReply = ask(&mut served.agent(&key(1)), "/agent/v1/report", &report).await.unwrap();
    assert!(matches!(claim(&served, &key(1), &order).await, ClaimAnswer::Refused { .. }), "it is done");
    let picture = served.get_json("/v1/status").await;
    assert_eq!(picture["machines"][0]["order"]["state"], "done");
    assert_eq!(picture["machines"][0]["state"], "installing");
    served.stop().await;
}

#[tokio::test]
async fn ten_machines_that_claim_one_order_at_once_give_exactly_one_holder() {
    let served = Served::start().await;
    let order = order_for(&served, &key(1), 1).await;
    let mut claims = JoinSet::new();
    for seed in 1..=10_u8 {
        let mut client = served.agent(&key(seed));
        let question = Claim { order: order.number, disk: order.disk.clone() };
        claims.spawn(async move {
            ask::<_, ClaimAnswer>(&mut client, "/agent/v1/claim", &question).await.unwrap()
        });
    }
    let answers = claims.join_all().await;
    assert_eq!(answers.iter().filter(|answer| matches!(answer, ClaimAnswer::Held { .. })).count(), 1);
    let explained = served.get_json("/v1/nodes/one/explain").await;
    let held = explained["events"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|event| event["what"].as_str().unwrap().contains("install started"));
    assert_eq!(held.count(), 1);
    served.stop().await;
}

#[tokio::test]
async fn a_second_key_for_an_admitted_name_gets_nothing() {
    let served = Served::start().await;
    let order = order_for(&served, &key(1), 1).await;
    let mut second = served.agent(&key(2));
    let Answer::Wait(told) = ask(&mut second, "/agent/hello", &hello(2, 1)).await.unwrap() else { panic!() };
    assert_eq!(told.code, wait::OTHER_KEY);
    let question = Claim { order: order.number, disk: order.disk.clone() };
    let answer: ClaimAnswer = ask(&mut second, "/agent/v1/claim", &question).await.unwrap();
    assert!(matches!(answer, ClaimAnswer::Refused { .. }));
    let request = SyncRequest {
        wants_grant: true,
        clock_nonce: Some([1; 16]),
        ..SyncRequest::new(status(&key(2), State::Installed), Default::default())
    };
    let reply: SyncReply = ask(&mut second, "/agent/v1/sync", &request).await.unwrap();
    let nothing = reply.manifest.is_none()
        && reply.roster.is_none()
        && reply.clock.is_none()
        && reply.grant.is_none()
        && reply.commands.is_empty()
        && reply.boxes.is_empty();
    assert!(nothing, "{reply:?}");
    served.stop().await;
}

async fn connect(served: &Served, key: &SecretKey, address: u8) -> TlsStream<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, address], 0).into()).unwrap();
    let stream = socket.connect(served.at).await.unwrap();
    let identity = Identity::agent(served.trust.cluster, key).unwrap();
    let config = client_config(&identity, &served.trust, Expect::Provisioner(0)).unwrap();
    TlsConnector::from(config).connect(served.at.ip().into(), stream).await.unwrap()
}

/// A connected machine with an address of its own.
struct Caller(SendRequest<Full<Bytes>>);

impl Caller {
    async fn new(served: &Served, key: &SecretKey, address: u8) -> Self {
        let stream = connect(served, key, address).await;
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(driver);
        let mut caller = Self(sender);
        caller.say_hello().await;
        caller
    }

    async fn say_hello(&mut self) {
        let body = Full::new(wire::encode(&hello(1, 99)).into());
        let answer = self.0.send_request(Request::post("/agent/hello").body(body).unwrap()).await.unwrap();
        assert_eq!(answer.status(), 200);
        answer.into_body().collect().await.unwrap();
    }
}

/// How many of 20 other clients are answered before this request, which comes last.
async fn answered_before(request: impl Future, crowd: Vec<Caller>, served: &Served) -> usize {
    // The core is kept busy until all have asked.
    let (end, wait) = std::sync::mpsc::channel::<()>();
    let (begins, begun) = tokio::sync::oneshot::channel();
    let shared = served.shared.clone();
    let busy = tokio::spawn(async move {
        let block = move |_: &mut _, _| {
            begins.send(()).unwrap();
            wait.recv()
        };
        shared.ask(block).await
    });
    begun.await.unwrap();
    let answered = Arc::new(AtomicUsize::new(0));
    let mut asking = JoinSet::new();
    for mut other in crowd {
        let answered = Arc::clone(&answered);
        asking.spawn(async move {
            other.say_hello().await;
            answered.fetch_add(1, Ordering::Relaxed);
        });
    }
    for _ in 0..10_000 {
        tokio::task::yield_now().await;
    }
    tokio::join!(request, async {
        for _ in 0..10_000 {
            tokio::task::yield_now().await;
        }
        drop(end);
    });
    let before = answered.load(Ordering::Relaxed);
    asking.join_all().await;
    assert!(busy.await.unwrap().unwrap().is_err());
    before
}

#[tokio::test]
async fn many_clients_do_not_delay_others() {
    let served = Served::start().await;
    order_for(&served, &key(1), 1).await;
    // First an admitted machine, while 20 that are not admitted ask from an address each. Then one that is not admitted,
    // while the others share an address. Then the same, while an admitted machine asks from 20 addresses.
    for (seed, shared_address, shared_key) in [(1, None, None), (2, Some(100), None), (3, None, Some(1))] {
        let mut caller = Caller::new(&served, &key(seed), 2).await;
        let mut crowd = Vec::new();
        for n in 100..120 {
            let (key, address) = (key(shared_key.unwrap_or(n)), shared_address.unwrap_or(n));
            crowd.push(Caller::new(&served, &key, address).await);
        }
        let before = answered_before(caller.say_hello(), crowd, &served).await;
        // Without turns, all 20 come first. With them, some still do, because answers arrive in groups.
        assert!(before < 10, "{before} of 20 came before {seed}");
    }
    served.stop().await;
}

#[tokio::test]
async fn an_admitted_machine_that_connects_again_does_not_wait_behind_strangers() {
    let served = Served::start().await;
    order_for(&served, &key(1), 1).await;
    let mut crowd = Vec::new();
    for n in 100..120 {
        crowd.push(Caller::new(&served, &key(n), n).await);
    }
    let before = answered_before(Caller::new(&served, &key(1), 2), crowd, &served).await;
    assert!(before < 15, "{before} of 20 came first");
    served.stop().await;
}

#[tokio::test]
async fn a_request_that_does_not_end_is_refused_and_does_not_block_others() {
    let served = Served::start().await;
    let mut stranger = connect(&served, &key(2), 9).await;
    let mut neighbour = Caller::new(&served, &key(3), 9).await;
    stranger.write_all(b"POST /agent/hello HTTP/1.1\r\ncontent-length: 1000\r\n\r\nslow").await.unwrap();
    let mut answer = [0; 12];
    stranger.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 408");
    neighbour.say_hello().await;
    served.stop().await;
}

#[tokio::test]
async fn agents_and_operators_each_have_their_own_routes() {
    let served = Served::start().await;
    let refused = served.agent(&key(1)).get("/v1/status", LIMIT).await.unwrap();
    assert_eq!(refused.status, 403);
    let refused = served.post_json("/agent/hello", "").await;
    assert_eq!(refused.status, 403);
    let unknown = served.operator_with(&key(9)).get("/v1/status", LIMIT).await.unwrap();
    assert_eq!(unknown.status, 403, "an operator key that nobody knows");
    let wrong_method = served.operator().get("/agent/hello", LIMIT).await.unwrap();
    assert_eq!(wrong_method.status, 405);
    assert_eq!(served.operator().get("/v1/nothing", LIMIT).await.unwrap().status, 404);
    served.stop().await;
}

#[tokio::test]
async fn a_body_that_is_too_long_or_nonsense_is_refused_and_the_next_request_is_answered() {
    let served = Served::start().await;
    order_for(&served, &key(1), 1).await;
    // A key that is not admitted may send less.
    for (seed, most) in [(1, MAX_BODY), (2, 128 << 10)] {
        let mut client = served.agent(&key(seed));
        let nonsense = client.post("/agent/hello", "x", vec![1; most], LIMIT).await.unwrap();
        assert_eq!(nonsense.status, 400);
        // The server may close the connection before it has read everything. That is a refusal, too.
        if let Ok(long) = client.post("/agent/hello", "x", vec![0; most + 1], LIMIT).await {
            assert_eq!(long.status, 413);
        }
    }
    let answer: Answer = ask(&mut served.agent(&key(2)), "/agent/hello", &hello(1, 1)).await.unwrap();
    assert!(matches!(answer, Answer::Wait(_)));
    served.stop().await;
}

#[tokio::test]
async fn the_status_shows_an_agent_that_is_too_old_and_a_muster_that_is() {
    let served = Served::start().await;
    order_for(&served, &key(1), 1).await;
    let why = "the new manifest needs a newer agent; the old one stays in force";
    let status = Status { reasons: vec![why.into()], ..status(&key(1), State::Ready) };
    let report = Report { status, installed: None, log: Vec::new() };
    let mut agent = served.agent(&key(1));
    let _: ReportReply = ask(&mut agent, "/agent/v1/report", &report).await.unwrap();
    let shown = || async { served.get_json("/v1/status").await["machines"][0].clone() };
    assert_eq!((&shown().await["state"], &shown().await["reasons"][0]), (&"ready".into(), &why.into()));

    let old_muster = "its agent is newer than this muster: update muster";
    let mut newer = wire::encode(&report);
    newer[0] += 1;
    let refused = agent.post("/agent/v1/report", "x", newer, LIMIT).await.unwrap();
    assert_eq!((refused.status, refused.body.as_slice()), (400, old_muster.as_bytes()));
    assert_eq!(
        (&shown().await["state"], &shown().await["reasons"][0]),
        (&"ready".into(), &old_muster.into())
    );

    let _: ReportReply = ask(&mut agent, "/agent/v1/report", &report).await.unwrap();
    assert_eq!(shown().await["reasons"][0], why, "it was updated");
    served.stop().await;
}

#[tokio::test]
async fn a_machine_of_another_cluster_does_not_come_in() {
    let served = Served::start().await;
    let mut foreign = served.trust.clone();
    foreign.cluster.0[0] ^= 1;
    let identity = Identity::agent(foreign.cluster, &key(1)).unwrap();
    let config = client_config(&identity, &served.trust, Expect::Provisioner(0));
    let mut client = muster_identity::http::Client::new(served.at, config.unwrap());
    assert!(client.get("/agent/hello", LIMIT).await.is_err());
    served.stop().await;
}

#[tokio::test]
async fn idle_connections_do_not_delay_the_end() {
    let served = Served::start().await;
    let mut client = served.agent(&key(1));
    let _: Answer = ask(&mut client, "/agent/hello", &hello(1, 1)).await.unwrap();
    let half_open = TcpStream::connect(served.at).await.unwrap();
    served.stop().await;
    drop((client, half_open));
}
