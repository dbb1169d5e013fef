//! Decides what this node does next. Pure: the service observes the node, calls [`next`] and carries out the
//! actions.
//!
//! A new kind of action needs a variant of [`Action`], its condition in [`next`], and its execution in
//! `actions::carry_out`.

use crate::node::data_disks::DataDisksSeen;
use crate::node::k3s::gate::local::{LocalState, Refused};
use crate::node::k3s::gate::record::{DatastoreFiles, GateState};
use crate::node::k3s::gate::restore::is_old;
use crate::node::k3s::units::UnitState;
use crate::node::probe::NodeAnswer;
use crate::node::report::stages::BootStages;
use crate::node::report::system_disk::SystemDiskSeen;
use crate::node::report::usage::Usage;
use crate::node::report::volumes::DiskUse;
use crate::node::run::lease::node_ip::Restarts;
use crate::node::run::member::{self, MemberFacts};
use crate::node::run::prepare::{PrepareError, Prepared};
use crate::node::run::problems::{Problems, Topic};
use crate::node::run::retries::Retries;
use crate::node::run::sickness::SicknessWatch;
use muster_protocol::etcd::{
    DataFacts, GateRecord, NodeSeen, OtherMember, OwnMember, RunningDrain, SnapshotTaken,
};
use muster_protocol::gpu::GpuSeen;
use muster_protocol::health::Health;
use muster_protocol::ids::{Mac, Role};
use muster_protocol::quorum::QuorumWatch;
use muster_protocol::quorum::stop::{
    Clearance, K3sProcess, QuorumView, StopPurpose, StopRefusal, VoteWatch, may_stop,
};
use muster_protocol::status::{KataSeen, State, Status};
use muster_protocol::sync::{SyncReply, SyncRequest};
use std::net::Ipv4Addr;
use std::time::Duration;

/// k3s's first start waits at most this long for a clock that was checked.
const CLOCK_MS: u64 = 15_000;
/// How long a Node object that cannot be read again still counts.
const NODE_LIFETIME_MS: u64 = 45_000;
/// Even if restarts renew no certificates, there is only one a day.
const DAY_MS: u64 = 86_400_000;
/// Certificates with less time left are renewed even if nobody confirms the clock. The status warns ten days later.
const RENEW_WITHOUT_CLOCK_S: u64 = 70 * 86_400;
/// In their last week, a short pause of the API is better than their expiry.
const RENEW_WITHOUT_QUORUM_S: u64 = 7 * 86_400;
/// After so many rounds without a reply, a server no longer waits for the provisioner's permit to restart. Any stop
/// that was ordered before is over by then.
const PERMIT_ROUNDS: u8 = 100;
/// One event can give several servers a reason to restart. Each has a turn of this length, and begins in its first third.
const REPAIR_TURN_S: u64 = 45;
/// The pause between rounds while the node is changing.
const WORKING: Duration = Duration::from_secs(1);
/// Servers report more often,
/// because the provisioner needs reports that are at most 5 s old to change etcd's members.
const WORKER: Duration = Duration::from_secs(5);
const SERVER: Duration = Duration::from_secs(3);
/// The limit for a server's round and pause together. Rounds take seconds while the probes of a dead peer time out.
const SERVER_REPORT_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Save the gate's record, because this server became a member or its peers changed.
    SaveRecord(GateState),
    /// Add the CA's hash to the tokens, after k3s has made the CA on the first server.
    CompleteTokens,
    /// Save the stages of this boot.
    SaveTimeline,
    /// Install the files of Kata and k3s in the background.
    Install,
    RestartK3s(Clearance, &'static str),
    /// Stop k3s and move its data aside, because the cluster was restored from a snapshot since.
    Retire,
    /// Remove a grant that k3s did not need, so that its next start does not use it.
    RemoveGrant,
    StartK3s,
    /// Record the stage `joined`, which began with the start of k3s.
    Joined {
        started_ms: u64,
    },
}

