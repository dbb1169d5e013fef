//! Runs one start of `k3s agent`. It waits for a server without a limit, and fails where the real k3s does.

use crate::base::http::{Ask, Client, basic};
use crate::base::paths::Paths;
use crate::base::pki::store;
use crate::base::settings::Settings;
use crate::base::tls::Trust;
use crate::base::{log, notify};
use crate::kubelet::heartbeat::Kubelet;
use crate::kubelet::{machine, password};
use crate::kubernetes::options::HTTP2_PORT;
use crate::kubernetes::programs::{self, Kubernetes};
use crate::server::bootstrap::trusted_ca;
use crate::server::state::End;
use crate::worker::balancer::{Balancer, Target};
use anyhow::{Context, ensure};
use hyper::Method;
use hyper::body::Bytes;
use k3s_model::config::Config;
use k3s_model::start::{Start, decide_start};
use k3s_model::token::Token;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

const LIMIT: Duration = Duration::from_secs(5);
const CA_RETRY: Duration = Duration::from_secs(2);
const CONFIG_RETRY: Duration = Duration::from_secs(8);
const LIST_EACH: Duration = Duration::from_secs(10);

pub async fn run(settings: Settings, paths: Paths, release: &str) -> End {
    let (Ok(mut term), Ok(mut int)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return End::Fatal("cannot listen for signals".to_owned());
    };
    let (ends, mut ended) = unbounded_channel();
    tokio::select! {
        end = live(settings, paths, release, ends) => end,
        Some(end) = ended.recv() => end,
        _ = term.recv() => End::Stopped,
        _ = int.recv() => End::Stopped,
    }
}

async fn live(settings: Settings, paths: Paths, release: &str, ends: UnboundedSender<End>) -> End {
    match try_live(settings, paths, release, ends).await {
        Ok(never) => match never {},
        Err(End::Fatal(text)) => End::Fatal(format!("Error: {text}")),
        Err(end) => end,
    }
}

async fn try_live(
    settings: Settings,
    paths: Paths,
    release: &str,
    ends: UnboundedSender<End>,
) -> Result<std::convert::Infallible, End> {
    let token = settings.token.as_deref().map(Token::parse).transpose();
    let token = token.context("normalizing token")?;
    let config =
        Config { cluster_init: false, server: settings.server.clone(), token: token.clone(), is_agent: true };
    let server = match decide_start(&paths.disk_facts(), &config) {
        Start::Agent { server } => server,
        Start::Fatal(why) => return Err(End::Fatal(why.to_string())),
        other @ (Start::ExistingMember
        | Start::NewEtcdCluster
        | Start::Join { .. }
        | Start::RejoinAfterTombstone { .. }) => {
            return Err(End::Fatal(format!("an agent cannot start as {other:?}")));
        }
    };
    let token = token.context("--token is required")?;
    let (name, ip) = machine::name_and_address(&settings)?;
    let secret = password::own(&paths.node_password()).context("node password")?;

    let balancer = Rc::new(Balancer::open(&paths.balancer_state(), &server));
    let local = format!("https://127.0.0.1:{}", settings.balancer_port);
    let listener = TcpListener::bind(("127.0.0.1", settings.balancer_port))
        .await
        .with_context(|| format!("listen tcp {local}"))?;
    log::info(&format!("Running load balancer k3s-agent-load-balancer 127.0.0.1:{}", settings.balancer_port));
    tokio::task::spawn_local(balancer.clone().run(listener, Target::StandIn));
    if programs::needs_http2() {
        let listener = TcpListener::bind(("127.0.0.1", HTTP2_PORT)).await.context("listening for HTTP/2")?;
        tokio::task::spawn_local(balancer.clone().run(listener, Target::ApiServer));
    }

    certificates(&paths, &server, &token, &name, &ip, &secret).await;

    let kubelet = Kubelet::prepare(&paths, &settings, &name, &ip, release, false)?;
    let kubernetes = Kubernetes::prepare(&paths, &settings, (&name, &ip), release, ends)?;
    if let Some(kubernetes) = &kubernetes {
        kubernetes.start_runtime().await.and_then(|()| kubernetes.start_node())?;
    }
    let api = node_client(&paths, settings.balancer_port)?;
    loop {
        match kubelet.register(&api).await {
            Ok(()) => break,
            Err(e) => log::info(&format!("Waiting for API server to become available: {e}")),
        }
        tokio::time::sleep(CA_RETRY).await;
    }
    log::info("k3s agent is up and running");
    notify::ready();
    tokio::task::spawn_local(follow_servers(paths.clone(), balancer, kubelet.settings.balancer_port));
    kubelet.beat(&api).await;
    Err(End::Stopped)
}

