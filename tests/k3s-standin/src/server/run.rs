//! Runs one start of `k3s server`, until it ends.

use crate::base::faults::{Fault, Faults};
use crate::base::front::Front;
use crate::base::http::Client;
use crate::base::paths::Paths;
use crate::base::pki::read;
use crate::base::settings::Settings;
use crate::base::tls::{self, Pair, Trust};
use crate::base::{log, version, web};
use crate::etcd::config::Initial;
use crate::etcd::gateway::Gateway;
use crate::etcd::{learners, locate};
use crate::kubelet::heartbeat::Kubelet;
use crate::kubelet::{machine, password};
use crate::kubernetes::options::API_PORT;
use crate::kubernetes::programs::Kubernetes;
use crate::server::bootstrap::{self, Authorities, Secrets};
use crate::server::joining::{JoinRefused, join};
use crate::server::state::{End, K3s, Phase};
use crate::server::{control_plane, controllers, datastore, readiness, reset, supervisor};
use anyhow::{Context, anyhow, bail};
use k3s_model::config::Config;
use k3s_model::start::{Start, decide_start};
use k3s_model::texts;
use k3s_model::token::Token;
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsAcceptor;

/// Send a channel to it to stop etcd. The channel gets a message when etcd has ended.
type StopEtcd = oneshot::Sender<oneshot::Sender<()>>;

pub async fn run(settings: Settings, paths: Paths, release: &str) -> End {
    if let Err(why) = reset::admit(&settings, &paths) {
        return End::Fatal(format!("Error: {why}"));
    }
    match start(settings, paths, release).await {
        Ok((k3s, ends, stop_etcd)) => {
            let end = wait(ends).await;
            if let Some(kubernetes) = &k3s.kubernetes {
                kubernetes.stop().await;
            }
            if let Some(stop) = stop_etcd.take() {
                let (reply, done) = oneshot::channel();
                if stop.send(reply).is_ok() {
                    let _ = done.await;
                }
            }
            end
        }
        Err(End::Fatal(text)) => End::Fatal(format!("Error: {text}")),
        Err(end) => end,
    }
}

async fn wait(mut ends: mpsc::UnboundedReceiver<End>) -> End {
    let (Ok(mut term), Ok(mut int)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return End::Fatal("cannot listen for signals".to_owned());
    };
    tokio::select! {
        end = ends.recv() => end.unwrap_or(End::Stopped),
        _ = term.recv() => End::Stopped,
        _ = int.recv() => End::Stopped,
    }
}

struct Begun {
    what: Start,
    etcd: PathBuf,
    node: String,
    ip: String,
    secrets: Secrets,
    authorities: Rc<Authorities>,
    /// The server to join.
    server: Option<Client>,
}

type Started = (Rc<K3s>, mpsc::UnboundedReceiver<End>, Rc<Cell<Option<StopEtcd>>>);

async fn start(settings: Settings, paths: Paths, release: &str) -> Result<Started, End> {
    let begun = prepare(&settings, &paths).await?;
    let (ends, ended) = mpsc::unbounded_channel();
    let gateway = Rc::new(Gateway::open(&paths).context("opening etcd client")?);
    let kubernetes = Kubernetes::prepare(&paths, &settings, (&begun.node, &begun.ip), release, ends.clone());
    let kubernetes = kubernetes?;
    if kubernetes.is_some() {
        begun.authorities.write_for_kubernetes(&paths, &begun.node, &begun.ip)?;
    }
    let k3s = Rc::new(K3s {
        kubernetes,
        api: client(&paths, "127.0.0.1", settings.port, "client-admin")?,
        faults: Faults::of(&paths.data),
        release: release.to_owned(),
        node: begun.node.clone(),
        ip: begun.ip.clone(),
        secrets: begun.secrets.clone(),
        member_name: RefCell::new(String::new()),
        gateway,
        phase: Cell::new(Phase::NotStarted),
        ready: Cell::new(false),
        listed: Cell::new(false),
        quorum_seen: Cell::new(Instant::now()),
        nudge: tokio::sync::Notify::new(),
        ends,
        settings,
        paths,
    });
    listen(&k3s, &begun.authorities).await?;
    let kubelet = Rc::new(kubelet(&k3s)?);
    let stop_etcd = Rc::new(Cell::new(None));
    tokio::task::spawn_local(live(k3s.clone(), begun, kubelet, stop_etcd.clone()));
    Ok((k3s, ended, stop_etcd))
}

