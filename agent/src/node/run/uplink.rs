//! Finds the provisioner, sends it this node's reports and receives its replies, one request at a time.

use crate::clock::{unix_ms, uptime_ms};
use crate::net::find::{Beacons, ConnectionAttempts, Found};
use crate::node::adopted::boot_record;
use crate::node::k3s::gate::local::LocalState;
use crate::node::k3s::gate::registries::Registries;
use crate::node::k3s::pods;
use crate::node::k3s::token_store::{TokenError, system_rng};
use crate::node::run::accept;
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::node::run::round::{Memory, Seen};
use crate::node::run::time_sync::Sample;
use crate::state::Root;
use crate::talk::{Provisioner, TalkError};
use crate::tasks::Task;
use muster_protocol::etcd::ServerReport;
use muster_protocol::grant::CommandResult;
use muster_protocol::hello::Hello;
use muster_protocol::ids::{Number, Role};
use muster_protocol::inventory::Inventory;
use muster_protocol::keys::Fingerprint;
use muster_protocol::roster::Roster;
use muster_protocol::sealed::SealedBox;
use muster_protocol::signed::{Signed, Trust};
use muster_protocol::status::Status;
use muster_protocol::sync::{SyncReply, SyncRequest};
use muster_protocol::workloads::WorkloadReport;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// After this many failed requests, the service looks for another provisioner.
const MAX_FAILURES: u32 = 3;
/// Sealed tokens are sent again after this time, in case the provisioner has lost them.
const TOKENS_AGAIN_MS: u64 = 600_000;
/// The maximum number of recipients in one request, to limit its size.
const MAX_RECIPIENTS: usize = 64;
/// With more RuntimeClasses than this, none are reported, to limit the size of the request.
const MAX_CLASSES: usize = 256;

/// The connection to the provisioner.
#[derive(Default)]
pub(super) struct Uplink {
    pub(super) at: Option<SocketAddr>,
    http_port: u16,
    failures: u32,
    pub(super) attempts: ConnectionAttempts,
    talk: Option<Provisioner>,
    /// The newest delegation that this node has accepted. `talk` refuses older ones.
    delegation: u32,
    pub(super) asking: Task<Exchange>,
    /// The uptime when tokens for each recipient were last sent.
    tokens_sent_ms: BTreeMap<Fingerprint, u64>,
    /// The servers in the roster at the last report.
    known_servers: Vec<Fingerprint>,
    /// The hardware of an adopted machine, until the provisioner knows it. Others report it from the boot image.
    unsent_inventory: Option<Inventory>,
}

/// A request that ended, and the connection.
pub(super) struct Exchange {
    talk: Provisioner,
    request: SyncRequest,
    /// The nodes whose tokens were in the request.
    recipients: Vec<Fingerprint>,
    reply: Result<SyncReply, TalkError>,
    round_trip: Duration,
    /// The Unix time when the reply arrived.
    received_ms: u64,
}

impl Uplink {
    /// Begins with the `given` provisioner, or else with the one in the boot record.
    pub(super) fn new(node: &NodeState, given: Option<SocketAddr>) -> Self {
        let boot = &node.machine.boot;
        let unsent_inventory = boot.adopted.then(|| node.shared.inventory.clone());
        Self {
            at: given.or(boot.provisioner),
            http_port: boot.http_port,
            unsent_inventory,
            ..Self::default()
        }
    }

    /// Whether this provisioner is better than the current one: there is none, it does not answer, or its online key
    /// was replaced, for example because the provisioner was stolen.
    fn needs(&self, found: &Found) -> bool {
        self.failures >= MAX_FAILURES || self.at.is_none() || found.delegation > self.delegation
    }

    /// Handles a beacon. Connects to its sender if that provisioner is needed.
    pub(super) fn handle_beacon(&mut self, found: Found, root: &Root, local: &LocalState) {
        let known = root.numbers().map_or(0, |numbers| numbers.delegation);
        self.delegation = self.delegation.max(known);
        if self.needs(&found) {
            // The owner of a replaced key can repeat the new beacon. So the sender must have the key that signed it.
            self.attempts.begin(found, &local.trust, known.max(found.delegation), &local.key);
        }
    }

    /// Uses a provisioner that has proved its identity. Returns whether it has another address.
    pub(super) fn found(&mut self, found: Found) -> bool {
        if !self.needs(&found) {
            return false;
        }
        self.http_port = found.http.port();
        let is_new = self.at.replace(found.api) != Some(found.api);
        if is_new {
            tracing::info!(at = %found.api, "found a provisioner");
            self.talk = None;
        }
        is_new
    }

