//! Queries k3s and etcd: everything on this node, and what can be seen from outside on other servers.

/// Sends single requests.
pub mod client;
/// Finds the pods of a node that Services use, and marks them as not ready.
pub mod endpoints;
/// Finds kata-deploy in the cluster.
pub mod kata_deploy;
/// Parses the answers.
pub mod parse;
mod peers;

use anyhow::{Context, ensure};
use client::{Ask, Client, TlsSetupError, any_certificate, signed_by};
use kata_deploy::{DAEMON_SETS, Traces};
use muster_identity::http::{RequestError, Response};
use muster_protocol::etcd::{ClusterIdentity, EtcdMember, NodeSeen, OtherMember, OwnMember, SnapshotTaken};
use muster_protocol::ids::{Digest, NodeName, Role};
use muster_protocol::manifest::Manifest;
use peers::Peers;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::state::Root;

const API: u16 = 6443;
const BALANCER: u16 = 6444;
const PEER: u16 = 2380;
const METRICS: u16 = 2381;
const GATEWAY: u16 = 2382;
const K3S: &str = "/var/lib/rancher/k3s";
const RUNTIME_CLASSES: &str = "/apis/node.k8s.io/v1/runtimeclasses";
pub(crate) const SNAPSHOTS: &str = "/var/lib/rancher/k3s/server/db/snapshots";
/// How the names of the snapshots for all nodes begin. Only the newest stays, so a change of the cluster takes its own.
pub(crate) const HOURLY: &str = "hourly-muster";

/// The CA that signs the other side's certificate, and our own certificate and key. All below [`K3S`].
type TlsFiles = [&'static str; 3];
type TlsPems = [Vec<u8>; 3];
const ETCD: TlsFiles =
    ["server/tls/etcd/server-ca.crt", "server/tls/etcd/client.crt", "server/tls/etcd/client.key"];
const PEERS: TlsFiles = [
    "server/tls/etcd/peer-ca.crt",
    "server/tls/etcd/peer-server-client.crt",
    "server/tls/etcd/peer-server-client.key",
];
const ADMIN: TlsFiles =
    ["server/tls/server-ca.crt", "server/tls/client-admin.crt", "server/tls/client-admin.key"];
const KUBELET: TlsFiles = ["agent/server-ca.crt", "agent/client-kubelet.crt", "agent/client-kubelet.key"];

/// How often a node without a certificate checks etcd's peer ports, because etcd logs each such connection.
const UNCERTIFIED_MS: u64 = 10_000;
/// How often RuntimeClasses are read. The provisioner waits longer than this before it adds a missing one
/// again, so that it does not act on an old answer.
const CLASSES_MS: u64 = 30_000;

/// What k3s and etcd on this node answered in one round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalAnswers {
    pub member: Option<OwnMember>,
    /// Why etcd calls itself unhealthy.
    pub complaint: Option<String>,
    /// `None` if the API server did not list them.
    pub nodes: Option<Vec<NodeSeen>>,
    /// `None` if the API server did not list them.
    pub runtime_classes: Option<Vec<String>>,
}

/// What the API says about one Node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeAnswer {
    Found(NodeSeen),
    Missing,
    Unknown,
}

/// Which lists to read from the API server in this round.
#[derive(Debug, Clone, Copy)]
struct Due {
    nodes: bool,
    classes: bool,
}

/// The answers of the API server.
#[derive(Debug, Default)]
struct Api {
    ready: bool,
    nodes: Option<Vec<NodeSeen>>,
    runtime_classes: Option<Vec<String>>,
    kata_deploy: Option<Traces>,
}

/// Queries k3s and etcd.
pub struct Prober {
    root: Root,
    any_certificate: Client,
    /// The clients with a certificate, each with the contents of its files.
    clients: Mutex<BTreeMap<TlsFiles, (TlsPems, Client)>>,
    peers: Peers,
    nodes_due_ms: u64,
    classes_due_ms: u64,
    /// From the last time that the RuntimeClasses were read.
    pub kata_deploy: Traces,
    /// When each peer port was checked without a certificate, and whether it was open.
    peer_ports: BTreeMap<Ipv4Addr, (u64, bool)>,
}

