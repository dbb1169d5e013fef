//! Keeps the right network files in effect, and pings the peers before and during a trial of new ones.

use crate::clock::uptime_ms;
use crate::detect::nics;
use crate::node::networkd::apply::AppliedNetwork;
use crate::node::networkd::inspect::{find_ineffective, read_complaints};
use crate::node::networkd::ping::ping_peers;
use crate::node::run::node_state::NodeState;
use crate::settings_trial::LanContact;
use crate::settings_trial::lan::{LanCheck, LanFault, LanPeer, Reach};
use crate::state::Root;
use muster_protocol::ids::Role;
use muster_protocol::manifest::Manifest;
use muster_protocol::networkd::NetworkFiles;
use std::net::{Ipv4Addr, SocketAddr};

/// How long systemd-networkd gets after a change. An earlier answer could still be due to the previous files.
const SETTLE_MS: u64 = 5_000;
/// How long a trial waits for a first peer, for example while the link comes up. Then it begins without one.
const BASELINE_TIMEOUT_MS: u64 = 60_000;
const RETRY_DELAY_MS: u64 = 10_000;

pub(super) struct NetworkWatch {
    applied: AppliedNetwork,
    changed_at_ms: u64,
    apply_error: Option<String>,
    /// `None` until the journal has been read after a change.
    complaints: Option<Vec<String>>,
    phase: NetworkPhase,
}

enum NetworkPhase {
    Idle,
    /// The proven files are in effect, and no peer has answered yet.
    AwaitingBaseline {
        since_ms: u64,
    },
    Trying(LanCheck),
    /// The trial is over, and no peer has answered since.
    Recovering(LanCheck),
}

impl NetworkWatch {
    pub(super) fn start(root: &Root) -> Self {
        let applied = AppliedNetwork::load(root);
        Self { applied, changed_at_ms: 0, apply_error: None, complaints: None, phase: NetworkPhase::Idle }
    }

    /// Call this in every round, before k3s may start. `on_trial` are files whose trial is recorded on the disk.
    pub(super) async fn follow(
        &mut self,
        node: &NodeState,
        proven: &NetworkFiles,
        on_trial: Option<&NetworkFiles>,
        provisioner: Option<SocketAddr>,
    ) {
        use NetworkPhase::{AwaitingBaseline, Idle, Recovering, Trying};
        self.phase = match (std::mem::replace(&mut self.phase, Idle), on_trial) {
            (Idle, Some(_)) => AwaitingBaseline { since_ms: uptime_ms() },
            (waiting @ AwaitingBaseline { .. }, Some(_)) => waiting,
            (Trying(check) | Recovering(check), Some(_)) => Trying(check),
            (Trying(check) | Recovering(check), None) if check.is_isolated() => Recovering(check),
            (_, None) => Idle,
        };
        if !matches!(self.phase, Trying(_)) {
            self.apply_files(&node.root, proven).await;
        }
        if let AwaitingBaseline { since_ms } = self.phase
            && self.has_settled()
        {
            let peers = list_peers(node, provisioner);
            let check = LanCheck::new(&peers, &ping_or_assume_silence(&peers).await);
            if check.has_baseline() || uptime_ms() >= since_ms + BASELINE_TIMEOUT_MS {
                self.phase = Trying(check);
            }
        }
        if let (Trying(_), Some(files)) = (&self.phase, on_trial) {
            self.apply_files(&node.root, files).await;
        }
        if !self.has_settled() {
            return;
        }
        if let Trying(check) | Recovering(check) = &mut self.phase {
            check.record_answers(&ping_or_assume_silence(&check.peers()).await);
        }
        if self.complaints.is_none() {
            self.complaints = Some(read_complaints(&node.root, &self.applied).await);
        }
    }

    async fn apply_files(&mut self, root: &Root, files: &NetworkFiles) {
        if self.applied.has_files(files) {
            self.apply_error = None;
        } else if self.apply_error.is_none() || uptime_ms() >= self.changed_at_ms + RETRY_DELAY_MS {
            tracing::info!(count = files.len(), "applying network files");
            let result = self.applied.replace_files(root, files).await;
            self.apply_error = result.err().map(|error| format!("cannot apply the network files: {error:#}"));
            self.apply_error.iter().for_each(|error| tracing::warn!("{error}"));
            self.changed_at_ms = uptime_ms();
            self.complaints = None;
            if let NetworkPhase::Trying(check) = &mut self.phase {
                check.forget_answers();
            }
        }
    }

