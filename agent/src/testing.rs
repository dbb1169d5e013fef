//! Directories, servers, a firmware and sample values for unit tests.

#[path = "../../protocol/tests/support/blank_machine.rs"]
mod blank_machine;
pub(crate) mod cluster;

use crate::efi::bootentry::Variables;
use crate::node::boot_info::unknown_boot;
use crate::node::report::lan::SharedStatus;
use crate::state::{BootRecord, KEY, MANIFEST, ROSTER, Root, TRUST};
pub(crate) use blank_machine::{blank_machine, blank_status};
pub(crate) use cluster::{Cluster, ROOT, a_marker, a_slot, online_key};
use muster_identity::{Identity, server_config};
use muster_protocol::etcd::NodeSeen;
use muster_protocol::etcd::{ClusterIdentity, EtcdMember, OwnMember};
use muster_protocol::ids::Mac;
use muster_protocol::ids::{Digest, InstanceId};
use muster_protocol::signed::{Kind, Signed, Statement};
use muster_protocol::status::{EtcdSeen, Evidence, K3sSeen, KataSeen, State, Status};
use muster_protocol::wire::{self, Growing, Wire};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;

/// A loopback address for each number. It differs between test processes, so that they can run in parallel.
pub(crate) fn loopback(n: u8) -> Ipv4Addr {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, high, low, n)
}

/// A temporary directory. Deleted when dropped.
pub(crate) struct Scratch {
    root: Root,
    _folder: TempDir,
}

pub(crate) fn scratch() -> Scratch {
    let folder = tempfile::tempdir().unwrap();
    Scratch { root: Root::new(folder.path()), _folder: folder }
}

/// Writes a program that the test is going to run.
///
/// Another process does the writing. If this one had the file open, a child of another test could inherit it, and
/// running it would fail with ETXTBSY.
pub(crate) fn write_program(root: &Root, path: &str, bytes: &[u8]) {
    let mut source = tempfile::NamedTempFile::new().unwrap();
    source.write_all(bytes).unwrap();
    let installed = Command::new("install").arg("-D").arg(source.path()).arg(root.path(path)).status();
    assert!(installed.unwrap().success());
}