impl Prober {
    pub fn new(root: Root) -> Result<Self, TlsSetupError> {
        Ok(Self {
            root,
            any_certificate: any_certificate(None)?,
            clients: Mutex::default(),
            peers: Peers::default(),
            nodes_due_ms: 0,
            classes_due_ms: 0,
            kata_deploy: Traces::default(),
            peer_ports: BTreeMap::new(),
        })
    }

    /// The state of our own etcd member. The requests run in parallel, and each has a short limit.
    pub async fn own(&mut self, now_ms: u64) -> LocalAnswers {
        let due = Due { nodes: now_ms >= self.nodes_due_ms, classes: now_ms >= self.classes_due_ms };
        let began = Instant::now();
        self.peers.ask(now_ms);
        let (health, cacerts, members, status, api) = tokio::join!(
            // A full etcd still votes.
            Ask::get(loopback(METRICS), "/health?exclude=NOSPACE").plain(),
            Ask::get(loopback(API), "/cacerts").tls(&self.any_certificate),
            Ask::get(loopback(API), "/db/info").tls(&self.any_certificate),
            self.etcd("/v3/maintenance/status", "{}"),
            self.api(due),
        );
        let Api { ready, nodes, runtime_classes, kata_deploy } = api;
        if let Some(traces) = kata_deploy {
            self.kata_deploy = traces;
        }
        if let Some(nodes) = &nodes {
            // Read a long list less often. Changes of etcd's members do not depend on it.
            self.nodes_due_ms = now_ms + (nodes.len() as u64) * 50;
        }
        if runtime_classes.is_some() {
            self.classes_due_ms = now_ms + CLASSES_MS;
        }
        let connected = self.peers.connected(began).await;
        let status = status.ok().and_then(|answer| parse::etcd_status(&answer.body));
        let complaint = health.as_ref().ok().and_then(|answer| parse::health_complaint(&answer.body));
        let Some(status) = status else {
            return LocalAnswers { member: None, complaint, nodes, runtime_classes };
        };
        let ca = ok(cacerts).map(|body| Digest::of(&body));
        let identity = ca.map(|ca| ClusterIdentity { ca, cluster_id: status.cluster_id });
        let members = members.map_err(Into::into).and_then(|list| parse::db_info(list.status, &list.body));
        let member = OwnMember {
            identity,
            member_id: status.member_id,
            learner: status.learner,
            leader: status.leader,
            healthy: ok(health).is_some_and(|body| parse::healthy(&body)),
            is_full: status.is_full,
            ready,
            members: members.map_err(|error| error.to_string().into()),
            connected,
        };
        LocalAnswers { member: Some(member), complaint, nodes, runtime_classes }
    }

    /// The state of other servers, seen from outside. Never send secrets here: a worker can get a certificate
    /// for any address from k3s's CA.
    pub fn outside(
        &self,
        now_ms: u64,
        others: BTreeSet<Ipv4Addr>,
    ) -> impl Future<Output = Vec<OtherMember>> + use<> {
        let (anyone, peers) = (self.any_certificate.clone(), self.client(PEERS));
        let known = |address: &Ipv4Addr| {
            let (at_ms, found) = self.peer_ports.get(address)?;
            (now_ms.saturating_sub(*at_ms) < UNCERTIFIED_MS && peers.is_none()).then_some(*found)
        };
        let others: Vec<_> = others.into_iter().map(|address| (address, known(&address))).collect();
        async move {
            // There are few other servers, so query them all at once.
            let mut asked = JoinSet::new();
            for (address, known) in others {
                asked.spawn(one_outside(address, anyone.clone(), peers.clone(), known));
            }
            let mut found: Vec<_> = asked.join_all().await;
            found.sort_by_key(|outside| outside.address);
            found
        }
    }

    /// Remembers the results, so that a node without a certificate does not fill the logs of other servers.
    pub fn note(&mut self, now_ms: u64, found: &[OtherMember]) {
        for outside in found {
            let entry = self.peer_ports.entry(outside.address).or_insert((0, false));
            if now_ms.saturating_sub(entry.0) >= UNCERTIFIED_MS {
                *entry = (now_ms, outside.peer_port);
            }
        }
    }