/// Fetches certificates from the server, and tries again for ever. An agent that has them keeps working with a wrong or
/// changed token.
async fn certificates(paths: &Paths, server: &str, token: &Token, name: &str, ip: &str, secret: &str) {
    let have = ["client-kubelet.crt", "client-kubelet.key", "server-ca.crt"];
    if have.iter().all(|f| paths.agent().join(f).exists()) {
        return;
    }
    loop {
        let pause = match trusted_ca(server, token).await {
            Ok(ca) => {
                let Err(e) = fetch(paths, (server, &ca), token, name, ip, secret).await else { return };
                log::info(&format!("Waiting to retrieve agent configuration; server is not ready: {e:#}"));
                CONFIG_RETRY
            }
            Err(e) => {
                log::error(&format!("Failed to validate connection to cluster at {server}: {e:#}"));
                CA_RETRY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn fetch(
    paths: &Paths,
    (server, ca): (&str, &str),
    token: &Token,
    name: &str,
    ip: &str,
    secret: &str,
) -> anyhow::Result<()> {
    let client = Client::of_url(server, &Trust::Ca(ca), None)?;
    let credentials = basic("node", &token.password);
    let headers: &[(&str, &str)] = &[
        ("authorization", &credentials),
        ("k3s-node-name", name),
        ("k3s-node-password", secret),
        ("k3s-node-ip", ip),
    ];
    let for_kubernetes =
        ["client-kube-proxy.crt", "client-ca.crt"].into_iter().filter(|_| programs::bundle().is_some());
    for file in ["serving-kubelet.crt", "client-kubelet.crt"].into_iter().chain(for_kubernetes) {
        let path = format!("/v1-k3s/{file}");
        let ask = Ask { method: Method::GET, path: &path, headers, body: Bytes::new() };
        let (reply, target) = (client.send(&ask, LIMIT).await?, paths.agent().join(file));
        ensure!(reply.status == 200, "{}: {}", target.display(), reply.message());
        let text = reply.text();
        let (crt, key) = text.split_at(text.find("-----BEGIN PRIVATE KEY-----").unwrap_or(text.len()));
        // A CA comes without its key.
        if !key.is_empty() {
            store(&target.with_extension("key"), 0o600, key)?;
        }
        store(&target, 0o644, crt)?;
    }
    // written last: if it is there, so are the others
    store(&paths.agent().join("server-ca.crt"), 0o644, ca)
}

fn node_client(paths: &Paths, port: u16) -> anyhow::Result<Client> {
    let dir = paths.agent();
    Client::of_files("127.0.0.1", port, &dir.join("server-ca.crt"), &dir.join("client-kubelet"))
}

/// Keeps the load balancer's list equal to that of the API.
async fn follow_servers(paths: Paths, balancer: Rc<Balancer>, port: u16) {
    let client = match node_client(&paths, port) {
        Ok(client) => client,
        Err(e) => return log::error(&format!("load balancer: {e:#}")),
    };
    loop {
        if let Ok(reply) = client.get("/v1-k3s/apiservers", LIMIT).await
            && reply.status == 200
            && let Ok(addresses) = serde_json::from_slice::<Vec<String>>(&reply.body)
            && !addresses.is_empty()
            && let Err(e) = balancer.update(&addresses)
        {
            log::error(&format!("load balancer state: {e}"));
        }
        tokio::time::sleep(LIST_EACH).await;
    }
}
