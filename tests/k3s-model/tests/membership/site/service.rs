//! The provisioner's process. A kill loses its memory and its monotonic clock, but not its store.

use muster::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use muster::api::status::ClusterStatus;
use muster::cluster::record::Record;
use muster::config::{self, ConfigError};
use muster::context::{Context, Now};
use muster::core::Core;
use muster::core::apply::in_force;
use muster::store::memory::MemoryRows;
use muster::store::rows::{ARTIFACTS, HOME, StoreIdentity};
use muster::store::{Store, View};
use muster_protocol::ids::{Arch, ClusterId, Digest};
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::{Delegation, OnlineKey, Recipient, Signed, SignedBy, Statement, Trust};
use std::sync::LazyLock;

/// The OS image of the first installs.
pub(super) const FIRST_SYSTEM: u8 = 2;
const ROOT_SEED: [u8; 32] = [0xf0; 32];

pub(super) static TRUST: LazyLock<Trust> = LazyLock::new(|| Trust {
    cluster: ClusterId([7; _]),
    cluster_name: "lab".into(),
    root: SecretKey::from_seed(ROOT_SEED).public().verify,
    recovery: SecretKey::from_seed([0xf1; 32]).public(),
    build_epoch: 0,
});

pub(super) fn verified<T: Statement>(signed: &Signed<T>) -> T {
    signed.verify(SignedBy::Online(&TRUST), &Recipient::default()).unwrap().into_inner()
}

pub(crate) struct Service {
    core: Core,
    pub(super) is_running: bool,
    started_at: u64,
}

impl Clone for Service {
    fn clone(&self) -> Self {
        let rows = self.core.context().store.to_memory().unwrap();
        Self { core: open(Store::in_memory(rows), Err(ConfigError::NotFound)), ..*self }
    }
}

impl Service {
    pub(super) fn new(text: &str) -> Self {
        let store = Store::in_memory(MemoryRows::default());
        store.write(|tx| tx.put(HOME, "home", &StoreIdentity { cluster: TRUST.cluster })).unwrap();
        let config = config::parse("cluster.toml", text).unwrap();
        Self { core: open(store, Ok(config)), is_running: true, started_at: 0 }
    }

    pub(crate) fn restart(&mut self, now_ms: u64) {
        *self = Self { is_running: true, started_at: now_ms, ..self.clone() };
    }

    /// `None` while it does not run.
    pub(super) fn call<R>(&mut self, now_ms: u64, call: impl FnOnce(&mut Core, Now) -> R) -> Option<R> {
        let now = self.clock(now_ms);
        self.is_running.then(|| call(&mut self.core, now))
    }

    /// Each report of a server leads to the same decisions, so fewer ticks than the real one per second are enough.
    pub(super) fn tick(&mut self, now_ms: u64) {
        if now_ms.is_multiple_of(4_000) {
            self.call(now_ms, |core, now| core.tick(now).unwrap());
        }
    }

    pub(crate) fn status(&self, now_ms: u64) -> Option<ClusterStatus> {
        self.is_running.then(|| self.core.sources().status(self.clock(now_ms)).unwrap())
    }

    pub(crate) fn record(&self) -> &Record {
        self.core.sources().cluster.record()
    }

    pub(crate) fn store(&self) -> View {
        self.core.context().store.view().unwrap()
    }

    pub(crate) fn applied_text(&self) -> &str {
        &self.core.context().config.text
    }

    pub(super) fn register_first_releases(&self) {
        self.register(ArtifactKind::Loader, "1", 1);
        self.register(ArtifactKind::K3s, "v1.36.0+k3s1", 0);
        self.register_system(FIRST_SYSTEM);
    }

    pub(super) fn register_system(&self, n: u8) {
        [ArtifactKind::Uki, ArtifactKind::NodeImage]
            .into_iter()
            .for_each(|kind| self.register(kind, &n.to_string(), n));
    }

    /// No file is written. A higher `n` is newer.
    pub(super) fn register(&self, kind: ArtifactKind, version: &str, n: u8) {
        let file = ArtifactFile { path: "index".into(), mode: 0o755, digest: Digest([n; 32]), bytes: 1 };
        let key = format!("{kind}/{}/{version}/{}", Arch::X86_64, file.digest);
        let row = ArtifactRow::new(kind, Arch::X86_64, version, vec![file], n.into());
        self.core.context().store.write(|tx| tx.put(ARTIFACTS, &key, &row)).unwrap();
    }

    fn clock(&self, now_ms: u64) -> Now {
        Now { mono_ms: now_ms - self.started_at, unix_ms: now_ms, clock: true }
    }
}

fn open(store: Store, file: Result<config::checked::Config, ConfigError>) -> Core {
    let secret = SecretKey::from_seed([0xf2; 32]);
    let delegation = Delegation { number: 1, online: secret.public().verify };
    let delegation = Signed::by_key(TRUST.cluster, &SecretKey::from_seed(ROOT_SEED), &delegation);
    let config = in_force(&store, "lab", file, 0).unwrap();
    let online = OnlineKey { secret, delegation, number: 1 };
    let artifacts = "/nonexistent/artifacts".into();
    Core::open(Context { store, config, trust: TRUST.clone(), online, artifacts }).unwrap()
}