/// Does everything before the port opens: decides what this start does, and prepares tokens and CAs. A joining server
/// fetches the CAs here, before it has joined.
async fn prepare(settings: &Settings, paths: &Paths) -> anyhow::Result<Begun> {
    let etcd = locate::find(version::exe_dir().as_deref())
        .context("no etcd beside k3s or in PATH; K3S_STANDIN_ETCD can name one")?;
    if settings.datastore_endpoint.is_some() {
        bail!("the stand-in has no external datastore");
    }
    let (node, ip) = machine::name_and_address(settings)?;
    let (server_password, agent_password) =
        bootstrap::passwords(paths, settings).context("normalizing token")?;
    let token = settings.token.as_deref().map(Token::parse).transpose()?;
    let config = Config {
        cluster_init: settings.cluster_init,
        server: settings.server.clone(),
        token: token.clone(),
        is_agent: false,
    };
    // a reset always uses etcd, whatever is on the disk, so that a snapshot can be restored on another machine
    let what = match settings.cluster_reset {
        true => Start::ExistingMember,
        false => decide_start(&paths.disk_facts(), &config),
    };
    let mut client = None;
    match &what {
        Start::Fatal(why) => bail!("{why}"),
        Start::RejoinAfterTombstone { .. } => {
            log::info(texts::TOMBSTONE_REJOIN);
            datastore::move_aside(&paths.etcd_db()).context("moving db/etcd aside")?;
        }
        Start::Join { .. } => log::info("Managed etcd cluster not yet initialized"),
        Start::ExistingMember => log::info("Managed etcd cluster bootstrap already complete and initialized"),
        Start::NewEtcdCluster | Start::Agent { .. } => {}
    }
    if let (Start::Join { server } | Start::RejoinAfterTombstone { server }, Some(token)) = (&what, &token) {
        let fetched = bootstrap::fetch(server, token, paths, settings).await;
        let ca = fetched.context("preparing server: failed to bootstrap cluster data")?;
        log::info("Reconciling bootstrap data between datastore and disk");
        client = Some(Client::of_url(server, &Trust::Ca(&ca), None)?);
    }
    if let (Start::ExistingMember, Some(server), Some(token)) = (&what, &settings.server, &token) {
        // errors are ignored, because three servers that name each other must be able to start at the same time
        if let Err(e) = bootstrap::trusted_ca(server, token).await {
            log::warn(&format!("Unable to reconcile with remote datastore: {e:#}"));
        }
        log::info("Successfully reconciled with local datastore");
    }
    let authorities = Authorities::ensure(paths).context("preparing server")?;
    authorities.write_leaves(paths, settings, &node, &ip).context("preparing server")?;
    let secrets =
        Secrets { server: server_password, agent: agent_password, ca_pem: authorities.server.pem.clone() };
    bootstrap::write_tokens(paths, &secrets).context("writing tokens")?;
    write_kubeconfig(paths, settings).context("writing kubeconfig")?;
    Ok(Begun { what, etcd, node, ip, secrets, authorities: Rc::new(authorities), server: client })
}

async fn listen(k3s: &Rc<K3s>, authorities: &Rc<Authorities>) -> anyhow::Result<()> {
    let tls_dir = k3s.paths.tls();
    let (crt, key) = (
        read(&tls_dir.join("serving-kube-apiserver.crt"))?,
        read(&tls_dir.join("serving-kube-apiserver.key"))?,
    );
    let config = tls::server(Pair { crt: &crt, key: &key }, &authorities.client.pem)?;
    let listener = TcpListener::bind(("0.0.0.0", k3s.settings.port))
        .await
        .with_context(|| format!("listen tcp :{}", k3s.settings.port))?;
    let handler = supervisor::handler(k3s.clone(), authorities.clone());
    let front = match k3s.kubernetes {
        Some(_) => Some(Front {
            port: API_PORT,
            tls: client(&k3s.paths, "127.0.0.1", API_PORT, "client-auth-proxy")?.tls(),
        }),
        None => None,
    };
    tokio::task::spawn_local(web::run(listener, TlsAcceptor::from(Arc::new(config)), handler, front));
    Ok(())
}

fn kubelet(k3s: &K3s) -> Result<Kubelet, End> {
    match password::own(&k3s.paths.node_password()) {
        Ok(_) => log::info(&format!("Password verified locally for node {}", k3s.node)),
        Err(e) => return Err(End::Fatal(format!("node password: {e}"))),
    }
    Kubelet::prepare(&k3s.paths, &k3s.settings, &k3s.node, &k3s.ip, &k3s.release, true)
}

/// Runs the datastore, joins the cluster, and sends heartbeats until the end.
async fn live(k3s: Rc<K3s>, begun: Begun, kubelet: Rc<Kubelet>, stop_etcd: Rc<Cell<Option<StopEtcd>>>) {
    if let Err(end) = try_live(&k3s, begun, kubelet, &stop_etcd).await {
        k3s.end(end);
    }
}

