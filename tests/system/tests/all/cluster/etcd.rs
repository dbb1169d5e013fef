//! Asks etcd on every server all the time, independently of agent and provisioner, and records what must never happen.

use super::root;
use crate::block_on;
use muster_agent::clock::uptime_ms;
use muster_agent::node::probe::Prober;
use muster_agent::state::Root;
use muster_protocol::etcd::{ClusterIdentity, EtcdMember, OwnMember};
use rig::cluster::Cluster;
use rig::config::name;
use rig::container::{Container, Disk, find_init};
use rig::lan::address;
use rig::locked;
use rig::wait::{Repeating, wait};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The time between two checks of one server. Each costs a few TLS handshakes.
const PAUSE: Duration = Duration::from_millis(700);
/// The same for installed machines, which share the host with real Kubernetes.
const INSTALLED_PAUSE: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Seen {
    /// The last answer of each server's etcd. An entry is removed while etcd does not answer.
    own: BTreeMap<u8, OwnMember>,
    /// All clusters to which any server has ever belonged.
    identities: BTreeSet<String>,
    /// Member lists with more than one change at the same time.
    doubled: BTreeSet<String>,
}

pub(super) struct Etcd {
    seen: Arc<Mutex<Seen>>,
    _watchers: Vec<Repeating<Prober>>,
}

