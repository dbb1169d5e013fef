//! Simulates several servers: their disks, their k3s processes, the network between them, and time.
//!
//! The caller does the work of the service manager. A process that exits is reported by an `Event::Exited` and stays
//! down until `start`, so that tests can put a gate before each start. Only what k3s itself repairs is repaired here.

mod actions;
mod members;
mod processes;
mod views;

use crate::cluster::{EtcdModel, Member};
use crate::config::Config;
use crate::ids::{CaHash, MemberId};
use crate::numbers::Numbers;
use crate::start::{DiskFacts, Start};
use alloc::{string::String, vec::Vec};

pub use actions::{ActionRefused, Deleted};
pub use views::{Health, ListRefused, Status};

/// One server, by its position in the list given to `World::new`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Server(pub usize);

/// What happened, in the order in which it happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A new cluster was made, whether it was wanted or not.
    ClusterMade,
    Promoted {
        member: Member,
    },
    /// The process exited by itself. `text` is the last line of its log.
    Exited {
        at: u64,
        server: Server,
        text: String,
    },
}

/// All servers, all clusters that were ever made, and the current time.
#[derive(Clone, Debug)]
pub struct World {
    pub numbers: Numbers,
    /// Deleting a Node reports success but removes no member (k3s#12908).
    pub delete_node_misses: bool,
    now: u64,
    random: Random,
    servers: Vec<Machine>,
    clusters: Vec<Cluster>,
    snapshots: Vec<EtcdModel>,
    events: Vec<Event>,
}

#[derive(Clone, Debug)]
struct Machine {
    name: String,
    address: String,
    disk: Disk,
    process: Process,
    config: Config,
    /// The part of a divided network. Machines with the same number reach each other.
    island: usize,
    island_since: u64,
}

#[derive(Clone, Debug, Default)]
struct Disk {
    wal: Option<Wal>,
    tombstone: bool,
    name: Option<String>,
    /// The CA in server/tls, which /cacerts serves.
    ca: Option<CaHash>,
}

/// The member whose data is on a disk.
#[derive(Clone, Copy, Debug)]
struct Wal {
    cluster: usize,
    id: MemberId,
}

#[derive(Clone, Debug)]
enum Process {
    Down,
    Booting { due: u64, what: Start },
    Joining(Joining),
    Etcd(Run),
    Lingering,
}

#[derive(Clone, Debug)]
struct Joining {
    cluster: usize,
    via: usize,
    next_try: u64,
    kubelet_due: Option<u64>,
    /// The member for this server in the list, and when its etcd starts.
    added: Option<(MemberId, u64)>,
    waiting: String,
}

#[derive(Clone, Debug)]
struct Run {
    cluster: usize,
    id: MemberId,
    since: u64,
    /// This process has seen itself in the member list.
    listed: bool,
    removed_seen: Option<u64>,
    quorum_since: Option<u64>,
    quorum_lost: Option<u64>,
    ready: bool,
}

#[derive(Clone, Debug)]
struct Cluster {
    etcd: EtcdModel,
    /// Since when the cluster could elect a leader.
    electable_since: Option<u64>,
}

/// Random numbers from the caller's seed (SplitMix64).
#[derive(Clone, Debug)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

impl World {
    /// Machines with empty disks that all reach each other. Nothing runs.
    pub fn new(numbers: Numbers, seed: u64, machines: &[(&str, &str)]) -> Self {
        let mut world = Self {
            numbers,
            delete_node_misses: false,
            now: 0,
            random: Random(seed),
            servers: Vec::new(),
            clusters: Vec::new(),
            snapshots: Vec::new(),
            events: Vec::new(),
        };
        for (name, address) in machines {
            world.add_machine(name, address);
        }
        world
    }

    /// It has an empty disk. It may have the address of one that is off.
    pub fn add_machine(&mut self, name: &str, address: &str) -> Server {
        self.servers.push(Machine {
            name: name.into(),
            address: address.into(),
            disk: Disk::default(),
            process: Process::Down,
            config: Config::default(),
            island: 0,
            island_since: 0,
        });
        Server(self.servers.len() - 1)
    }

    /// Call this only while its k3s is down.
    pub fn set_address(&mut self, server: Server, address: &str) {
        self.servers[server.0].address = address.into();
    }

    pub fn now(&self) -> u64 {
        self.now
    }

    pub fn servers(&self) -> impl Iterator<Item = Server> + use<> {
        (0..self.servers.len()).map(Server)
    }

    pub fn name(&self, s: Server) -> &str {
        &self.servers[s.0].name
    }

    /// What `decide_start` looks at.
    pub fn disk(&self, s: Server) -> DiskFacts {
        let disk = &self.servers[s.0].disk;
        DiskFacts {
            wal_dir: disk.wal.is_some(),
            wal_empty: false,
            tombstone: disk.tombstone,
            state_db: false,
            name_file: disk.name.clone(),
        }
    }

    /// Lets time pass until `now`. Returns what happened since the last call, in order.
    pub fn tick(&mut self, now: u64) -> Vec<Event> {
        self.advance(now);
        core::mem::take(&mut self.events)
    }

    fn advance(&mut self, now: u64) {
        while self.now < now {
            self.now = (self.now + self.numbers.step).min(now);
            for at in 0..self.servers.len() {
                self.step_process(at);
            }
            for at in 0..self.clusters.len() {
                self.step_cluster(at);
            }
        }
    }
}

fn peer_url(address: &str) -> String {
    alloc::format!("https://{address}:2380")
}
