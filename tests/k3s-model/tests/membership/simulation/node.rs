//! Simulates one machine: its disk, the gate before each start of k3s, the service manager, and the agent's reports.

use super::system::Systems;
use k3s_model::config::Config;
use k3s_model::ids::CaHash;
use k3s_model::token::Token;
use k3s_model::world::{Server as Machine, World};
use muster::cluster::evidence::DeclaredServer;
use muster_agent::node::k3s::gate::decide::{Allowed, ServerFacts, StartMode, decide};
use muster_agent::node::k3s::gate::record::{DatastoreFiles, GateState};
use muster_protocol::etcd::{
    ClusterIdentity, DataFacts, EtcdMember, GateRecord, NodeSeen, OtherMember, OwnMember, ServerReport,
    SnapshotTaken,
};
use muster_protocol::grant::{CommandResult, Grant};
use muster_protocol::ids::{Digest, InstanceId, Number};
use muster_protocol::manifest::Versions;
use std::net::Ipv4Addr;

/// `RestartSec` of the systemd unit.
const RESTART_MS: u64 = 5_000;
/// How often the kubelet of a worker reports.
const HEARTBEAT_MS: u64 = 5_000;

/// A bug that is added to the gate, to test the invariants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GateBug {
    None,
    /// Accepts a grant that is older than the fence it has seen.
    AnyFence,
    /// Makes a new cluster when the disk is empty.
    InitAgainAfterWipe,
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) machine: Machine,
    pub(crate) server: DeclaredServer,
    /// The number of the order with which its disk was installed.
    pub(crate) installation: Number,
    /// The number of the newest command that was carried out. It is lost with the disk.
    pub(crate) last_command: Number,
    /// Results that the provisioner has perhaps not got, with the newest report when each came. A reboot deletes them.
    pub(crate) results: Vec<(u64, CommandResult)>,
    /// It runs k3s's agent, and no etcd.
    pub(crate) is_worker: bool,
    /// Its Node was deleted for the present change. Until that is over, it may be installed more than once.
    pub(crate) has_left: bool,
    /// k3s's agent runs.
    pub(crate) agent_runs: bool,
    /// A command stopped k3s, and the gate refuses to start it.
    pub(crate) held: bool,
    /// The boot image runs, and asks the provisioner at this time.
    pub(crate) boots_at: Option<u64>,
    /// The gate's record. It is lost with the disk.
    pub(crate) kept: GateState,
    pub(crate) snapshot: Option<u64>,
    /// The version of k3s that starts next.
    pub(crate) version: Versions,
    /// The newest version whose files are on the disk.
    pub(crate) prepared: Versions,
    /// The version that its Node shows: that of the last kubelet that was ready.
    pub(crate) shown: String,
    /// The version that runs, or ran last.
    pub(crate) runs: String,
    pub(crate) systems: Systems,
    /// It is in a tmpfs, so a reboot deletes it.
    pub(crate) grant: Option<Grant>,
    pub(crate) powered: bool,
    /// When the machine last went down.
    pub(crate) stopped_at: u64,
    pub(crate) wants_grant: bool,
    /// When the service manager starts k3s again.
    pub(crate) start_at: u64,
    pub(crate) next_report: u64,
    pub(crate) sequence: u64,
}

impl Node {
    pub(crate) fn new(machine: Machine, server: DeclaredServer, version: Versions, is_worker: bool) -> Self {
        Self {
            machine,
            server,
            installation: Number { n: 1, ..Number::default() },
            last_command: Number::default(),
            results: Vec::new(),
            is_worker,
            has_left: false,
            agent_runs: false,
            held: false,
            boots_at: None,
            kept: GateState::default(),
            snapshot: None,
            prepared: version.clone(),
            version,
            shown: String::new(),
            runs: String::new(),
            systems: Systems::default(),
            grant: None,
            powered: true,
            stopped_at: 0,
            wants_grant: false,
            start_at: 0,
            next_report: 0,
            sequence: 0,
        }
    }