    fn has_settled(&self) -> bool {
        self.changed_at_ms == 0 || uptime_ms() >= self.changed_at_ms + SETTLE_MS
    }

    pub(super) fn awaits_baseline(&self) -> bool {
        matches!(self.phase, NetworkPhase::AwaitingBaseline { .. })
    }

    /// Whether a trial has cut the node off from all its peers, and none has answered since.
    pub(super) fn is_isolated(&self) -> bool {
        matches!(&self.phase, NetworkPhase::Trying(check) | NetworkPhase::Recovering(check) if check.is_isolated())
    }

    /// `None` if no files are on trial, or if no peer can tell.
    pub(super) fn evaluate_lan(&self, was_working: bool) -> Option<Result<(), LanFault>> {
        let NetworkPhase::Trying(check) = &self.phase else { return None };
        let fault =
            self.apply_error.as_ref().map(|_| LanFault::NotApplied).or_else(|| check.find_fault(was_working));
        fault.map(Err).or(check.has_baseline().then_some(Ok(())))
    }

    /// A line for each file that is not in effect.
    pub(super) fn list_failures(&self, node: &NodeState) -> Vec<String> {
        let name = &node.local.manifest.get().node;
        match (&self.apply_error, &self.complaints) {
            (Some(error), _) => vec![format!("{error} (hint: muster node logs {name})")],
            (None, Some(complaints)) => {
                [complaints.clone(), find_ineffective(&node.root, &self.applied, name)].concat()
            }
            (None, None) => Vec::new(),
        }
    }
}

pub(super) async fn probe_lan_contact(node: &NodeState) -> LanContact {
    let nics = nics::read(node.root.as_path());
    let servers = list_other_servers(node.local.manifest.get());
    let (reaches_server, reaches_gateway) = tokio::join!(
        any_answers_ping(&node.root, &servers),
        any_answers_ping(&node.root, node.machine.boot.gateway.as_slice())
    );
    LanContact {
        // An adopted machine may use Wi-Fi.
        is_unplugged: !node.machine.boot.adopted && !nics.is_empty() && nics.iter().all(|nic| !nic.carrier),
        reaches_server: (!servers.is_empty()).then_some(reaches_server),
        reaches_gateway,
    }
}

/// Below another root, nothing is sent, so no test pings the network of its host.
pub(super) async fn any_answers_ping(root: &Root, hosts: &[Ipv4Addr]) -> bool {
    let peers: Vec<_> =
        hosts.iter().map(|&address| LanPeer { address, tcp_port: None, is_server: false }).collect();
    root.is_system() && ping_or_assume_silence(&peers).await.iter().any(|reach| *reach != Reach::Silent)
}

pub(super) fn list_other_servers(manifest: &Manifest) -> Vec<Ipv4Addr> {
    manifest
        .k3s
        .servers
        .iter()
        .filter(|(name, _)| *name != manifest.node)
        .map(|(_, address)| *address)
        .collect()
}

async fn ping_or_assume_silence(peers: &[LanPeer]) -> Vec<Reach> {
    ping_peers(peers).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot ping the other nodes");
        vec![Reach::Silent; peers.len()]
    })
}

fn list_peers(node: &NodeState, provisioner: Option<SocketAddr>) -> Vec<LanPeer> {
    let boot = &node.machine.boot;
    let mut peers: Vec<LanPeer> = Vec::new();
    let mut add = |address, tcp_port, is_server| {
        let is_own = boot.address.is_some_and(|own| own.address == address);
        if !is_own && peers.iter().all(|peer| peer.address != address) {
            peers.push(LanPeer { address, tcp_port, is_server });
        }
    };
    for member in node.shared.roster().into_iter().flat_map(|roster| roster.nodes) {
        if let Some(address) = member.address.filter(|_| member.name != node.local.manifest.get().node) {
            add(address, Some(muster_protocol::lan::PORT), member.role == Role::Server);
        }
    }
    if let Some(SocketAddr::V4(provisioner)) = provisioner {
        add(*provisioner.ip(), Some(provisioner.port()), false);
    }
    if let Some(gateway) = boot.gateway {
        add(gateway, None, false);
    }
    peers
}
