//! `muster serve`: opens the ports, makes sure that no other provisioner runs, gives up root's rights, and
//! serves until it is stopped.

use super::beacon::{self, BeaconError, BeaconState};
use super::lan_watch::LanWatch;
use super::notify::Notify;
use super::ports::{Service, find_http_port};
use super::server_port::ServerPort;
use super::shared::{Shared, publish_files};
use super::{alert_delivery, api, boot_http, dhcp, events, neighbours, privileges, tftp};
use crate::api::teardown::TeardownPhase;
use crate::boot::event::BootEvent;
use crate::boot::published::Published;
use crate::boot::table::BootTable;
use crate::config::ConfigError;
use crate::config::checked::{Config, Dhcp};
use crate::context::Context;
use crate::core::apply::{InForceError, in_force};
use crate::core::operator::OperatorError;
use crate::core::{Core, CoreError};
use crate::store::Store;
use crate::store::dissolution::{dissolve, resume_dissolution};
use crate::store::http_port::SavedHttpPort;
use crate::store::keys::{ProvisionerKeys, read_provisioner_keys};
use crate::store::state_dir::StateDir;
use anyhow::Context as _;
use muster_identity::{Identity, server_config};
use muster_protocol::ids::InstanceId;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::Receiver;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long to wait for open connections at the end.
const DRAIN: Duration = Duration::from_secs(8);
/// Enough for 1536 connections of the API, 384 downloads, 512 TFTP transfers, and the rest.
const DESCRIPTORS: u64 = 4096;

pub fn core(config: Config, state: &StateDir) -> anyhow::Result<Core> {
    core_with(state, |_, _| Ok(config))
}

fn core_with(
    state: &StateDir,
    config: impl FnOnce(&Store, &str) -> Result<Config, InForceError>,
) -> anyhow::Result<Core> {
    let ProvisionerKeys { trust, online, signed_trust } = read_provisioner_keys(state)?;
    let store = Store::open(&state.store())?;
    let config = config(&store, &trust.cluster_name)?;
    let mut core = Core::open(Context { store, config, trust, online, artifacts: state.artifacts() })?;
    match signed_trust {
        Some(signed) => core.make_backups(signed),
        None => tracing::warn!("backups are disabled: {}", OperatorError::NoBackups),
    }
    Ok(core)
}

/// The open ports. Root's rights are dropped after this.
struct Ports {
    api: ServerPort<TcpListener>,
    beacon: beacon::BeaconPort,
    dhcp: Option<dhcp::Sockets>,
    tftp: tftp::TftpPort,
    http: boot_http::HttpPort,
}

/// Opens the ports. Each socket is made inside the runtime that uses it: `main` and
/// `files` have a thread each.
fn open(
    config: &Config,
    watch: &LanWatch,
    last_http_port: u16,
    main: &Runtime,
    files: &Runtime,
) -> anyhow::Result<Ports> {
    let provisioner = &config.provisioner;
    let lan = watch.current();
    let _inside = main.enter();
    let api_port = provisioner.api_port;
    let api = api::open(watch, api_port).map_err(|error| Service::Api(api_port).explain(&lan, error))?;
    let http_port = provisioner.http_port.unwrap_or_else(|| find_http_port(&lan, last_http_port, api_port));
    let http = {
        let _inside = files.enter();
        boot_http::open(watch, http_port).map_err(|error| Service::Http(http_port).explain(&lan, error))?
    };
    let beacon = beacon::open(watch).map_err(|error| Service::Beacon.explain(&lan, error))?;
    let dhcp = match provisioner.dhcp {
        Dhcp::Proxy => Some(dhcp::open(watch, http_port)?),
        Dhcp::Off => None,
    };
    let tftp = tftp::open(watch).map_err(|error| Service::Tftp.explain(&lan, error))?;
    Ok(Ports { api, beacon, dhcp, tftp, http })
}

/// Warns of the root and recovery keys. `muster init` made them here, and only an operator can take them away.
fn warn_of_keys(state: &StateDir) {
    let here: Vec<String> = state.offline_keys().iter().map(|key| key.display().to_string()).collect();
    if !here.is_empty() {
        tracing::warn!(
            "keys that should be stored offline are still on this host: an attacker who compromises it controls the cluster permanently (hint: mv {} /media/USB-STICK/)",
            here.join(" ")
        );
    }
}

