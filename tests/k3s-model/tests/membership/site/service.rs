//! The provisioner's process. A kill loses its memory and its monotonic clock, but not its store.

use super::reach;
use muster::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use muster::api::problem::Problem;
use muster::api::status::ClusterStatus;
use muster::cluster::record::Record;
use muster::config::checked::Config;
use muster::config::{self, ConfigError};
use muster::context::{Context, Now, Requester};
use muster::core::Core;
use muster::core::apply::in_force;
use muster::recovery::backup::restore::renew;
use muster::serve::endpoint::Call;
use muster::serve::operator_api::ENDPOINTS;
use muster::store::memory::MemoryRows;
use muster::store::rows::{
    ARTIFACTS, DATA_DISK_AGENTS, HOME, MACHINES, MachineRow, StoreIdentity, data_disk_agent_key,
};
use muster::store::{Read, Store, View, saved};
use muster_protocol::ids::{Arch, ClusterId, Digest, Mac, NodeName};
use muster_protocol::keys::SecretKey;
use muster_protocol::manifest::Manifest;
use muster_protocol::roster::Operator;
use muster_protocol::signed::{Delegation, OnlineKey, Signed, Trust};
use muster_protocol::wire::{self, Wire};
use std::net::Ipv4Addr;
use std::sync::LazyLock;

/// The OS image of the first installs.
pub(super) const FIRST_SYSTEM: u8 = 2;
const ROOT_SEED: [u8; 32] = [0xf0; 32];
const FIRST_UNIX_MS: u64 = 1_800_000_000_000;

pub(super) static TRUST: LazyLock<Trust> = LazyLock::new(|| Trust {
    cluster: ClusterId([7; _]),
    cluster_name: "lab".into(),
    root: SecretKey::from_seed(ROOT_SEED).public().verify,
    recovery: SecretKey::from_seed([0xf1; 32]).public(),
    build_epoch: 0,
});

pub(super) static OPERATOR: LazyLock<Requester> = LazyLock::new(|| Requester {
    key: SecretKey::from_seed([0xf3; 32]).public(),
    address: Ipv4Addr::LOCALHOST.into(),
});

pub(super) fn through_wire<T: Wire>(message: &T) -> T {
    wire::decode(&wire::encode(message)).unwrap()
}

pub(crate) struct Service {
    core: Core,
    pub(super) is_running: bool,
    pub(super) has_clock: bool,
    pub(super) now_ms: u64,
    /// How much time has passed only in the calendar.
    pub(super) skipped_ms: u64,
    pub(super) started_at: u64,
}

impl Clone for Service {
    fn clone(&self) -> Self {
        Self { core: open(Store::in_memory(self.copy_rows()), Err(ConfigError::NotFound)), ..*self }
    }
}

impl Service {
    pub(super) fn new(text: &str) -> Self {
        let store = Store::in_memory(MemoryRows::default());
        store.write(|tx| tx.put(HOME, "home", &StoreIdentity { cluster: TRUST.cluster })).unwrap();
        let owner = Operator { name: "owner".into(), key: OPERATOR.key };
        store.write(|tx| tx.put(muster::store::rows::OPERATORS, "operators", &vec![owner])).unwrap();
        let core = open(store, Ok(config::parse("cluster.toml", text).unwrap()));
        let service =
            Self { core, is_running: true, has_clock: true, now_ms: 0, skipped_ms: 0, started_at: 0 };
        service.register(ArtifactKind::Loader, "1", 1);
        service.register(ArtifactKind::K3s, "v1.36.0+k3s1", 0);
        service.register_system(FIRST_SYSTEM);
        service
    }

    pub(super) fn copy_rows(&self) -> MemoryRows {
        self.core.context().store.to_memory().unwrap()
    }

    pub(crate) fn restart(&mut self) {
        *self = Self { is_running: true, started_at: self.now_ms, ..self.clone() };
    }

    /// With a `generation`, this is `muster restore`. Without, somebody has put the store's file back. Either way, the owner
    /// builds and fetches the same files again.
    pub(super) fn restore(&mut self, rows: MemoryRows, generation: Option<u32>) {
        let (mut store, images) = (Store::in_memory(rows), self.store().all(ARTIFACTS, "").unwrap());
        if let Some(generation) = generation {
            let backup = saved::rows(&store.view().unwrap()).unwrap();
            store = Store::in_memory(MemoryRows::default());
            store.write(|tx| saved::insert(tx, &backup)).unwrap().unwrap();
            store
                .write(|tx| renew(tx, &Operator { name: "owner".into(), key: OPERATOR.key }, 1, generation))
                .unwrap();
        }
        self.core = open(store, Err(ConfigError::NotFound));
        (self.is_running, self.started_at) = (true, self.now_ms);
        images.iter().for_each(|(_, row)| self.save_artifact(row));
    }

    /// `None` while it does not run.
    pub(super) fn call<R>(&mut self, call: impl FnOnce(&mut Core, Now) -> R) -> Option<R> {
        let now = self.clock();
        self.is_running.then(|| call(&mut self.core, now))
    }