/// What was observed. Lists that cannot be read in every round are kept from earlier ones.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    pub unit: UnitState,
    /// Whether the gate would let k3s start. `None` while k3s runs.
    pub gate: Option<Result<(), Refused>>,
    /// When k3s's certificates end, as Unix time.
    pub certificates_end: Option<u64>,
    /// How long they still last by the steady clock, which ignores jumps.
    pub certificates_left_s: Option<u64>,
    /// A restart of k3s would renew them, the gate allows it, and it is this node's turn.
    pub may_renew: bool,
    /// A command stopped k3s, and the gate refuses to start it.
    pub is_held: bool,
    pub(super) disk_use: DiskUse,
    pub(super) system_disk: SystemDiskSeen,
    pub(super) data_disks: DataDisksSeen,
    pub(super) gpu: Option<GpuSeen>,
    pub(super) health: Health,
    pub(super) usage: Usage,
    /// There is a grant for the gate.
    pub has_grant: bool,
    pub has_k3s: bool,
    /// The version that the unit starts. During an upgrade, the manifest names another one.
    pub installed_k3s: Option<String>,
    /// Kata's state, if it is installed.
    pub(super) kata: Option<KataSeen>,
    /// Kata's files have changed since they were installed.
    pub(super) is_kata_damaged: bool,
    pub(super) is_installing: bool,
    /// NTP or the provisioner confirmed the clock.
    pub clock_is_right: bool,
    pub address: Option<Ipv4Addr>,
    /// This node has no declared address, and k3s was started with another one than it has now.
    pub(super) has_outdated_node_ip: bool,
    /// A command of the provisioner is running. It may stop k3s.
    pub is_in_command: bool,
    pub(super) drains: Vec<RunningDrain>,
    /// The server's datastore. `None` on workers, and if the gate's record cannot be read.
    pub disk: Option<DatastoreFiles>,
    /// Read before any member list (see `record::record_and_data`).
    pub before: Option<(GateRecord, DataFacts)>,
    pub own: Option<OwnMember>,
    pub outside: Vec<OtherMember>,
    pub(super) vote: VoteWatch,
    pub newest_snapshot: Option<SnapshotTaken>,
    /// Whether the worker's load balancer reaches a server.
    pub balancer: Option<bool>,
    /// The Nodes in Kubernetes.
    pub nodes: Vec<NodeSeen>,
    /// Tells an empty list from an unknown one.
    pub(super) has_listed_nodes: bool,
    /// The RuntimeClasses in Kubernetes, if known.
    pub(super) runtime_classes: Option<Vec<String>>,
    /// This node's Node object, read through the load balancer or received from the provisioner.
    pub node_elsewhere: Option<NodeSeen>,
    /// The uptime at which that was last read.
    pub(super) node_read_ms: u64,
    /// The API works, and has no Node of this name.
    pub(super) is_node_missing: bool,
    /// Why etcd calls itself unhealthy.
    pub(super) etcd_complaint: Option<String>,
    /// Why k3s has exited lately, without text from its log.
    pub(super) crash_cause: Option<String>,
    pub(super) is_runtime_silent: bool,
    /// Another host that uses this node's address.
    pub(super) address_rival: Option<Mac>,
}

impl Seen {
    /// Call this in every round, with what the node itself has read from the API.
    pub fn note_own_node(&mut self, answer: NodeAnswer, now_ms: u64) {
        self.is_node_missing = answer == NodeAnswer::Missing;
        match answer {
            NodeAnswer::Found(node) => self.note_relayed_node(Some(node), now_ms),
            NodeAnswer::Unknown if now_ms.saturating_sub(self.node_read_ms) < NODE_LIFETIME_MS => {}
            NodeAnswer::Unknown | NodeAnswer::Missing => self.node_elsewhere = None,
        }
    }

    /// The provisioner's copy can be older than a deletion that this node has seen.
    pub fn note_relayed_node(&mut self, node: Option<NodeSeen>, now_ms: u64) {
        if node.is_some() && !self.is_node_missing {
            self.node_elsewhere = node;
            self.node_read_ms = now_ms;
        }
    }

    /// Call this after the probes of each round.
    pub fn follow_vote(&mut self, now_ms: u64) {
        let k3s = match self.unit.active.as_str() {
            _ if self.unit.is_down() || self.unit.will_restart => K3sProcess::Stopped,
            "activating" => K3sProcess::Starting,
            _ => K3sProcess::Running,
        };
        self.vote = self.vote.after(now_ms, k3s, self.own.as_ref(), &self.outside);
    }

