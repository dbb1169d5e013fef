//! Simulates a provisioner and its machines for the tests: the real core in a temporary directory, and
//! machines with their own keys.

#[path = "../../../../protocol/tests/support/blank_machine.rs"]
mod blank_machine;

use crate::api::artifacts::{ArtifactKind, ArtifactRow};
use crate::api::history::Explanation;
use crate::api::status::{ClusterStatus, MachinePart};
use crate::boot::table::System;
use crate::cluster::controller::Request;
use crate::config;
use crate::context::{Context, Now, OperatorId, Requester};
use crate::core::Core;
use crate::core::operator::OperatorError;
use crate::machines::error::MachineError;
use crate::status::explain::explain;
use crate::store::founding::create;
use crate::store::keys::read_online;
use crate::store::state_dir::StateDir;
use crate::store::{Store, View, artifacts, events};
use blank_machine::{blank_machine, blank_status};
use muster_protocol::capability::Capabilities;
use muster_protocol::class::Class;
use muster_protocol::etcd::{NodeSeen, ServerReport};
use muster_protocol::grant::Grant;
use muster_protocol::hello::{Answer, Hello, HighestSeen, MarkerSummary};
use muster_protocol::ids::{Arch, Digest, Mac, Number};
use muster_protocol::inventory::Inventory;
use muster_protocol::keys::{Fingerprint, SecretKey};
use muster_protocol::order::{Order, PlanId};
use muster_protocol::roster::Operator;
use muster_protocol::signed::{Recipient, Signed, SignedBy, Statement, Trust};
use muster_protocol::status::{State, Status};
use muster_protocol::sync::{Claim, ClaimAnswer, SyncReply, SyncRequest};
use std::path::Path;
use tempfile::TempDir;

pub(super) const TOML: &str = r#"
[cluster]
name = "lab"
[provisioner]
interface = "lo"
[k3s]
version = "v1.36.3+k3s1"
[kata]
version = "4.1.0"
require = "files"
[[machine]]
name = "s1"
class = "mini-pc"
role = "server"
mac = ["02:00:00:00:00:01"]
address = "10.77.0.11/24"
install = "auto"
[[machine]]
name = "s2"
class = "mini-pc"
role = "server"
mac = ["02:00:00:00:00:02"]
address = "10.77.0.12/24"
install = "auto"
[[machine]]
name = "s3"
class = "mini-pc"
role = "server"
mac = ["02:00:00:00:00:03"]
address = "10.77.0.13/24"
install = "auto"
[[machine]]
name = "w"
class = "rtx-host"
role = "worker"
mac = ["02:00:00:00:00:04"]
install = "auto"
"#;

pub(super) struct World {
    folder: TempDir,
    pub(super) state: StateDir,
    pub(super) trust: Trust,
    pub(super) operator: SecretKey,
    pub(super) core: Core,
    pub(super) now: Now,
}