/// All connections and transfers together need more file descriptors than the usual 1024. Without a free one,
/// no connection can be accepted.
fn raise_descriptors() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, most)| {
        setrlimit(Resource::RLIMIT_NOFILE, soft.max(DESCRIPTORS.min(most)), most).map(|()| soft.max(most))
    });
    if !raised.is_ok_and(|most| most >= DESCRIPTORS) {
        tracing::warn!(
            "the open file limit is below {DESCRIPTORS}, so connections may be refused in a large cluster (hint: LimitNOFILE={DESCRIPTORS} in its systemd unit)"
        );
    }
}

fn runtime() -> io::Result<Runtime> {
    // One thread each is enough, because slow work with the store and the files has threads of its own.
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Runs until SIGTERM or SIGINT, or until the cluster is destroyed.
pub fn run(file: Result<Config, ConfigError>, state: &StateDir) -> anyhow::Result<()> {
    if !resume_dissolution(state)? {
        match serve_cluster(file, state) {
            Err(end) if matches!(end.downcast_ref(), Some(OperatorError::Destroyed)) => dissolve(state)?,
            ended => return ended,
        }
    }
    tracing::info!("the cluster is destroyed, and its state is deleted (hint: muster up creates a new one)");
    Ok(())
}

fn serve_cluster(file: Result<Config, ConfigError>, state: &StateDir) -> anyhow::Result<()> {
    let unix_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let unix_ms = u64::try_from(unix_ms).unwrap_or(0);
    let core = core_with(state, |store, cluster| in_force(store, cluster, file, unix_ms))?;
    let config = core.context().config.clone();
    let identity = Identity::provisioner(core.context().trust.cluster, &core.context().online)?;
    let tls = server_config(&identity, &core.context().trust)?;
    let (main, files) = (runtime()?, runtime()?);
    raise_descriptors();
    let lan_watch = LanWatch::new(&config.provisioner.interface, config.lan_addresses())
        .context("cannot read this host's addresses and routes")?;
    let last_http_port = SavedHttpPort::read(&core.context().store.view()?)?.number;
    let ports = open(&config, &lan_watch, last_http_port, &main, &files)?;
    let beacon_state = main.block_on(prepare_beacon(&core, &ports, &config))?;
    if ports.http.number != last_http_port {
        let number = ports.http.number;
        SavedHttpPort { number, since_unix_ms: unix_ms }.save(&core.context().store)?;
        tracing::info!(
            "HTTP moves from port {last_http_port} to {number}; `http_port` in cluster.toml chooses it"
        );
    }
    warn_of_keys(state);
    let what = privileges::drop_to(config.provisioner.user.as_deref(), state.path())?;
    tracing::info!("{what}");
    let trust = core.context().trust.clone();
    let shared = Shared::new(core)?;
    let (events, boot_events) = events::queue();
    let (stop_sender, stop) = watch::channel(false);
    let published = shared.published.clone();
    let http = files_thread(files, ports.http, published.clone(), events.clone(), stop.clone())?;
    main.block_on(async move {
        let (tables, table) = watch::channel(BootTable::default());
        let mut refresher = Refresher { shared: shared.clone(), tables, lan_watch };
        // The tables must be filled before the first answer. Otherwise a waiting machine would be ignored,
        // and a ROM asks only four times.
        refresher.refresh().await?;
        let mut tasks: JoinSet<anyhow::Result<()>> = JoinSet::new();
        let (api_shared, api_stop) = (shared.clone(), stop.clone());
        tasks.spawn(async move { Ok(api::run(ports.api, tls, trust, api_shared, api_stop).await?) });
        let beacon_shared = shared.clone();
        tasks.spawn(async move { Ok(beacon::run(ports.beacon, beacon_state, beacon_shared).await?) });
        tasks.spawn(refresher.run(boot_events));
        tasks.spawn(alert_delivery::run(shared.clone()));
        if let Some(sockets) = ports.dhcp {
            let (table, events) = (table.clone(), events.clone());
            tasks.spawn(async move { dhcp::run(sockets, table, events).await.context("DHCP") });
        }
        tasks.spawn(async move { tftp::run(ports.tftp, published, events).await.context("TFTP") });
        run_until_stopped(&config, tasks, stop_sender).await
    })?;
    // It was told to stop together with the others.
    http.join().map_err(|_| anyhow::anyhow!("the file server's thread panicked"))??;
    Ok(())
}

async fn prepare_beacon(core: &Core, ports: &Ports, config: &Config) -> anyhow::Result<BeaconState> {
    let mut instance = [0; 8];
    getrandom::fill(&mut instance).map_err(|_| CoreError::Random)?;
    let (trust, online) = (core.context().trust.clone(), core.context().online.clone());
    let mut beacon_state =
        BeaconState::new(trust, online, InstanceId(instance), config.provisioner.api_port, ports.http.number);
    match beacon::check_alone(&ports.beacon, &mut beacon_state).await {
        Ok(()) => {}
        // The interface may have no carrier yet. Start anyway: the beacon repeats the question later.
        Err(BeaconError::Io(error)) => tracing::warn!(%error, "cannot check for other provisioners yet"),
        Err(
            other
            @ (BeaconError::Second(_) | BeaconError::Random | BeaconError::Store(_) | BeaconError::Core),
        ) => {
            return Err(other.into());
        }
    }
    beacon_state.reserve(&core.context().store)?;
    Ok(beacon_state)
}

/// Serves files from a thread of its own, because sendfile(2) waits for the disk.
fn files_thread(
    runtime: Runtime,
    listener: boot_http::HttpPort,
    published: Published,
    events: events::Events,
    mut stop: watch::Receiver<bool>,
) -> io::Result<std::thread::JoinHandle<io::Result<()>>> {
    std::thread::Builder::new().name("http".into()).spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                ended = boot_http::run(listener, published, events) => ended,
                _ = stop.wait_for(|stop| *stop) => Ok(()),
            }
        })
    })
}