    pub(super) fn quorum_view(&self, local: &LocalState) -> QuorumView {
        QuorumView {
            role: local.manifest.get().role,
            own: self.own.clone(),
            outside: self.outside.clone(),
            vote: self.vote,
        }
    }

    /// Whether this node may stop k3s or reboot now, for a trial, a revert or a repair.
    pub fn may_stop_for_change(&self, local: &LocalState) -> Result<Clearance, StopRefusal> {
        may_stop(&self.quorum_view(local), StopPurpose::Change)
    }

    /// Whether k3s runs, or a command may start it at any moment.
    pub(super) fn k3s_may_run(&self) -> bool {
        !self.unit.is_down() || self.is_in_command
    }
}

/// What is remembered between rounds.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// The uptime when the service started.
    pub(super) started_ms: u64,
    pub(super) timeline: BootStages,
    pub(super) problems: Problems,
    pub(super) sickness: SicknessWatch,
    /// The answer of `k3s --version`.
    pub k3s_version: Option<String>,
    /// The files of the current manifest are installed.
    pub has_files: bool,
    /// All files of Kata were verified once.
    pub(super) has_kata_files: bool,
    pub(super) install_at_ms: u64,
    pub(super) retries: Retries,
    pub(super) address_restarts: Restarts,
    pub tokens_complete: bool,
    pub wants_grant: bool,
    /// The provisioner has asked for it.
    pub shows_manifest: bool,
    /// This server asks the provisioner whether it may restart k3s for a reason of its own.
    pub wants_restart: bool,
    /// For how many more rounds it waits for that permit.
    pub(super) permit_rounds: u8,
    /// Other members no longer list this server, but its datastore still belongs to a member.
    pub is_removed: bool,
    pub(super) quorum: QuorumWatch,
    /// The gate's record in the last report that the provisioner answered.
    pub acknowledged: Option<GateRecord>,
    /// The pause between reports that the provisioner asked for.
    pub pause: Option<Duration>,
    pub was_ready: bool,
    pub(super) sequence: u64,
}

/// Decides the actions of one round, in the order in which they are carried out.
pub fn next(local: &LocalState, seen: &Seen, memory: &mut Memory, now_ms: u64) -> Vec<Action> {
    let mut actions = Vec::new();
    memory.wants_restart = false;
    memory.permit_rounds = memory.permit_rounds.saturating_sub(1);
    let restart =
        |purpose, why| may_stop(&seen.quorum_view(local), purpose).map(|it| Action::RestartK3s(it, why));
    if is_old(&local.saved, local.restored) {
        if seen.disk.is_some() {
            memory.wants_grant = false;
            return vec![Action::Retire];
        }
        // The kubelet remembers what the snapshot does not have, and it registers its Node only when it starts.
        if seen.unit.active == "active" && seen.balancer == Some(true) && !seen.is_held {
            return Vec::from_iter(restart(StopPurpose::Rejoin, "because the cluster was restored"));
        }
    }
    if let Some(disk) = &seen.disk {
        membership(local, seen, disk, memory, now_ms, &mut actions);
    }
    if seen.kata.is_some() && memory.timeline.kata_in_place_ms.is_none() {
        memory.timeline.kata_in_place_ms = Some(now_ms);
        actions.push(Action::SaveTimeline);
    }
    if !memory.has_files && !seen.is_installing && now_ms >= memory.install_at_ms {
        actions.push(Action::Install);
    }

    let is_active = seen.unit.active == "active";
    let is_stopped = seen.unit.is_down() || seen.unit.will_restart;
    // If k3s ran here before, it can start without the provisioner.
    let is_installed = memory.has_files || (local.saved.started && seen.has_k3s);
    let gate_wants_grant = matches!(&seen.gate, Some(Err(refused)) if refused.wants_grant);
    memory.wants_grant =
        is_installed && ((is_stopped && gate_wants_grant) || (memory.is_removed && !seen.has_grant));
    memory.wants_grant &= !seen.is_held;
    if seen.has_grant && memory.is_removed && !is_stopped {
        actions.extend(restart(StopPurpose::Rejoin, "to rejoin the cluster"));
    } else if seen.has_grant && is_active {
        actions.push(Action::RemoveGrant);
    }

    let purpose = find_due_renewal(seen, now_ms).filter(|_| is_active);
    let renewal = purpose.and_then(|purpose| restart(purpose, "to renew its certificates").ok());
    let needs_permit = purpose == Some(StopPurpose::Routine) && local.manifest.get().role == Role::Server;
    actions.extend(renewal.filter(|_| !needs_permit || memory.ask_to_restart()));
    if memory.address_restarts.is_due(needs_new_node_ip(local, seen), now_ms) {
        actions.extend(restart(StopPurpose::Change, "because the node's address has changed"));
    }
    if is_active {
        memory.problems.update(Topic::Gate, None);
    } else if is_installed
        && seen.unit.is_down()
        && let Some(gate) = &seen.gate
    {
        memory.problems.update(Topic::Gate, gate.as_ref().err().map(|refused| refused.why.clone()));
        // Certificates made with a wrong clock stay wrong. But without any time source, k3s must start.
        let clock_is_checked = seen.clock_is_right || now_ms.saturating_sub(memory.started_ms) >= CLOCK_MS;
        // Two servers that were removed could form their old cluster again. So they wait for a grant to rejoin.
        let is_cut_off = memory.is_removed && !seen.has_grant;
        if gate.is_ok() && clock_is_checked && !is_cut_off && !seen.data_disks.is_awaited {
            actions.push(Action::StartK3s);
        }
    } else if let Some(gate) = seen.gate.as_ref().filter(|_| seen.unit.will_restart && !gate_wants_grant) {
        memory.problems.update(Topic::Gate, gate.as_ref().err().map(|refused| refused.why.clone()));
    }

    let is_voter = seen.own.as_ref().is_some_and(|own| !own.learner && own.ready);
    if (is_voter || seen.balancer == Some(true))
        && !memory.timeline.has("joined")
        && let Some(started_ms) = memory.timeline.started_k3s_ms
    {
        actions.push(Action::Joined { started_ms });
    }
    actions
}

