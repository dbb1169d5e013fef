//! A cluster of three servers and two workers for tests.

#[path = "../../protocol/tests/support/blank_machine.rs"]
mod blank_machine;

use crate::state::{BootRecord, KEY, MANIFEST, ROSTER, Root, TRUST};
pub(crate) use blank_machine::{blank_machine, blank_status};
use muster_identity::{Identity, server_config};
use muster_protocol::class::Class;
use muster_protocol::etcd::NodeSeen;
use muster_protocol::grant::{Grant, Start};
use muster_protocol::ids::{Cidr, ClusterId, Digest, InstanceId, NodeName, Number, Role};
use muster_protocol::keys::{Fingerprint, PublicKey, SecretKey};
use muster_protocol::manifest::{K3s, Kata, KataRequire, Manifest, Network, PlacedFile, Registration};
use muster_protocol::marker::{Marker, MarkerState, Slot};
use muster_protocol::roster::{Member, Operator, Roster};
use muster_protocol::signed::{Delegation, Kind, OnlineKey, Signed, Statement, Trust};
use muster_protocol::status::{EtcdSeen, Evidence, K3sSeen, State, Status};
use muster_protocol::wire::{self, Growing, Wire};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// A loopback address for each number. It differs between test processes, so that they can run in parallel.
pub(crate) fn loopback(n: u8) -> Ipv4Addr {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, high, low, n)
}

/// A temporary folder. Deleted when dropped.
pub(crate) struct Scratch {
    root: Root,
    _folder: TempDir,
}

pub(crate) fn scratch() -> Scratch {
    let folder = tempfile::tempdir().unwrap();
    Scratch { root: Root::new(folder.path()), _folder: folder }
}

/// What the first release wrote (see `tests/samples`).
pub(crate) fn sample(folder: &str) -> Root {
    Root::new(format!("{}/../tests/samples/e636d78/{folder}", env!("CARGO_MANIFEST_DIR")))
}

impl Deref for Scratch {
    type Target = Root;
    fn deref(&self) -> &Root {
        &self.root
    }
}

/// Runs the named test again in a mount namespace of its own. Returns `true` in that run.
///
/// There, no mount reaches the machine's real ones, and temporary folders are in memory.
pub(crate) fn has_own_mounts(test: &str) -> bool {
    const OUTSIDE: &str = "MUSTER_TEST_OUTER_MOUNTS";
    let namespace = std::fs::read_link("/proc/self/ns/mnt").unwrap();
    if let Some(outside) = std::env::var_os(OUTSIDE) {
        assert_ne!(namespace, Path::new(&outside), "this is the machine's own namespace");
        mount_at(&std::env::temp_dir(), "tmpfs");
        return true;
    }
    if !nix::unistd::geteuid().is_root() {
        eprintln!("SKIP: needs root");
        return false;
    }
    let test = test.strip_prefix("muster_agent::").unwrap();
    let output = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "--"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(OUTSIDE, namespace)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
    false
}

/// Mounts a new file system in memory, or a folder a second time.
pub(crate) fn mount_at(path: &Path, what: impl AsRef<Path>) {
    use nix::mount::{MsFlags, mount};
    let (kind, flags) = match what.as_ref() == Path::new("tmpfs") {
        true => (Some("tmpfs"), MsFlags::empty()),
        false => (None, MsFlags::MS_BIND),
    };
    mount(Some(what.as_ref()), path, kind, flags, None::<&str>).unwrap();
}

pub(crate) struct Cluster {
    pub(crate) trust: Trust,
    pub(crate) online: OnlineKey,
}

/// A statement from a later release, with a higher level than this release can read.
#[derive(Serialize, Deserialize)]
#[serde(bound = "T: Statement")]
pub(crate) struct Newer<T>(pub(crate) T);

impl<T: Statement> Wire for Newer<T> {
    type Form = Growing;
    fn level(&self) -> u8 {
        T::LEVEL + 1
    }
}

impl<T: Statement> Statement for Newer<T> {
    const KIND: Kind = T::KIND;
}