    /// The provisioner's port for artifacts.
    pub(super) fn artifacts(&self) -> Option<SocketAddr> {
        self.at.map(|at| SocketAddr::new(at.ip(), self.http_port))
    }

    /// Whether the last request failed.
    pub(super) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Whether a provisioner is known, and the last request did not fail.
    pub(super) fn is_answering(&self) -> bool {
        self.at.is_some() && !self.has_failed()
    }

    /// Sends a report, unless a request is under way or no provisioner is known. `backup` is the number of the backup
    /// that this node has a copy of.
    pub(super) fn report(
        &mut self,
        node: &mut NodeState,
        status: Status,
        results: Vec<CommandResult>,
        workloads: Option<WorkloadReport>,
        backup: Option<Number>,
        clock_offset_ms: Option<i64>,
    ) {
        if self.at.is_none() || self.asking.is_busy() {
            return;
        }
        let (root, local, memory) = (&node.root, &node.local, &mut node.memory);
        let Some(numbers) = memory.problems.check(Topic::Numbers, root.numbers()) else { return };
        let seen = numbers.seen();
        let registries = Registries::new(root, local);
        let (sealed_tokens, logins, recipients) = match node.shared.roster() {
            // Other nodes get tokens after this server's own ones are complete.
            Some(roster) if memory.tokens_complete => {
                self.note_new_servers(&roster);
                let sealed = self.sealed_tokens(root, local, &roster, uptime_ms());
                let (sealed_tokens, recipients) = sealed.unwrap_or_else(|error| {
                    memory.problems.error(Topic::Token, &error);
                    Default::default()
                });
                let logins = registries.for_others(&roster, &recipients);
                (sealed_tokens, memory.problems.check(Topic::Logins, logins).unwrap_or_default(), recipients)
            }
            Some(_) | None => Default::default(),
        };
        node.shared.set_newest(seen.newest());
        let mut nonce = [0; 16];
        let request = SyncRequest {
            status,
            seen,
            installed: node.machine.boot.order,
            server: server_report(root, local, &node.seen, memory, clock_offset_ms),
            wants_grant: memory.wants_grant,
            // After this report Kubernetes starts the pods elsewhere, so none may be left here.
            held: node.seen.is_held && node.seen.unit.is_down() && pods::left(root).is_empty(),
            prepared: memory.has_files.then(|| local.manifest.get().versions()),
            results,
            workloads,
            boxes: sealed_tokens,
            wants_restart: memory.wants_restart,
            manifest: memory.shows_manifest.then(|| root.load_manifest().ok().flatten()).flatten(),
            lacks_logins: registries.lacking().is_ok_and(|lacking| !lacking.is_empty()),
            logins,
            backup: Some(backup.unwrap_or_default()),
            clock_nonce: getrandom::fill(&mut nonce).is_ok().then_some(nonce),
        };
        let mac = node.machine.boot.mac;
        let hello = self.unsent_inventory.as_ref().map(|inventory| boot_record::hello(inventory, seen, mac));
        if let Err(error) = self.send(hello, request, recipients, local) {
            memory.problems.error(Topic::Provisioner, &error);
        }
    }

    /// `hello` goes first. Its answer is of no use to a node that runs.
    fn send(
        &mut self,
        hello: Option<Hello>,
        request: SyncRequest,
        recipients: Vec<Fingerprint>,
        local: &LocalState,
    ) -> Result<(), TalkError> {
        let Some(at) = self.at else { return Ok(()) };
        if request.seen.delegation != self.delegation {
            // The old connection would accept the replaced key again.
            (self.delegation, self.talk) = (request.seen.delegation, None);
        }
        let mut talk = match self.talk.take() {
            Some(talk) => talk,
            None => Provisioner::new(at, &local.trust, request.seen.delegation, &local.key)?,
        };
        self.asking = Task::start(async move {
            if let Some(hello) = &hello
                && let Err(error) = talk.hello(hello).await
            {
                tracing::debug!(%error, "no answer to hello");
            }
            let asked = Instant::now();
            let reply = talk.sync(&request).await;
            // Take the time here, because the loop may handle the reply later.
            let (round_trip, received_ms) = (asked.elapsed(), unix_ms());
            Exchange { talk, request, recipients, reply, round_trip, received_ms }
        });
        Ok(())
    }