    /// Acts as the service manager: if k3s is down and its time has come, the gate decides whether it starts.
    pub(crate) fn supervise(
        &mut self,
        world: &mut World,
        nodes: &[(Machine, Ipv4Addr)],
        now: u64,
        bug: GateBug,
    ) {
        if !self.powered
            || self.held
            || self.systems.is_bad()
            || self.is_running(world)
            || now < self.start_at
        {
            return;
        }
        self.start_at = now + RESTART_MS;
        if self.is_worker {
            self.agent_runs = true;
            self.runs.clone_from(&self.version.k3s);
            return;
        }
        let disk = self.disk(world);
        let mut kept = self.kept.clone();
        if bug == GateBug::AnyFence {
            kept.fence = Number::default();
        }
        match decide(self.me(), &disk, &kept, self.grant.as_ref()) {
            Ok(allowed) => self.start(world, nodes, allowed, now),
            Err(_) if bug == GateBug::InitAgainAfterWipe && !disk.data.wal => {
                let config = Config { cluster_init: true, ..Config::default() };
                world.start(self.machine, config, now);
            }
            Err(refusal) => self.wants_grant = refusal.wants_grant(),
        }
    }

    pub(crate) fn boot_id(&self) -> InstanceId {
        InstanceId((self.stopped_at ^ (self.installation.n << 48)).to_le_bytes())
    }