impl Etcd {
    pub(super) fn watch<'a>(servers: impl Iterator<Item = &'a Container>) -> Self {
        let seen = Arc::<Mutex<Seen>>::default();
        let watch = |server: &Container| {
            let (seen, n) = (seen.clone(), server.n);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let netns = server.netns.clone();
            let is_installed = server.disk == Disk::Blank;
            let pause = if is_installed { INSTALLED_PAUSE } else { PAUSE };
            Repeating::start(&server.netns, pause, Prober::new(root(server)).unwrap(), move |prober| {
                let own = runtime.block_on(prober.own(uptime_ms())).member;
                // The certificates on a disk are visible only in the mount namespace of the current boot.
                if is_installed
                    && own.is_none()
                    && let Some(init) = find_init(&netns)
                {
                    *prober = Prober::new(Root::new(format!("/proc/{init}/root"))).unwrap();
                }
                locked(&seen).note(n, own);
            })
        };
        Self { _watchers: servers.map(watch).collect(), seen }
    }

    /// What etcd on this server reports about itself.
    pub(super) fn own(&self, n: u8) -> Option<OwnMember> {
        locked(&self.seen).own.get(&n).cloned()
    }

    /// Waits for a complete answer. On a busy host, a single check may time out.
    pub(super) fn answer(&self, n: u8) -> OwnMember {
        let mut own = None;
        wait("etcd answers", || {
            own = self.own(n).filter(|own| own.members.is_ok() && own.identity.is_some());
            own.is_some()
        });
        own.unwrap()
    }

    /// The member list of a server that must answer.
    pub(super) fn members(&self, by: u8) -> Vec<EtcdMember> {
        self.answer(by).members.unwrap()
    }

    /// The member list as this server's etcd gives it. It is empty if the last check has failed.
    pub(super) fn list(&self, by: u8) -> Vec<EtcdMember> {
        self.own(by).and_then(|own| own.members.ok()).unwrap_or_default()
    }

    /// How `by` lists this server.
    pub(super) fn listed(&self, by: u8, n: u8) -> Option<EtcdMember> {
        self.list(by).into_iter().find(|member| member.peer == Some(address(n)))
    }

    /// Whether these servers, and no others, are voters in the list of each of them, and healthy.
    pub(super) fn voters(&self, servers: &[u8]) -> bool {
        servers.iter().all(|n| {
            let Some(own) = self.own(*n) else { return false };
            let list = self.list(*n);
            let there = |n: &u8| list.iter().any(|member| member.node() == Some(&name(*n)));
            let all = list.len() == servers.len() && servers.iter().all(there);
            all && own.healthy && own.ready && !list.iter().any(is_changing)
        })
    }

    /// Whether each of these is a healthy voter, whoever else is listed.
    pub(super) fn carry_on(&self, servers: &[u8]) -> bool {
        servers.iter().all(|n| self.own(*n).is_some_and(|own| own.healthy && own.ready && !own.learner))
    }

    pub(super) fn three_voters(&self) -> bool {
        self.voters(&[1, 2, 3])
    }

    /// Like `etcdctl member remove` on server `via`.
    pub(super) fn remove(&self, via: &Container, peer: Ipv4Addr) {
        self.change(via, "remove", |list| {
            let member = list.iter().find(|member| member.peer == Some(peer))?;
            Some(format!("{{\"ID\":\"{}\"}}", member.id))
        });
    }

    /// Like `etcdctl member add --learner` on server `via`, for a machine that does not exist.
    pub(super) fn add_stranger(&self, via: &Container, peer: Ipv4Addr) {
        self.change(via, "add", |list| {
            let there = list.iter().any(|member| member.peer == Some(peer));
            (!there).then(|| format!("{{\"peerURLs\":[\"https://{peer}:2380\"],\"isLearner\":true}}"))
        });
    }

    /// Adds so many entries to etcd's log, through server `via`.
    pub(super) fn write_entries(&self, via: &Container, count: usize) {
        let prober = Prober::new(root(via)).unwrap();
        let put = move || block_on(prober.gateway("/v3/kv/put", r#"{"key":"cGFk"}"#)).is_ok();
        let write = move || (0..count).for_each(|_| wait("etcd accepts a write", &put));
        via.netns.run(write).join().unwrap();
    }

    /// Asks for a change of the member list until the list shows that there is nothing left to ask for.
    fn change(&self, via: &Container, verb: &str, missing: impl Fn(&[EtcdMember]) -> Option<String>) {
        wait(&format!("etcd does {verb} a member"), || {
            let list = self.list(via.n);
            let Some(request) = missing(&list).filter(|_| !list.is_empty()) else { return !list.is_empty() };
            let (prober, path) = (Prober::new(root(via)).unwrap(), format!("/v3/cluster/member/{verb}"));
            via.netns.run(move || drop(block_on(prober.gateway(&path, &request)))).join().unwrap();
            false
        });
    }

    pub(super) fn assert_one_cluster_and_one_change_at_a_time(&self) {
        let seen = locked(&self.seen);
        assert_eq!(seen.identities.len(), 1, "one cluster, ever: {:?}", seen.identities);
        assert!(seen.doubled.is_empty(), "two changes at once: {:?}", seen.doubled);
    }
}

impl Seen {
    fn note(&mut self, n: u8, own: Option<OwnMember>) {
        let Some(own) = own else { return drop(self.own.remove(&n)) };
        if let Some(ClusterIdentity { ca, cluster_id }) = own.identity {
            self.identities.insert(format!("{ca} {cluster_id}"));
        }
        if let Ok(members) = &own.members
            && members.iter().filter(|member| is_changing(member)).count() > 1
        {
            self.doubled.insert(format!("{members:?}"));
        }
        self.own.insert(n, own);
    }
}

/// Counts after each pause how many voters have etcd's peer port open. Returns how often each count was seen.
pub(super) fn count_running(
    cluster: &Cluster,
    voters: Arc<Mutex<Vec<u8>>>,
    pause: Duration,
) -> Repeating<BTreeMap<usize, u32>> {
    Repeating::start(cluster.lan.provisioner(), pause, BTreeMap::new(), move |counts| {
        let voters = locked(&voters).clone();
        let runs =
            |n: &&u8| TcpStream::connect_timeout(&(address(**n), 2380).into(), CONNECT_TIMEOUT).is_ok();
        *counts.entry(voters.iter().filter(runs).count()).or_default() += 1;
    })
}

/// Whether it was added and is not a started voter yet.
fn is_changing(member: &EtcdMember) -> bool {
    member.learner || member.name.is_none()
}
