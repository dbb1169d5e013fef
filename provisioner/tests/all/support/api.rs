//! Runs a provisioner's API on a loopback port, and connects machines and operators over
//! TLS, each with its own key.

#[path = "../../../../protocol/tests/support/blank_machine.rs"]
mod blank_machine;

use blank_machine::{blank_machine, blank_status};
use muster::api::artifacts::{ArtifactKind, ArtifactRow};
use muster::config;
use muster::context::Context;
use muster::core::Core;
use muster::serve::api;
use muster::serve::lan_watch::LanWatch;
use muster::serve::shared::Shared;
use muster::store::founding::create;
use muster::store::keys::read_online;
use muster::store::state_dir::StateDir;
use muster::store::{Store, artifacts};
use muster_identity::http::{Client, Response};
use muster_identity::{Expect, Identity, client_config, server_config};
use muster_protocol::hello::{Answer, Hello};
use muster_protocol::ids::{Arch, Mac};
use muster_protocol::keys::SecretKey;
use muster_protocol::order::Order;
use muster_protocol::roster::Operator;
use muster_protocol::signed::{Recipient, SignedBy, Trust};
use muster_protocol::status::{State, Status};
use muster_protocol::sync::{Claim, ClaimAnswer};
use muster_protocol::wire::{self, Wire};
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// A `cluster.toml` without machines.
pub(crate) fn cluster_toml(cluster: &str, interface: &str) -> String {
    format!(
        r#"
[cluster]
name = "{cluster}"
topology = "single"
[provisioner]
interface = "{interface}"
clock = "local"
[k3s]
version = "v1.36.3+k3s1"
"#
    )
}

/// The machine with the MAC of `hello(_, 1)`.
pub(crate) const ONE: &str = r#"
[[machine]]
name = "one"
class = "mini-pc"
role = "server"
mac = ["02:00:00:00:00:01"]
address = "10.77.0.11/24"
install = "auto"
"#;

const TWO: &str = r#"
[[machine]]
name = "two"
class = "rtx-host"
role = "worker"
mac = ["02:00:00:00:00:02"]
"#;

pub(crate) struct Served {
    _folder: TempDir,
    pub(crate) trust: Trust,
    pub(crate) operator: SecretKey,
    pub(crate) at: SocketAddr,
    pub(crate) shared: Shared,
    stop: watch::Sender<bool>,
    running: JoinHandle<std::io::Result<()>>,
}

impl Served {
    pub(crate) async fn start() -> Self {
        Self::with(&format!("{ONE}{TWO}")).await
    }

    /// With these `[[machine]]` entries.
    pub(crate) async fn with(machines: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::new(folder.path().join("state"));
        let operator = SecretKey::from_seed([0xa1; 32]);
        let alice = Operator { name: "alice".into(), key: operator.public() };
        let trust = create(&state, "lab", alice, 1_000_000).unwrap();
        let online = read_online(&state, &trust).unwrap();
        let store = Store::open(&state.store()).unwrap();
        register_all(&store, &state, b"boot");
        let identity = Identity::provisioner(trust.cluster, &online).unwrap();
        let tls = server_config(&identity, &trust).unwrap();
        let config = config::parse("cluster.toml", &(cluster_toml("lab", "lo") + machines)).unwrap();
        let artifacts = state.artifacts();
        let core = Core::open(Context { store, config, trust: trust.clone(), online, artifacts }).unwrap();
        let shared = Shared::new(core).unwrap();
        let listener = api::open(&LanWatch::new("lo", Vec::new()).unwrap(), 0).unwrap();
        let at = SocketAddr::from(([127, 0, 0, 1], listener.local_addr().unwrap().port()));
        let (stop, told) = watch::channel(false);
        let running = tokio::spawn(api::run(listener, tls, trust.clone(), shared.clone(), told));
        Self { _folder: folder, trust, operator, at, shared, stop, running }
    }