async fn try_live(
    k3s: &Rc<K3s>,
    begun: Begun,
    kubelet: Rc<Kubelet>,
    stop_etcd: &Cell<Option<StopEtcd>>,
) -> Result<(), End> {
    let initial = initial(k3s, &begun, &kubelet).await?;
    let stop = datastore::start(k3s, &begun.etcd, &initial)
        .with_context(|| format!("starting etcd {}", begun.etcd.display()))?;
    stop_etcd.set(Some(stop));
    tokio::task::spawn_local(learners::run(k3s.gateway.clone(), Faults::of(&k3s.paths.data)));
    if !readiness::wait_for_voter(k3s).await {
        return Ok(());
    }
    log::info("Connection to etcd is ready");
    if k3s.settings.cluster_reset {
        // the real k3s reads the datastore's bundle here and writes it to the disk
        reset::finish(k3s).await?;
        if k3s.faults.is_on(Fault::ResetHangs) {
            log::info("stand-in: stopped after the reset, because of a test's fault");
            std::future::pending::<()>().await;
        }
        return Err(End::Reset);
    }
    reset::keep_bundle(k3s).await?;
    if let Some(kubernetes) = &k3s.kubernetes {
        control_plane::start(kubernetes, &k3s.api).await?;
    }
    k3s.ready.set(true);
    k3s.quorum_seen.set(Instant::now());
    let api = &k3s.api;
    let member = k3s.member_name.borrow().clone();
    loop {
        let marked = match kubelet.register(api).await {
            Ok(()) => kubelet.mark_server(api, &member).await,
            Err(e) => Err(e),
        };
        match marked {
            Ok(()) => break,
            Err(e) => log::error(&format!("Unable to register node with API server: {e}")),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    tokio::task::spawn_local(controllers::run(k3s.clone()));
    readiness::announce(k3s);
    kubelet.beat(api).await;
    Ok(())
}

/// Decides how etcd starts. A joining server waits here until it is added.
async fn initial(k3s: &Rc<K3s>, begun: &Begun, kubelet: &Rc<Kubelet>) -> Result<Initial, End> {
    if k3s.settings.cluster_reset {
        while k3s.faults.is_on(Fault::ResetWaits) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        reset::prepare(k3s, &begun.etcd)?;
    }
    let name = datastore::own_name(&k3s.paths.name_file(), &k3s.node).context("db/etcd/name")?;
    k3s.member_name.replace(name);
    if k3s.settings.cluster_reset {
        log::info("Starting etcd for new cluster, cluster-reset=true");
        return Ok(reset::initial(k3s));
    }
    match &begun.what {
        Start::NewEtcdCluster => {
            log::info("Starting etcd for new cluster, cluster-reset=false");
            Ok(Initial::New)
        }
        Start::Join { .. } | Start::RejoinAfterTombstone { .. } => {
            let Some(server) = &begun.server else { return Err(End::Fatal("no server to join".to_owned())) };
            match join(k3s, server).await {
                Ok(initial) => Ok(initial),
                Err(why) => {
                    if matches!(why, JoinRefused::Duplicate) {
                        let _ = std::fs::remove_file(k3s.paths.name_file());
                        register_elsewhere(k3s, kubelet).await;
                    }
                    Err(End::Shutdown(why.to_string()))
                }
            }
        }
        Start::ExistingMember | Start::Agent { .. } | Start::Fatal(_) => Ok(Initial::FromDisk),
    }
}

/// Registers a Node at the other server. On a real k3s this has happened before a name that is in use is refused.
async fn register_elsewhere(k3s: &K3s, kubelet: &Kubelet) {
    let Some(server) = &k3s.settings.server else { return };
    let host = k3s_model::config::url_host(server);
    let outcome = async {
        let api = client(&k3s.paths, host, k3s.settings.port, "client-admin")?;
        kubelet.register(&api).await.map_err(|e| anyhow!(e))
    };
    if let Err(e) = outcome.await {
        log::error(&format!("Unable to register node with API server: {e:#}"));
    }
}

/// A client with one of this server's certificates.
fn client(paths: &Paths, host: &str, port: u16, stem: &str) -> anyhow::Result<Client> {
    Client::of_files(host, port, &paths.tls().join("server-ca.crt"), &paths.tls().join(stem))
}

fn write_kubeconfig(paths: &Paths, settings: &Settings) -> anyhow::Result<()> {
    use crate::base::http::base64;
    let tls = paths.tls();
    let encoded = |file: &str| -> anyhow::Result<String> { Ok(base64(read(&tls.join(file))?.as_bytes())) };
    let text = format!(
        "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: {}\n    server: https://127.0.0.1:{}\n  name: default\ncontexts:\n- context:\n    cluster: default\n    user: default\n  name: default\ncurrent-context: default\nkind: Config\npreferences: {{}}\nusers:\n- name: default\n  user:\n    client-certificate-data: {}\n    client-key-data: {}\n",
        encoded("server-ca.crt")?,
        settings.port,
        encoded("client-admin.crt")?,
        encoded("client-admin.key")?,
    );
    let file = paths.kubeconfig();
    crate::base::paths::write(&file, settings.kubeconfig_mode, text.as_bytes())?;
    log::info(&format!("Wrote kubeconfig {}", file.display()));
    Ok(())
}