    /// Notes how a request ended. Returns it with the reply and a measurement of the clock.
    pub(super) fn ended(
        &mut self,
        exchange: Exchange,
        trust: &Trust,
        now_ms: u64,
    ) -> Result<(SyncRequest, SyncReply, Option<Sample>), TalkError> {
        let Exchange { talk, request, recipients, reply, round_trip, received_ms } = exchange;
        if self.at == Some(talk.at()) {
            self.talk = Some(talk);
        }
        let reply = reply.inspect_err(|_| self.failures += 1)?;
        self.failures = 0;
        self.http_port = reply.http_port.unwrap_or(self.http_port);
        self.unsent_inventory = None;
        self.tokens_sent_ms.extend(recipients.into_iter().map(|print| (print, now_ms)));
        let said = request.clock_nonce.zip(reply.clock.as_ref());
        let said =
            said.and_then(|(nonce, clock)| accept::clock(trust, request.seen.delegation, nonce, clock));
        let round_trip = u64::try_from(round_trip.as_millis()).unwrap_or(u64::MAX);
        let clock = said.and_then(|said| Sample::new(said, round_trip, received_ms, now_ms));
        Ok((request, reply, clock))
    }

    /// A worker that becomes a server keeps its key, and needs the server token at once.
    fn note_new_servers(&mut self, roster: &Roster) {
        let servers = roster.nodes.iter().filter(|node| node.role == Role::Server);
        let servers: Vec<_> = servers.map(|node| node.key.fingerprint()).collect();
        self.tokens_sent_ms.retain(|key, _| !servers.contains(key) || self.known_servers.contains(key));
        self.known_servers = servers;
    }

    /// This server's tokens, sealed to other nodes, and their recipients.
    fn sealed_tokens(
        &self,
        root: &Root,
        local: &LocalState,
        roster: &Roster,
        now_ms: u64,
    ) -> Result<(Vec<Signed<SealedBox>>, Vec<Fingerprint>), TokenError> {
        let me = local.key.public().fingerprint();
        let due = |print: &Fingerprint| {
            self.tokens_sent_ms.get(print).is_none_or(|at| now_ms.saturating_sub(*at) >= TOKENS_AGAIN_MS)
        };
        let nodes = roster.nodes.iter().map(|node| node.key.fingerprint());
        let recipients: Vec<_> = std::iter::once(local.trust.recovery.fingerprint())
            .chain(nodes)
            .filter(|print| *print != me && due(print))
            .take(MAX_RECIPIENTS)
            .collect();
        if recipients.is_empty() {
            return Ok((Vec::new(), recipients));
        }
        let wanted = |print| recipients.contains(&print);
        let sealed = local.tokens(root).for_others(roster, &wanted, &mut system_rng())?;
        Ok((sealed, recipients))
    }
}

/// What a server tells the provisioner about etcd and Kubernetes.
fn server_report(
    root: &Root,
    local: &LocalState,
    seen: &Seen,
    memory: &Memory,
    clock_offset_ms: Option<i64>,
) -> Option<ServerReport> {
    if local.manifest.get().role != Role::Server {
        return None;
    }
    let (record, data) = seen.before.clone()?;
    Some(ServerReport {
        data,
        granted: local.granted(root, &record),
        record,
        unit: seen.unit.active.clone(),
        own: seen.own.clone(),
        outside: seen.outside.clone(),
        newest_snapshot: seen.newest_snapshot.clone(),
        clock_offset_ms,
        k3s_version: memory.k3s_version.clone(),
        nodes: seen.nodes.clone(),
        runtime_classes: seen.runtime_classes.clone().filter(|names| names.len() <= MAX_CLASSES),
        drains: Some(seen.drains.clone()),
    })
}

/// Receives beacons in the background. If the port is taken, only the provisioner found by PID 1 is used.
pub(super) fn listen_for_beacons(trust: Trust) -> (Task<()>, mpsc::Receiver<Found>) {
    let (tell, heard) = mpsc::channel(4);
    let beacons = match Beacons::listen(Ipv4Addr::UNSPECIFIED) {
        Ok(beacons) => beacons,
        Err(error) => {
            tracing::warn!(%error, "cannot listen for a provisioner on 7480/udp");
            return (Task::default(), heard);
        }
    };
    let listener = Task::start(async move {
        while let Ok(found) = beacons.next(&trust, 0).await {
            if tell.send(found).await.is_err() {
                return;
            }
        }
    });
    (listener, heard)
}