    /// Stops it and waits for the end.
    pub(crate) async fn stop(self) {
        self.stop.send(true).unwrap();
        tokio::time::timeout(LIMIT, self.running).await.unwrap().unwrap().unwrap();
    }

    pub(crate) fn agent(&self, key: &SecretKey) -> Client {
        let identity = Identity::agent(self.trust.cluster, key).unwrap();
        Client::new(self.at, client_config(&identity, &self.trust, Expect::Provisioner(0)).unwrap())
    }

    pub(crate) fn operator(&self) -> Client {
        self.operator_with(&self.operator)
    }

    pub(crate) fn operator_with(&self, key: &SecretKey) -> Client {
        let identity = Identity::operator(self.trust.cluster, key).unwrap();
        Client::new(self.at, client_config(&identity, &self.trust, Expect::Provisioner(0)).unwrap())
    }

    pub(crate) async fn post_json(&self, path: &str, body: &str) -> Response {
        self.operator().post(path, "application/json", body.into(), LIMIT).await.unwrap()
    }

    pub(crate) async fn get_json(&self, path: &str) -> serde_json::Value {
        let response = self.operator().get(path, LIMIT).await.unwrap();
        assert_eq!(response.status, 200, "{}", String::from_utf8_lossy(&response.body));
        serde_json::from_slice(&response.body).unwrap()
    }
}

pub(crate) fn register_all(store: &Store, state: &StateDir, boot_file: &[u8]) {
    for (kind, file) in [
        (ArtifactKind::Uki, "boot.efi"),
        (ArtifactKind::Loader, "loader.efi"),
        (ArtifactKind::NodeImage, "index"),
        (ArtifactKind::K3s, "k3s"),
    ] {
        let bytes = if kind == ArtifactKind::Uki { boot_file } else { file.as_bytes() };
        let file = artifacts::put_bytes(&state.artifacts(), bytes, file, 0o755).unwrap();
        let version = if kind == ArtifactKind::K3s { "v1.36.3+k3s1" } else { "1" };
        let row = ArtifactRow {
            kernel_release: Some("6.12".into()),
            ..ArtifactRow::new(kind, Arch::X86_64, version, vec![file], 1)
        };
        store.write(|tx| artifacts::register(tx, &state.artifacts(), &row)).unwrap();
    }
}

/// Sends a request as an agent. Returns any status other than 200.
pub(crate) async fn ask<Q: Wire, A: Wire>(
    client: &mut Client,
    path: &str,
    question: &Q,
) -> Result<A, Response> {
    let body = wire::encode(question);
    let response = client.post(path, "application/octet-stream", body, LIMIT).await.unwrap();
    if response.status == 200 { Ok(wire::decode(&response.body).unwrap()) } else { Err(response) }
}

pub(crate) fn hello(seed: u8, mac: u8) -> Hello {
    blank_machine(seed, Mac([2, 0, 0, 0, 0, mac]))
}

pub(crate) fn status(key: &SecretKey, state: State) -> Status {
    Status { reasons: vec!["told\x1b[31m so".into()], ..blank_status(key.public().fingerprint(), state) }
}

/// Opens the window, sends a hello, and reads the order.
pub(crate) async fn order_for(served: &Served, key: &SecretKey, mac: u8) -> Order {
    let opened = served.post_json("/v1/admission", r#"{"minutes":30}"#).await;
    assert_eq!(opened.status, 200);
    order_in(ask(&mut served.agent(key), "/agent/hello", &hello(1, mac)).await.unwrap(), &served.trust)
}

pub(crate) fn order_in(answer: Answer, trust: &Trust) -> Order {
    let Answer::Install(order) = answer else { panic!("{answer:?}") };
    order.verify(SignedBy::Online(trust), &Recipient::default()).unwrap().into_inner()
}

pub(crate) async fn claim(served: &Served, key: &SecretKey, order: &Order) -> ClaimAnswer {
    let claim = Claim { order: order.number, disk: order.disk.clone() };
    ask(&mut served.agent(key), "/agent/v1/claim", &claim).await.unwrap()
}