/// Whether k3s may restart now for a repair that nobody has ordered. Call this after [`next`].
pub fn may_restart_for_repair(
    local: &LocalState,
    seen: &Seen,
    memory: &mut Memory,
    unix_s: u64,
) -> Option<Clearance> {
    let manifest = local.manifest.get();
    let servers = &manifest.k3s.servers;
    let is_turn = servers.iter().position(|(name, _)| *name == manifest.node).is_none_or(|place| {
        unix_s / REPAIR_TURN_S % servers.len() as u64 == place as u64
            && unix_s % REPAIR_TURN_S < REPAIR_TURN_S / 3
    });
    let clearance = seen.may_stop_for_change(local).ok().filter(|_| !seen.is_in_command)?;
    (clearance != Clearance::QuorumRemains || is_turn && memory.ask_to_restart()).then_some(clearance)
}

/// A k3s with a wrong address may never finish starting, so it restarts then, too. A server never does: its address is
/// that of its etcd member.
fn needs_new_node_ip(local: &LocalState, seen: &Seen) -> bool {
    let runs = matches!(seen.unit.active.as_str(), "active" | "activating") && !seen.unit.will_restart;
    let is_worker = local.manifest.get().role == Role::Worker;
    seen.has_outdated_node_ip && is_worker && runs && !seen.is_held && !seen.is_in_command
}

/// How urgently k3s should restart for its certificates now. The less time they have left, the fewer conditions apply.
fn find_due_renewal(seen: &Seen, now_ms: u64) -> Option<StopPurpose> {
    let ends_within = |limit_s| seen.certificates_left_s.is_some_and(|left_s| left_s < limit_s);
    let is_due = seen.may_renew
        && seen.unit.since_ms.is_some_and(|since| now_ms.saturating_sub(since) > DAY_MS)
        && (seen.clock_is_right || ends_within(RENEW_WITHOUT_CLOCK_S));
    is_due.then(|| match ends_within(RENEW_WITHOUT_QUORUM_S) {
        true => StopPurpose::ExpiringCertificates,
        false => StopPurpose::Routine,
    })
}