impl<T: Statement> Newer<T> {
    /// The signed bytes as this release receives them.
    pub(crate) fn received(signed: &Signed<Self>) -> Signed<T> {
        wire::decode(&wire::encode(signed)).unwrap()
    }
}

/// The seed of the cluster's root key.
pub(crate) const ROOT: u8 = 100;

/// An online key with a delegation by the root key of this seed.
pub(crate) fn online_key(cluster: ClusterId, root: u8, number: u32) -> OnlineKey {
    let secret = SecretKey::from_seed([100 + number as u8; 32]);
    let delegation = Delegation { number, online: secret.public().verify };
    let delegation = Signed::by_key(cluster, &SecretKey::from_seed([root; 32]), &delegation);
    OnlineKey { secret, delegation, number }
}

/// Nodes 1 to 3 are servers, 4 and 5 workers.
impl Cluster {
    pub(crate) fn new() -> Self {
        let cluster = ClusterId([9; 16]);
        let root = SecretKey::from_seed([ROOT; 32]);
        Self {
            trust: Trust {
                cluster,
                cluster_name: "sharpi".into(),
                root: root.public().verify,
                recovery: Self::recovery().public(),
                build_epoch: 1_700_000_000,
            },
            online: online_key(cluster, ROOT, 1),
        }
    }

    pub(crate) fn node(&self, n: u8) -> SecretKey {
        SecretKey::from_seed([n; 32])
    }

    pub(crate) fn operator(&self) -> SecretKey {
        SecretKey::from_seed([50; 32])
    }

    pub(crate) fn recovery() -> SecretKey {
        SecretKey::from_seed([51; 32])
    }

    pub(crate) fn name(n: u8) -> NodeName {
        format!("mini-pc-{n}").parse().unwrap()
    }

    pub(crate) fn address(n: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 99, 0, 10 + n)
    }

    pub(crate) fn number(n: u64) -> Number {
        Number { delegation: 1, generation: 0, n }
    }

    pub(crate) fn sign<T: Statement>(&self, value: &T) -> Signed<T> {
        Signed::by_online(self.trust.cluster, &self.online, value)
    }

    pub(crate) fn manifest(&self, n: u8) -> Manifest {
        let role = if n <= 3 { Role::Server } else { Role::Worker };
        Manifest {
            number: Self::number(10),
            node: Self::name(n),
            key: self.node(n).public().fingerprint(),
            class: Class::MiniPc,
            role,
            cluster_name: "sharpi".into(),
            network: Network {
                macs: vec![],
                address: (role == Role::Server).then(|| Cidr { address: Self::address(n), prefix: 24 }),
                gateway: None,
                dns: vec![],
                ntp: vec![],
            },
            k3s: K3s {
                version: "v1.36.3+k3s1".into(),
                files: vec![PlacedFile {
                    path: "k3s".into(),
                    mode: 0o755,
                    digest: Digest::of(b"k3s binary"),
                    bytes: 10,
                }],
                servers: (1..=3).map(|n| (Self::name(n), Self::address(n))).collect(),
                registration: Registration::Hosts,
                shared: vec![("disable".into(), vec!["traefik".into()])],
                stand_in: None,
                // These files are no programs.
                any_version: true,
            },
            kata: Some(Kata {
                version: "4.1.0".into(),
                archive: Digest::of(b"archive"),
                archive_bytes: 7,
                require: KataRequire::Files,
                stand_in: None,
            }),
            labels: vec![("muster.dev/class".into(), "mini-pc".into())],
            taints: vec![],
            authorized_keys: vec![],
            detected: None,
            registries: vec![],
            moved_to: None,
            expires_at: u64::MAX,
        }
    }

    pub(crate) fn roster(&self) -> Roster {
        let node = |n: u8| Member {
            name: Self::name(n),
            key: self.node(n).public(),
            role: if n <= 3 { Role::Server } else { Role::Worker },
            address: Some(Self::address(n)),
        };
        Roster {
            version: Self::number(20),
            operators: vec![Operator { name: "ann".into(), key: self.operator().public() }],
            nodes: (1..=5).map(node).collect(),
        }
    }

    /// Starts a provisioner that accepts one connection. Returns its address.
    pub(crate) async fn provisioner(&self, at: SocketAddr) -> SocketAddr {
        let identity = Identity::provisioner(self.trust.cluster, &self.online).unwrap();
        let acceptor = TlsAcceptor::from(server_config(&identity, &self.trust).unwrap());
        let listener = TcpListener::bind(at).await.unwrap();
        let at = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let _open = acceptor.accept(stream).await.unwrap();
            std::future::pending::<()>().await;
        });
        at
    }

    pub(crate) fn servers(&self) -> Vec<PublicKey> {
        (1..=3).map(|n| self.node(n).public()).collect()
    }

    pub(crate) fn grant(&self, n: u8, fence: u64, start: Start) -> Grant {
        Grant {
            fence: Self::number(fence),
            node: Self::name(n),
            key: self.node(n).public().fingerprint(),
            start,
        }
    }
}