/// Starts a copy of `/bin/sh` that idles until it is killed or dropped.
///
/// Waits for its first output, because `spawn` can return before `/proc/PID/exe` names the new program.
pub(crate) fn start_idle_shell(copy: &Path) -> Child {
    let mut command = Command::new(copy);
    command.arg0("sh").args(["-c", "echo; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = command.spawn().unwrap();
    shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    shell
}

/// A port that refuses connections. No other test can get it while the socket exists.
pub(crate) fn closed_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// What the first release wrote (see `tests/samples`).
pub(crate) fn sample(folder: &str) -> Root {
    sample_of("e636d78", folder)
}

/// What the release with this commit wrote.
pub(crate) fn sample_of(commit: &str, folder: &str) -> Root {
    Root::new(format!("{}/../tests/samples/{commit}/{folder}", env!("CARGO_MANIFEST_DIR")))
}

impl Deref for Scratch {
    type Target = Root;
    fn deref(&self) -> &Root {
        &self.root
    }
}

/// Runs the current test again in a mount namespace of its own. Returns `true` in that run.
///
/// There, no mount reaches the machine's real ones, and temporary directories are in memory.
pub(crate) fn has_own_mounts() -> bool {
    const OUTSIDE: &str = "MUSTER_TEST_OUTER_MOUNTS";
    let namespace = std::fs::read_link("/proc/self/ns/mnt").unwrap();
    if let Some(outside) = std::env::var_os(OUTSIDE) {
        assert_ne!(namespace, Path::new(&outside), "this is the machine's own namespace");
        mount_at(&std::env::temp_dir(), "tmpfs");
        return true;
    }
    assert!(nix::unistd::geteuid().is_root(), "only root can create namespaces");
    // The test harness names each thread after its test.
    let test = std::thread::current().name().unwrap().to_owned();
    let output = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "--"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", &test, "--include-ignored", "--nocapture", "--test-threads=1"])
        .env(OUTSIDE, namespace)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
    false
}

/// Mounts a new file system in memory, or a directory a second time.
pub(crate) fn mount_at(path: &Path, what: impl AsRef<Path>) {
    use nix::mount::{MsFlags, mount};
    let (kind, flags) = match what.as_ref() == Path::new("tmpfs") {
        true => (Some("tmpfs"), MsFlags::empty()),
        false => (None, MsFlags::MS_BIND),
    };
    mount(Some(what.as_ref()), path, kind, flags, None::<&str>).unwrap();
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

/// The files of an installed node, with a roster.
pub(crate) fn node(cluster: &Cluster, n: u8) -> Scratch {
    let root = scratch();
    root.save(TRUST, &cluster.trust).unwrap();
    root.write(KEY, cluster.node(n).seed(), 0o600).unwrap();
    root.save(MANIFEST, &cluster.sign(&cluster.manifest(n))).unwrap();
    root.save(ROSTER, &cluster.sign(&cluster.roster())).unwrap();
    root
}

/// Adds the NIC `ethN` to sysfs, or changes its link.
pub(crate) fn write_nic(root: &Root, n: u8, has_link: bool) -> Mac {
    let mac = Mac([2, 0, 0, 0, 0, n]);
    let write =
        |name, text: &str| root.publish(&format!("/sys/class/net/eth{n}/{name}"), text.as_bytes()).unwrap();
    write("type", "1");
    write("device/uevent", "");
    write("mtu", "1500");
    write("ifindex", &n.to_string());
    write("address", &mac.to_string());
    write("carrier", if has_link { "1" } else { "0" });
    mac
}

/// The status of a server that is joining.
pub(crate) fn a_status(n: u8) -> Status {
    let manifest = Cluster::new().manifest(n);
    Status {
        node: Some(manifest.node),
        boot: InstanceId([1; 8]),
        sequence: 4,
        uptime_ms: 60_000,
        conditions: None,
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

/// Kata, installed and working.
pub(crate) fn a_kata() -> KataSeen {
    KataSeen {
        version: "4.1.0".into(),
        files: true,
        kvm: true,
        vsock: Some(true),
        in_place_ms: 0,
        handler: true,
    }
}

/// What node `n` serves on the LAN, before its first round.
pub(crate) fn shared_status(root: &Root, n: u8) -> Arc<SharedStatus> {
    let (cluster, inventory) = (Cluster::new(), crate::detect::inventory(root.as_path()));
    Arc::new(SharedStatus::new(root.clone(), cluster.trust.clone(), cluster.node(n), inventory))
}

pub(crate) fn a_boot() -> BootRecord {
    BootRecord { boot: InstanceId([1; 8]), ..unknown_boot(&blank_machine(1, Mac([0; 6])).inventory) }
}

pub(crate) fn a_member(n: u8) -> EtcdMember {
    let name = format!("mini-pc-{n}-1a2b3c4d");
    EtcdMember { id: u64::from(n), name: Some(name), peer: Some(Cluster::address(n)), learner: false }
}

/// What the healthy etcd of server `n` says if it lists these servers.
pub(crate) fn a_voter(n: u8, listed: &[u8]) -> OwnMember {
    OwnMember {
        identity: Some(ClusterIdentity { ca: Digest([1; 32]), cluster_id: 7 }),
        member_id: n.into(),
        learner: false,
        leader: Some(1),
        healthy: true,
        ready: true,
        members: Ok(listed.iter().copied().map(a_member).collect()),
        connected: vec![],
        is_full: false,
    }
}

/// Everything below a directory, each with what `describe` returns. Links are not followed.
pub(crate) fn files_below<T>(
    folder: &Path,
    describe: &dyn Fn(&Path, &Metadata) -> T,
) -> BTreeMap<PathBuf, T> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder).unwrap().flatten() {
        let (path, facts) = (entry.path(), entry.metadata().unwrap());
        if facts.is_dir() {
            found.extend(files_below(&path, describe));
        }
        found.insert(path.clone(), describe(&path, &facts));
    }
    found
}

pub(crate) fn tls_acceptor(certificate: &rcgen::Certificate, key: &rcgen::KeyPair) -> TlsAcceptor {
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    Arc::new(config.with_single_cert(vec![certificate.der().clone()], key).unwrap()).into()
}

impl Cluster {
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
}

/// A firmware in memory.
#[derive(Default)]
pub(crate) struct Firmware {
    pub(crate) variables: BTreeMap<String, Vec<u8>>,
    pub(crate) unreadable: Vec<&'static str>,
    pub(crate) locked: Vec<&'static str>,
    pub(crate) writes: usize,
    pub(crate) is_full: bool,
}

impl Variables for Firmware {
    fn names(&mut self) -> io::Result<Vec<String>> {
        Ok(self.variables.keys().cloned().collect())
    }
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match self.unreadable.contains(&name) {
            true => Err(io::Error::other("device error")),
            false => Ok(self.variables.get(name).cloned()),
        }
    }
    fn write(&mut self, name: &str, value: &[u8]) -> io::Result<()> {
        self.writes += 1;
        if self.locked.contains(&name) {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        if self.is_full {
            return Err(io::Error::other("no room"));
        }
        self.variables.insert(name.into(), value.into());
        Ok(())
    }
    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.writes += 1;
        self.variables.remove(name);
        Ok(())
    }
}