    fn me(&self) -> ServerFacts<'_> {
        let installation = self.installation;
        ServerFacts { name: &self.server.name, address: self.server.address, installation }
    }

    pub(crate) fn disk(&self, world: &World) -> DatastoreFiles {
        let facts = world.disk(self.machine);
        DatastoreFiles {
            data: DataFacts { wal: facts.wal_dir, tombstone: facts.tombstone, state_db: facts.state_db },
            wal_is_empty: facts.wal_empty,
            member_name: facts.name_file,
        }
    }

    /// The fence of a grant that is here and would let k3s start.
    fn granted(&self, world: &World) -> Option<Number> {
        let allowed = decide(self.me(), &self.disk(world), &self.kept, Some(self.grant.as_ref()?)).ok()?;
        (allowed.mode != StartMode::Resume).then_some(allowed.to_save.fence)
    }

    fn start(&mut self, world: &mut World, nodes: &[(Machine, Ipv4Addr)], allowed: Allowed, now: u64) {
        let url = |address: Ipv4Addr| format!("https://{address}:6443");
        let other = nodes.iter().map(|(_, address)| *address).find(|address| *address != self.server.address);
        let config = match &allowed.mode {
            StartMode::Init { .. } => Config { cluster_init: true, ..Config::default() },
            StartMode::Restore(from) => {
                world.restore(self.machine, from.bytes as usize, now);
                Config::default()
            }
            StartMode::Resume => Config { server: other.map(url), ..Config::default() },
            StartMode::Join { identity, voters, .. } => {
                let fits = voters.iter().find(|(_, address)| {
                    let via = nodes.iter().find(|(_, a)| a == address).map(|(machine, _)| *machine);
                    via.is_some_and(|via| {
                        world.reaches(self.machine, via)
                            && world.cacerts(via).is_some_and(|ca| Digest(ca.0) == identity.ca)
                    })
                });
                // No voter with the right CA answers. So the gate refuses this start and keeps the grant.
                let Some((_, address)) = fits else { return };
                // The full form of the token has the CA's hash.
                let token = Token {
                    ca: Some(CaHash(identity.ca.0)),
                    user: Some("server".into()),
                    password: "sealed".into(),
                };
                Config { server: Some(url(*address)), token: Some(token), ..Config::default() }
            }
        };
        self.kept = allowed.to_save;
        self.wants_grant = false;
        self.runs.clone_from(&self.version.k3s);
        if let StartMode::Join { archive: true, .. } = allowed.mode {
            world.move_db_aside(self.machine, now);
        }
        if allowed.mode != StartMode::Resume {
            self.grant = None;
        }
        world.start(self.machine, config, now);
    }

    pub(crate) fn is_running(&self, world: &World) -> bool {
        self.agent_runs || world.is_running(self.machine)
    }

    /// k3s ends, or the machine goes down.
    pub(crate) fn kill(&mut self, world: &mut World, now: u64) {
        self.agent_runs = false;
        world.kill(self.machine, now);
    }

    /// The machine loses its power, or reboots.
    pub(crate) fn go_down(&mut self, world: &mut World, now: u64) {
        self.kill(world, now);
        (self.powered, self.grant, self.wants_grant) = (false, None, false);
        self.results.clear();
        self.systems.stop();
        self.stopped_at = now;
    }

    /// A kubelet that becomes ready writes its version on its Node.
    pub(crate) fn register(&mut self, world: &mut World, now: u64) {
        let is_ready = match self.is_worker {
            true => {
                self.agent_runs
                    && now.is_multiple_of(HEARTBEAT_MS)
                    && world.agent_heartbeat(self.machine, now)
            }
            false => world.is_ready(self.machine),
        };
        if is_ready && self.shown != self.runs {
            self.shown.clone_from(&self.runs);
        }
    }

    /// The agent records the membership as soon as it sees itself as a voter.
    pub(crate) fn record_membership(&mut self, world: &World) {
        let joining =
            matches!(self.kept.record, GateRecord::Initialising { .. } | GateRecord::Joining { .. });
        let (Some(identity), Some(name)) = (self.identity(world), world.disk(self.machine).name_file) else {
            return;
        };
        if joining && world.status(self.machine).is_some_and(|status| status.leader.is_some()) {
            self.kept.record = GateRecord::Member { identity, name, address: self.server.address };
        }
    }

    fn identity(&self, world: &World) -> Option<ClusterIdentity> {
        let status = world.status(self.machine)?;
        Some(ClusterIdentity { ca: Digest(world.cacerts(self.machine)?.0), cluster_id: status.cluster.0 })
    }

    pub(crate) fn report(&mut self, world: &World, nodes: &[(Machine, Ipv4Addr)], now: u64) -> ServerReport {
        self.sequence += 1;
        let unit = if self.is_running(world) { "active" } else { "failed" }.into();
        if self.is_worker {
            return ServerReport { unit, ..ServerReport::blank() };
        }
        ServerReport {
            data: self.disk(world).data,
            record: self.kept.record.clone(),
            granted: self.granted(world),
            unit,
            own: self.own(world, now),
            outside: self.outside(world, nodes),
            newest_snapshot: self.snapshot.map(|unix| SnapshotTaken { name: format!("s-{unix}"), unix }),
            clock_offset_ms: Some(0),
            k3s_version: None,
            nodes: self.nodes(world, now),
            runtime_classes: None,
            drains: None,
        }
    }

    /// What it sees of the other machines.
    pub(super) fn outside(&self, world: &World, nodes: &[(Machine, Ipv4Addr)]) -> Vec<OtherMember> {
        let outside =
            nodes.iter().filter(|(machine, _)| *machine != self.machine).map(|(machine, address)| {
                let reached = world.reaches(self.machine, *machine);
                OtherMember {
                    address: *address,
                    peer_port: reached && world.is_running(*machine),
                    ca: world.cacerts(*machine).filter(|_| reached).map(|ca| Digest(ca.0)),
                    members: match world.member_list_as_seen_by(*machine) {
                        Ok(list) if reached => Ok(list.iter().map(member).collect()),
                        Ok(_) => Err("no answer".into()),
                        Err(refused) => Err(refused.text().into()),
                    },
                }
            });
        outside.collect()
    }

    fn own(&self, world: &World, now: u64) -> Option<OwnMember> {
        let health = world.health(self.machine)?;
        let status = world.status(self.machine);
        let members = world.member_list_as_seen_by(self.machine).map_err(|refused| refused.text().into());
        let members = members.map(|list| list.iter().map(member).collect());
        let connected =
            world.active_peers(self.machine).into_iter().filter(|(_, since)| now >= since + 5_000);
        Some(OwnMember {
            identity: self.identity(world),
            member_id: status.map_or(0, |status| status.member.0),
            learner: health.is_learner,
            leader: status.and_then(|status| status.leader).map(|id| id.0),
            healthy: health.healthy,
            ready: world.is_ready(self.machine),
            members,
            connected: connected.map(|(id, _)| id.0).collect(),
        })
    }

    pub(crate) fn nodes(&self, world: &World, now: u64) -> Vec<NodeSeen> {
        let grace = world.numbers.node_grace;
        let seen = world.nodes(self.machine).into_iter().flatten().filter_map(|(name, node)| {
            Some(NodeSeen { ready: now <= node.heartbeat + grace, ..NodeSeen::blank(name.parse().ok()?) })
        });
        seen.collect()
    }
}

fn member(member: &k3s_model::cluster::Member) -> EtcdMember {
    let host = k3s_model::config::url_host(&member.peer_url);
    EtcdMember {
        id: member.id.0,
        name: member.name.clone(),
        peer: host.parse().ok(),
        learner: member.learner,
    }
}