/// Decides whether this server became an etcd member, or was removed.
fn membership(
    local: &LocalState,
    seen: &Seen,
    disk: &DatastoreFiles,
    memory: &mut Memory,
    now_ms: u64,
    actions: &mut Vec<Action>,
) {
    memory.quorum = memory.quorum.after(now_ms, &local.saved.record, seen.own.as_ref(), &seen.outside);
    let address = seen.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
    memory.is_removed = member::is_removed(&local.saved, disk, &seen.outside, address);
    let text = "this server was removed from the cluster; it needs a new grant";
    memory.problems.update(Topic::Member, memory.is_removed.then(|| text.into()));
    let Some(own) = &seen.own else { return };
    let node = &local.manifest.get().node;
    let facts = MemberFacts { node, address, disk, own, acknowledged: memory.acknowledged.as_ref() };
    let new = member::next(&local.saved, facts);
    let is_member = matches!(new, Ok(Some(_))) || matches!(local.saved.record, GateRecord::Member { .. });
    match new {
        Ok(Some(new)) => actions.push(Action::SaveRecord(new)),
        Ok(None) => memory.problems.update(Topic::Record, None),
        Err(why) => memory.problems.error(Topic::Record, &why),
    }
    if is_member && !memory.tokens_complete {
        actions.push(Action::CompleteTokens);
    }
}

impl Memory {
    /// Asks for the provisioner's permit with this round's report. Returns whether the wait for it is over.
    fn ask_to_restart(&mut self) -> bool {
        self.wants_restart = true;
        self.permit_rounds == 0
    }

    pub fn note_reply(&mut self, request: &SyncRequest, reply: &SyncReply) {
        self.shows_manifest = reply.wants_manifest;
        self.acknowledged = request.server.as_ref().map(|server| server.record.clone());
        self.permit_rounds =
            if request.wants_restart && !reply.postpones_restart { 0 } else { PERMIT_ROUNDS };
    }

    /// Notes how the installation of the current manifest's files ended. Returns a line for the console.
    pub(super) fn installed(&mut self, done: &Result<Prepared, PrepareError>, now_ms: u64) -> Option<String> {
        match done {
            Ok(prepared) => {
                self.problems.update(Topic::Files, None);
                self.retries = Retries::default();
                self.has_files = true;
                self.has_kata_files |= prepared.kata.is_some();
                self.problems.update(Topic::Version, prepared.waiting.first().cloned());
                None
            }
            Err(error) => {
                let chain: Vec<_> = anyhow::Chain::new(error).map(ToString::to_string).collect();
                let retry = self.retries.failed(error.step(), &chain);
                self.problems.error(Topic::Files, error);
                self.install_at_ms = now_ms + u64::try_from(retry.pause.as_millis()).unwrap_or(u64::MAX);
                retry.line
            }
        }
    }

    /// Retries a failed installation at once, because the provisioner answers again.
    pub(super) fn retry_now(&mut self) {
        if self.retries.reset() {
            self.install_at_ms = 0;
        }
    }

    /// Installs the files of a new manifest.
    pub fn install_again(&mut self) {
        self.has_files = false;
        self.k3s_version = None;
        self.retry_now();
    }

    /// Rises during a boot, even if the service restarts, because it is at least the uptime in milliseconds.
    pub(super) fn next_sequence(&mut self, uptime_ms: u64) -> u64 {
        self.sequence = uptime_ms.max(self.sequence + 1);
        self.sequence
    }

    /// The pause until the next round, which `took` so long. It is short while the node is changing, unless the machine
    /// is so slow that the rounds themselves would keep it busy.
    pub fn pause(&self, role: Role, status: &Status, is_busy: bool, took: Duration) -> Duration {
        let longest = match role {
            Role::Server => SERVER_REPORT_INTERVAL.saturating_sub(took).clamp(WORKING, SERVER),
            Role::Worker => WORKER,
        };
        let is_settled =
            [State::Ready, State::Degraded, State::Failed].iter().any(|state| status.state == *state);
        if !is_settled || status.step.is_some() || is_busy {
            return (took * 3).clamp(WORKING, longest);
        }
        self.pause.unwrap_or(longest).max(took * 3).clamp(Duration::from_millis(500), longest)
    }
}

#[cfg(test)]
mod tests;