/// The files of an installed node, with a roster.
pub(crate) fn node(cluster: &Cluster, n: u8) -> Scratch {
    let root = scratch();
    root.save(TRUST, &cluster.trust).unwrap();
    root.write(KEY, cluster.node(n).seed(), 0o600).unwrap();
    root.save(MANIFEST, &cluster.sign(&cluster.manifest(n))).unwrap();
    root.save(ROSTER, &cluster.sign(&cluster.roster())).unwrap();
    root
}

/// The status of a server that is joining.
pub(crate) fn a_status(n: u8) -> Status {
    let manifest = Cluster::new().manifest(n);
    Status {
        node: Some(manifest.node),
        boot: InstanceId([1; 8]),
        sequence: 4,
        uptime_ms: 60_000,
        reasons: vec!["etcd has no leader".into()],
        declared: Some(manifest.class),
        role: Some(manifest.role),
        address: Some(Cluster::address(n)),
        manifest: Some(manifest.number),
        evidence: Evidence {
            k3s: Some(K3sSeen {
                version: "v1.36.3+k3s1".into(),
                unit: "active".into(),
                restarts: 0,
                started_ms: Some(50_000),
            }),
            etcd: Some(EtcdSeen {
                voter: true,
                leader: None,
                member_id: u64::MAX - 3,
                cluster_id: Some(u64::MAX - 4),
                ca: None,
                ready: false,
                members: vec![],
            }),
            ..Evidence::default()
        },
        stand_ins: vec!["k3s: stand-in".into()],
        memory_total: 1 << 30,
        memory_available: 1 << 29,
        data_free: Some(1 << 33),
        ..blank_status(manifest.key, State::Joining)
    }
}

/// What the fourth node knows when it is ready, if it runs no sandboxes.
pub(crate) fn a_ready_worker() -> Evidence {
    let k3s = K3sSeen { version: String::new(), unit: "active".into(), restarts: 0, started_ms: None };
    let node = NodeSeen::blank(Cluster::name(4));
    Evidence { k3s: Some(k3s), node: Some(node), balancer: Some(true), ..Evidence::default() }
}

/// A system that was written and has not come up yet.
pub(crate) fn a_slot() -> Slot {
    Slot {
        image: Digest([1; 32]),
        uki: Digest([2; 32]),
        uki_name: "u".into(),
        kernel_release: "6.12".into(),
        written: 1,
        tries_left: 3,
        good: false,
    }
}

pub(crate) fn a_marker() -> Marker {
    Marker {
        sequence: 1,
        cluster: ClusterId([9; 16]),
        node: Cluster::name(1),
        key: Fingerprint([7; 10]),
        order: Cluster::number(1),
        state: MarkerState::Installed,
        slots: [Some(a_slot()), None],
        reinstall_pending: false,
        newer: false,
    }
}

pub(crate) fn a_boot() -> BootRecord {
    BootRecord {
        boot: InstanceId([1; 8]),
        stages: vec![],
        interface: None,
        mac: None,
        address: None,
        gateway: None,
        dns: vec![],
        provisioner: None,
        http_port: 80,
        detected: Class::Generic,
        order: None,
        slot: None,
        kernel_release: "6.12".into(),
        firmware_key: None,
        clash: None,
        adopted: false,
    }
}