    /// Whether a worker's load balancer reaches a server, and the worker's Node object, read with the
    /// kubelet's certificate.
    pub async fn worker(&self, node: &NodeName) -> (bool, NodeAnswer) {
        let answer = Ask::get(loopback(BALANCER), "/ping").tls(&self.any_certificate).await;
        if ok(answer).is_none_or(|body| body != b"pong") {
            return (false, NodeAnswer::Unknown);
        }
        let Some(kubelet) = self.client(KUBELET) else { return (true, NodeAnswer::Unknown) };
        let answer = Ask::get(loopback(BALANCER), &format!("/api/v1/nodes/{node}")).tls(&kubelet).await;
        if matches!(answer, Ok(Response { status: 404, .. })) {
            return (true, NodeAnswer::Missing);
        }
        (
            true,
            ok(answer)
                .and_then(|body| parse::nodes(&body)?.pop())
                .map_or(NodeAnswer::Unknown, NodeAnswer::Found),
        )
    }

    /// Asks this server's API for this node's Node object.
    pub async fn node(&self, server: Ipv4Addr, manifest: &Manifest) -> Result<Response, RequestError> {
        let client = self.client(if manifest.role == Role::Server { ADMIN } else { KUBELET });
        let path = format!("/api/v1/nodes/{}", manifest.node);
        Ask::get(at(server, API), &path).tls(client.as_ref().unwrap_or(&self.any_certificate)).await
    }