async fn run_until_stopped(
    config: &Config,
    mut tasks: JoinSet<anyhow::Result<()>>,
    stop_sender: watch::Sender<bool>,
) -> anyhow::Result<()> {
    let notify = Notify::from_env();
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let interface = &config.provisioner.interface;
    tracing::info!(interface, port = config.provisioner.api_port, "serving cluster {}", config.name);
    notify.send(&format!("READY=1\nSTATUS=serving cluster {} on {interface}", config.name));
    let mut watchdog = tokio::time::interval(notify.watchdog.unwrap_or(Duration::from_secs(3600)));
    let ended = loop {
        tokio::select! {
            _ = term.recv() => break Ok(()),
            _ = int.recv() => break Ok(()),
            _ = watchdog.tick() => notify.send("WATCHDOG=1"),
            Some(ended) = tasks.join_next() => {
                // No server ends by itself, so this is always an error. It may be a panic.
                break ended.context("a server panicked").and_then(|ended| ended)
                    .and_then(|()| Err(anyhow::anyhow!("a server stopped unexpectedly")));
            }
        }
    };
    notify.send("STOPPING=1");
    tracing::info!("ending");
    // There may be no receiver any more.
    let _told = stop_sender.send(true);
    let drained = tokio::time::timeout(DRAIN, drain(&mut tasks)).await;
    if drained.is_err() {
        tracing::warn!("connections were still open after {} s", DRAIN.as_secs());
    }
    ended
}

/// Waits for the API, which finishes its answers. The other servers have nothing to finish.
async fn drain(tasks: &mut JoinSet<anyhow::Result<()>>) {
    if tasks.join_next().await.is_some() {
        tasks.shutdown().await;
    }
}

/// Passes boot events to the core, and updates the boot answers and served files from it once a second.
struct Refresher {
    shared: Shared,
    tables: watch::Sender<BootTable>,
    lan_watch: LanWatch,
}

impl Refresher {
    async fn run(mut self, mut boot_events: Receiver<BootEvent>) -> anyhow::Result<()> {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        let mut events = Vec::new();
        loop {
            tokio::select! {
                _ = ticks.tick() => self.refresh().await?,
                count = boot_events.recv_many(&mut events, 256) => {
                    if count == 0 {
                        anyhow::bail!("the queue of boot events was closed");
                    }
                    let batch = std::mem::take(&mut events);
                    self.shared.ask(move |core, now| {
                        batch.iter().for_each(|event| core.note_boot(event));
                        core.note_downloads(now, || neighbours::downloads(&batch))
                    }).await??;
                }
            }
        }
    }

    async fn refresh(&mut self) -> anyhow::Result<()> {
        let published = self.shared.published.clone();
        let (table, neighbours) = self
            .shared
            .ask(move |core, now| {
                if core.teardown_phase()? == Some(TeardownPhase::Finished) {
                    return Err(OperatorError::Destroyed.into());
                }
                core.tick(now)?;
                publish_files(core, &published)?;
                Ok::<_, anyhow::Error>((
                    BootTable { discovery: core.discovery_table(now)?, ..core.boot_table()? },
                    core.context().config.lan_addresses(),
                ))
            })
            .await??;
        self.lan_watch.set_neighbours(neighbours);
        self.tables.send_replace(table);
        Ok(())
    }
}