    /// Sends an operator's request through the API's own table of routes. Returns the reply, or the refusal with its hint.
    pub(super) fn request(
        &mut self,
        method: &str,
        pattern: &str,
        segment: &str,
        body: &[u8],
    ) -> Result<Vec<u8>, String> {
        reach::count("route", &format!("{method} {pattern}"));
        let endpoint = ENDPOINTS.iter().find(|it| it.method == method && it.pattern == pattern).unwrap();
        let answer = self.call(|core, now| {
            endpoint.respond(Call { core, now, requester: &OPERATOR, segment: Some(segment), body })
        });
        let answer = answer.ok_or("the provisioner is off")?;
        if answer.status == 200 {
            return Ok(answer.body);
        }
        let Problem { title, hint, status, .. } = serde_json::from_slice(&answer.body).unwrap();
        assert!(status < 500 && status != 400, "{pattern}: {title}");
        let refusal = hint.map_or(title.clone(), |hint| format!("{title}\nhint: {hint}"));
        reach::count_refusal(&refusal);
        Err(refusal)
    }

    /// Each report of a server leads to the same decisions, so fewer ticks than the real one per second are enough.
    pub(super) fn tick(&mut self) {
        if self.now_ms.is_multiple_of(4_000) {
            self.call(|core, now| core.tick(now).unwrap());
            self.core.sources().cluster.waiting().values().for_each(reach::count_wait);
        }
    }

    pub(super) fn is_tearing_down(&self) -> bool {
        self.core.teardown_phase().unwrap().is_some()
    }

    pub(super) fn is_discovering(&self) -> bool {
        self.core.discovery_table(self.clock()).unwrap().is_some()
    }

    /// A machine that is answered downloads the image at once.
    pub(super) fn offers_boot_image(&mut self, mac: Mac, address: Ipv4Addr) -> bool {
        if let Some(entry) = self.config().machines.iter().find(|entry| entry.macs.contains(&mac)) {
            return entry.os.word() != "keep";
        }
        let now = self.clock();
        let is_invited =
            self.core.discovery_table(now).unwrap().is_some_and(|table| !table.except.contains(&mac));
        self.core
            .note_downloads(now, || Vec::from_iter(is_invited.then_some((address.into(), mac))))
            .unwrap();
        is_invited
    }

    pub(crate) fn status(&self) -> Option<ClusterStatus> {
        self.is_running.then(|| self.core.status(self.clock()).unwrap()).inspect(reach::count_status)
    }

    pub(crate) fn record(&self) -> &Record {
        self.core.sources().cluster.record()
    }

    pub(crate) fn store(&self) -> View {
        self.core.context().store.view().unwrap()
    }

    pub(crate) fn row(&self, name: &NodeName) -> MachineRow {
        self.store().get(MACHINES, name.as_str()).unwrap().unwrap_or_default()
    }

    pub(crate) fn config(&self) -> &Config {
        &self.core.context().config
    }

    pub(super) fn register_system(&self, n: u8) {
        [ArtifactKind::Uki, ArtifactKind::NodeImage]
            .into_iter()
            .for_each(|kind| self.register(kind, &n.to_string(), n));
    }

    /// No file is written. A higher `n` is newer.
    pub(super) fn register(&self, kind: ArtifactKind, version: &str, n: u8) {
        let file = ArtifactFile { path: "index".into(), mode: 0o755, digest: Digest([n; 32]), bytes: 1 };
        let row = ArtifactRow::new(kind, Arch::X86_64, version, vec![file], n.into());
        let mut recipe = self.config().image.clone();
        // Only an image for arm64 has that.
        recipe.spark = None;
        self.save_artifact(&ArtifactRow { recipe, supports_discovery: true, mounts_data_disks: true, ..row });
    }

    fn save_artifact(&self, row: &ArtifactRow) {
        let (store, digest) = (&self.core.context().store, row.files[0].digest);
        let key = format!("{}/{}/{}/{digest}", row.kind, row.arch, row.version);
        store
            .write(|tx| {
                tx.put(ARTIFACTS, &key, row).and(tx.put(
                    DATA_DISK_AGENTS,
                    &data_disk_agent_key(&digest),
                    &true,
                ))
            })
            .unwrap();
    }

    pub(super) fn clock(&self) -> Now {
        let unix_ms = FIRST_UNIX_MS + self.skipped_ms + self.now_ms;
        Now { mono_ms: self.now_ms - self.started_at, unix_ms, clock: self.has_clock }
    }
}

fn make_online_key() -> OnlineKey {
    let secret = SecretKey::from_seed([0xf2; 32]);
    let delegation = Delegation { number: 1, online: secret.public().verify };
    let delegation = Signed::by_key(TRUST.cluster, &SecretKey::from_seed(ROOT_SEED), &delegation);
    OnlineKey { secret, delegation, number: 1 }
}

/// The bytes that a node has saved of this manifest.
pub(super) fn sign_again(manifest: &Manifest) -> Signed<Manifest> {
    Signed::by_online(TRUST.cluster, &make_online_key(), manifest)
}

fn open(store: Store, file: Result<Config, ConfigError>) -> Core {
    let (config, online) = (in_force(&store, "lab", file, 0).unwrap(), make_online_key());
    let artifacts = "/nonexistent/artifacts".into();
    Core::open(Context { store, config, trust: TRUST.clone(), online, artifacts }).unwrap()
}