    /// The Lease that this node's kubelet renews with each heartbeat.
    pub async fn kubelet_lease(&self, manifest: &Manifest) -> Option<Vec<u8>> {
        let (port, files) = if manifest.role == Role::Server { (API, ADMIN) } else { (BALANCER, KUBELET) };
        let path =
            format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}", manifest.node);
        ok(Ask::get(loopback(port), &path).tls(&self.client(files)?).await)
    }

    /// Reads from this server's API as an admin. `None` if that fails.
    pub async fn read(&self, path: &str) -> Option<Vec<u8>> {
        let ask = Ask { limit: 5 * client::LIMIT, ..Ask::get(loopback(API), path) };
        ok(ask.tls(&self.client(ADMIN)?).await)
    }

    pub async fn cacerts(&self, address: Ipv4Addr) -> anyhow::Result<Vec<u8>> {
        let answer = Ask::get(at(address, API), "/cacerts").short().tls(&self.any_certificate).await?;
        ensure!(answer.status == 200, "HTTP {}", answer.status);
        Ok(answer.body)
    }

    /// Succeeds if this server is a voter of etcd, and its API server is ready.
    pub async fn is_ready_voter(&self) -> anyhow::Result<()> {
        let lists = Due { nodes: false, classes: false };
        let (status, api) = tokio::join!(self.etcd("/v3/maintenance/status", "{}"), self.api(lists));
        let status = status.ok().and_then(|answer| parse::etcd_status(&answer.body));
        let status = status.context("etcd is not responding")?;
        ensure!(!status.learner, "this etcd member is a learner");
        ensure!(api.ready, "the API server is not ready");
        Ok(())
    }

    /// Sends a request that may change something to etcd. A refusal is an error.
    pub async fn gateway(&self, path: &str, json: &str) -> anyhow::Result<Response> {
        self.gateway_within(client::LIMIT, path, json).await
    }

    pub async fn gateway_within(&self, limit: Duration, path: &str, json: &str) -> anyhow::Result<Response> {
        let client = self.client(ETCD).ok_or(TlsSetupError::Pem).context("etcd")?;
        let ask = Ask { json: Some(json), changes: true, limit, ..Ask::get(loopback(GATEWAY), path) };
        let answer = ask.tls(&client).await.map_err(|error| anyhow::anyhow!("etcd: {error}"))?;
        ensure!(answer.status == 200, "etcd: {}", parse::refusal(answer.status, &answer.body));
        Ok(answer)
    }

    /// The members that are connected to ours at this moment. Empty unless ours is the leader.
    pub async fn list_connected_followers(&self) -> anyhow::Result<Vec<EtcdMember>> {
        let status = self.etcd("/v3/maintenance/status", "{}").await?;
        if parse::etcd_status(&status.body).is_none_or(|status| status.leader != Some(status.member_id)) {
            return Ok(Vec::new());
        }
        let metrics = Ask::get(loopback(METRICS), "/metrics").plain().await?;
        let connected = parse::active_peers(&String::from_utf8_lossy(&metrics.body));
        let list = self.etcd("/v3/cluster/member/list", "{}").await?;
        let mut members = parse::db_info(list.status, &list.body)?;
        members.retain(|member| connected.contains(&member.id));
        Ok(members)
    }

    /// Passes etcd's leadership from our member to another one.
    pub async fn move_leader(&self, to: u64) -> anyhow::Result<()> {
        let request = format!("{{\"targetID\":\"{to}\"}}");
        self.gateway("/v3/maintenance/transfer-leadership", &request).await.map(drop)
    }

    /// Reads from etcd's JSON gateway, with etcd's client certificate.
    async fn etcd(&self, path: &str, json: &str) -> anyhow::Result<Response> {
        let client = self.client(ETCD).ok_or(TlsSetupError::Pem)?;
        Ok(Ask { json: Some(json), ..Ask::get(loopback(GATEWAY), path) }.tls(&client).await?)
    }

    /// Reads `/readyz`, the Nodes and the RuntimeClasses with k3s's admin certificate. Running `kubectl`
    /// every few seconds would need far more CPU time.
    async fn api(&self, due: Due) -> Api {
        let Some(admin) = self.client(ADMIN) else { return Api::default() };
        let ready = Ask::get(loopback(API), "/readyz").tls(&admin).await;
        let ready = matches!(ready, Ok(Response { status: 200, .. }));
        let list = async |path: &str, due: bool| match ready && due {
            true => ok(Ask::get(loopback(API), path).tls(&admin).await),
            false => None,
        };
        let (nodes, runtime_classes, daemon_sets) = tokio::join!(
            list("/api/v1/nodes", due.nodes),
            list(RUNTIME_CLASSES, due.classes),
            list(DAEMON_SETS, due.classes)
        );
        let daemon_sets = daemon_sets.unwrap_or_default();
        Api {
            ready,
            kata_deploy: runtime_classes.as_ref().map(|classes| kata_deploy::traces(classes, &daemon_sets)),
            nodes: nodes.and_then(|body| parse::nodes(&body)),
            runtime_classes: runtime_classes.and_then(|body| parse::names(&body)),
        }
    }

    /// The client with these files, or a new one if k3s has replaced them. `None` if there are none.
    fn client(&self, files: TlsFiles) -> Option<Client> {
        let read = |file| self.root.read(&format!("{K3S}/{file}")).ok().flatten();
        let [Some(ca), Some(certificate), Some(key)] = files.map(read) else { return None };
        let contents = [ca, certificate, key];
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((old, client)) = clients.get(&files)
            && *old == contents
        {
            return Some(client.clone());
        }
        let [ca, certificate, key] = &contents;
        let client = signed_by(ca, Some((certificate, key))).ok()?;
        clients.insert(files, (contents, client.clone()));
        Some(client)
    }

    /// The newest snapshot in k3s's directory.
    pub fn newest_snapshot(&self) -> Option<SnapshotTaken> {
        newest_snapshot(&self.root, |name| !name.starts_with(HOURLY))
    }
}

/// The newest of k3s's snapshots whose name is `wanted`.
pub(crate) fn newest_snapshot(root: &Root, wanted: impl Fn(&str) -> bool) -> Option<SnapshotTaken> {
    let entries = std::fs::read_dir(root.path(SNAPSHOTS)).ok()?;
    let taken = |entry: std::fs::DirEntry| {
        let facts = entry.metadata().ok().filter(|facts| facts.is_file())?;
        let unix = facts.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs();
        // etcd uses the suffix `.part` until a snapshot is complete.
        let name = entry.file_name().into_string().ok().filter(|name| !name.ends_with(".part"))?;
        Some(SnapshotTaken { name, unix })
    };
    entries
        .flatten()
        .filter_map(taken)
        .filter(|snapshot| wanted(&snapshot.name))
        .max_by_key(|snapshot| snapshot.unix)
}