impl World {
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::new(folder.path().join("state"));
        let operator = SecretKey::from_seed([0xa1; 32]);
        let alice = Operator { name: "alice".into(), key: operator.public() };
        let trust = create(&state, "lab", alice, 1_000_000).unwrap();
        let core = open(&state, &trust, &state.store());
        let now = Now { mono_ms: 1_000, unix_ms: 2_000_000_000, clock: true };
        Self { folder, state, trust, operator, core, now }
    }

    /// A new world that has everything an install needs, and an open admission window.
    pub(super) fn ready() -> Self {
        let mut world = Self::new().with_artifacts();
        world.open_window();
        world
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Lets time pass.
    pub(super) fn pass(&mut self, ms: u64) -> Now {
        self.now.mono_ms += ms;
        self.now.unix_ms += ms;
        self.now
    }

    pub(super) fn tick_after(&mut self, ms: u64) {
        let now = self.pass(ms);
        self.core.tick(now).unwrap();
    }

    /// The program was killed, and starts again with the present content of the file.
    pub(super) fn restart(mut self) -> Self {
        drop(self.core);
        self.core = open(&self.state, &self.trust, &self.state.store());
        self
    }

    /// Opens the core with a copy of the file as it is now, while the first core still has it open.
    pub(super) fn killed_now(&self, name: &str) -> Core {
        let copy = self.folder().join(format!("{name}.redb"));
        std::fs::copy(self.state.store(), &copy).unwrap();
        open(&self.state, &self.trust, &copy)
    }

    /// Registers everything an install needs.
    pub(super) fn with_artifacts(self) -> Self {
        let kinds = [
            (ArtifactKind::Uki, "boot.efi", "1"),
            (ArtifactKind::Loader, "loader.efi", "1"),
            (ArtifactKind::NodeImage, "index", "1"),
            (ArtifactKind::Kata, "kata.tar.zst", "4.1.0"),
            (ArtifactKind::K3s, "k3s", "v1.36.3+k3s1"),
        ];
        for (kind, file, version) in kinds {
            self.add(&self.artifact(kind, version, file, file.as_bytes()));
        }
        self
    }

    /// An artifact with one file. It is not registered yet.
    pub(super) fn artifact(
        &self,
        kind: ArtifactKind,
        version: &str,
        file: &str,
        bytes: &[u8],
    ) -> ArtifactRow {
        let file = artifacts::put_bytes(&self.state.artifacts(), bytes, file, 0o755).unwrap();
        let row = ArtifactRow::new(kind, Arch::X86_64, version, vec![file], self.now.unix_ms);
        ArtifactRow { kernel_release: Some("6.12".into()), ..row }
    }

    /// Registers an artifact. Returns the digest of its file.
    pub(super) fn add(&self, row: &ArtifactRow) -> Digest {
        crate::machines::images::register(&self.core.cx, self.now, None, row).unwrap();
        row.files[0].digest
    }

    pub(super) fn open_window(&mut self) {
        self.core.open_window(self.now, self.person(), 30).unwrap();
    }

    pub(super) fn person(&self) -> OperatorId {
        OperatorId { key: self.operator.public().fingerprint() }
    }

    pub(super) fn view(&self) -> View {
        self.core.cx.store.view().unwrap()
    }

    pub(super) fn status(&self) -> ClusterStatus {
        self.core.sources().status(self.now).unwrap()
    }

    pub(super) fn part(&self, name: &str) -> MachinePart {
        self.status().machines.into_iter().find(|part| part.name == name).unwrap()
    }

    pub(super) fn explain(&self, name: &str) -> Explanation {
        explain(&self.core.sources(), self.now, &name.parse().unwrap()).unwrap()
    }

    /// How many events about a machine or the cluster contain this text.
    pub(super) fn events_with(&self, about: &str, text: &str) -> usize {
        events::of(&self.view(), about).unwrap().iter().filter(|event| event.what.contains(text)).count()
    }

    /// What a network boot gives `w`.
    pub(super) fn system_of_worker(&self) -> System {
        self.core.boot_table().unwrap().machines[&Mac([2, 0, 0, 0, 0, 4])].system.clone()
    }

    pub(super) fn verified<T: Statement>(&self, signed: &Signed<T>) -> T {
        signed.verify(SignedBy::Online(&self.trust), &Recipient::default()).unwrap().into_inner()
    }

    pub(super) fn approve(&mut self, name: &str, machine: &Sim, replace: bool) -> Result<(), MachineError> {
        self.core.approve(self.now, self.person(), &name.parse().unwrap(), machine.fingerprint(), replace)
    }

    pub(super) fn install(&mut self, name: &str, plan: Option<PlanId>) -> Result<Number, OperatorError> {
        Ok(self.core.install(self.now, self.person(), &name.parse().unwrap(), plan)?.0)
    }

    pub(super) fn request(&mut self, request: &Request<'_>) -> Result<(), OperatorError> {
        self.core.request(self.now, self.person(), request).map(drop)
    }

    pub(super) fn hello(&mut self, machine: &Sim) -> Answer {
        let now = self.pass(100);
        self.core.hello(now, &machine.requester(), &machine.hello()).unwrap()
    }

    pub(super) fn order(&mut self, machine: &Sim) -> Order {
        match self.hello(machine) {
            Answer::Install(order) => self.verified(&order),
            other => panic!("{other:?}"),
        }
    }

    /// Admits a declared machine through the open window, and installs it as ordered.
    pub(super) fn installed(&mut self, n: u8) -> Sim {
        let mut machine = Sim::new(n, n);
        let order = self.order(&machine);
        machine.install(&self.trust, order.number);
        assert_eq!(self.hello(&machine), Answer::Boot);
        machine
    }

    pub(super) fn wait_code(&mut self, machine: &Sim) -> u16 {
        match self.hello(machine) {
            Answer::Wait(wait) => wait.code,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn claim(&mut self, machine: &Sim, order: &Order) -> ClaimAnswer {
        let now = self.pass(100);
        let claim = Claim { order: order.number, disk: order.disk.clone() };
        self.core.claim(now, &machine.requester(), &claim).unwrap()
    }

    pub(super) fn sync(&mut self, machine: &Sim, request: &SyncRequest) -> SyncReply {
        let now = self.pass(100);
        self.core.sync(now, &machine.requester(), request).unwrap()
    }

    /// A server with a blank disk asks for a grant.
    pub(super) fn grant(&mut self, machine: &Sim, name: &str, sequence: u64) -> Option<Grant> {
        let mut request = machine.request(name, sequence);
        (request.server, request.wants_grant) = (Some(ServerReport::blank()), true);
        let grant = self.sync(machine, &request).grant?;
        Some(self.verified(&grant))
    }
}

pub(super) fn open(state: &StateDir, trust: &Trust, store: &Path) -> Core {
    Core::open(Context {
        store: Store::open(store).unwrap(),
        config: config::parse("cluster.toml", TOML).unwrap(),
        trust: trust.clone(),
        online: read_online(state, trust).unwrap(),
        artifacts: state.artifacts(),
    })
    .unwrap()
}

/// A Node as a server's API shows it, with no other property than that it is ready.
pub(super) fn ready_node(name: &str) -> NodeSeen {
    NodeSeen::blank(name.parse().unwrap())
}

/// A machine: its key, its hardware, and the content of its disk.
#[derive(Clone)]
pub(super) struct Sim {
    pub(super) key: SecretKey,
    pub(super) inventory: Inventory,
    pub(super) marker: Option<MarkerSummary>,
    pub(super) seen: HighestSeen,
    /// Whether it keeps its own system.
    pub(super) adopted: bool,
    /// What its boot image lists.
    pub(super) capabilities: Option<Capabilities>,
}

impl Sim {
    pub(super) fn new(seed: u8, mac: u8) -> Self {
        Self {
            key: SecretKey::from_seed([seed; 32]),
            inventory: blank_machine(seed, Mac([2, 0, 0, 0, 0, mac])).inventory,
            marker: None,
            seen: HighestSeen::default(),
            adopted: false,
            capabilities: None,
        }
    }

    pub(super) fn fingerprint(&self) -> Fingerprint {
        self.key.public().fingerprint()
    }

    pub(super) fn requester(&self) -> Requester {
        Requester { key: self.key.public(), address: std::net::IpAddr::from([10, 77, 0, 100]) }
    }

    pub(super) fn hello(&self) -> Hello {
        Hello {
            inventory: self.inventory.clone(),
            marker: self.marker,
            seen: self.seen,
            uptime_ms: 9_000,
            mac: self.inventory.nics[0].mac,
            adopted: self.adopted,
            key_is_unsaved: false,
            nics_without_driver: None,
            capabilities: self.capabilities.clone(),
        }
    }

    pub(super) fn install(&mut self, trust: &Trust, order: Number) {
        self.marker = Some(MarkerSummary {
            cluster: trust.cluster,
            order,
            installed: true,
            uki: Digest([0; 32]),
            image: Digest([0; 32]),
        });
        self.seen.order = order;
    }

    pub(super) fn status(&self, name: &str, sequence: u64, state: State) -> Status {
        Status {
            node: Some(name.parse().unwrap()),
            sequence,
            uptime_ms: 20_000 + sequence,
            declared: Some(Class::MiniPc),
            image: (!self.adopted).then_some(Digest([0; 32])),
            adopted: self.adopted,
            ..blank_status(self.fingerprint(), state)
        }
    }

    pub(super) fn request(&self, name: &str, sequence: u64) -> SyncRequest {
        SyncRequest {
            installed: self.marker.map(|marker| marker.order),
            ..SyncRequest::new(self.status(name, sequence, State::Installed), self.seen)
        }
    }
}