/// The addresses that a server checks from outside: all members and all declared servers except itself.
pub fn others(
    declared: impl Iterator<Item = Ipv4Addr>,
    listed: &[EtcdMember],
    me: Ipv4Addr,
) -> BTreeSet<Ipv4Addr> {
    let listed = listed.iter().filter_map(|member| member.peer);
    declared.chain(listed).filter(|address| *address != me).collect()
}

/// `peers` has our own member's certificate, and accepts only etcd members, because only they have certificates
/// of etcd's peer CA.
async fn one_outside(
    address: Ipv4Addr,
    anyone: Client,
    peers: Option<Client>,
    known: Option<bool>,
) -> OtherMember {
    let members = async {
        let peers = peers.as_ref().context("not checked, because this node is not an etcd member yet")?;
        tokio::time::timeout(client::LIMIT, member_list(address, peers)).await.context("timed out")?
    };
    let peer_port = async {
        match known {
            Some(found) => found,
            None => {
                Ask::get(at(address, PEER), "/version").speaks_tls(peers.as_ref().unwrap_or(&anyone)).await
            }
        }
    };
    let cacerts = Ask::get(at(address, API), "/cacerts").short().tls(&anyone);
    let (peer_port, cacerts, members) = tokio::join!(peer_port, cacerts, members);
    let members = members.map_err(|error| error.to_string().into());
    OtherMember { address, peer_port, ca: ok(cacerts).map(|body| Digest::of(&body)), members }
}

/// The member list of another member, confirmed by a quorum. `/members` alone may be outdated.
/// `/downgrade/enabled` is a linearizable read, so that member has all changes afterwards.
async fn member_list(address: Ipv4Addr, peers: &Client) -> anyhow::Result<Vec<EtcdMember>> {
    let ask = |path| Ask::get(at(address, PEER), path).short().tls(peers);
    let Response { status, .. } = ask("/downgrade/enabled").await?;
    ensure!(status == 200, "etcd on that server has no quorum: HTTP {status}");
    let Response { status, body } = ask("/members").await?;
    // `/db/info` has the same list in a field named `members`.
    parse::db_info(status, &[b"{\"members\":", body.as_slice(), b"}"].concat())
}

fn ok(answer: Result<Response, RequestError>) -> Option<Vec<u8>> {
    answer.ok().filter(|answer| answer.status == 200).map(|answer| answer.body)
}

fn loopback(port: u16) -> SocketAddr {
    at(Ipv4Addr::LOCALHOST, port)
}

fn at(address: Ipv4Addr, port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(address), port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, scratch};

    #[test]
    fn a_server_looks_at_listed_and_declared_ones_but_not_at_itself() {
        let listed = [EtcdMember { id: 1, name: None, peer: Some(Cluster::address(9)), learner: true }];
        let declared = (1..=3).map(Cluster::address);
        let found: Vec<_> = others(declared, &listed, Cluster::address(2)).into_iter().collect();
        assert_eq!(found, [1, 3, 9].map(Cluster::address));
    }

    #[test]
    fn a_snapshot_that_is_still_written_does_not_count() {
        let root = scratch();
        let write = |name: &str| root.write(&format!("{SNAPSHOTS}/{name}"), b"x", 0o600).unwrap();
        write("before-join-mini-pc-1-1800000000.part");
        assert_eq!(Prober::new(root.clone()).unwrap().newest_snapshot(), None);
        write("before-join-mini-pc-1-1800000000");
        let newest = Prober::new(root.clone()).unwrap().newest_snapshot().unwrap();
        assert_eq!(newest.name, "before-join-mini-pc-1-1800000000");
    }

    #[tokio::test]
    async fn without_k3s_there_is_no_member_and_no_error() {
        let root = scratch();
        let mut prober = Prober::new(root.clone()).unwrap();
        let local = tokio::task::LocalSet::new();
        let seen = local.run_until(prober.own(0)).await;
        assert_eq!(seen.nodes, None);
        assert_eq!(prober.newest_snapshot(), None);
    }
}
