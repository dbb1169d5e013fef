//! One install or adoption: its files, and what a reboot loses.

/// Carries out the provisioner's commands.
mod commands;
/// What the agent sees of k3s and etcd.
mod probes;
/// One round of the node service.
mod round;
/// The two systems on a disk.
pub(crate) mod systems;
/// systemd, and the gate before each start of k3s.
mod unit;
/// Reports and replies, on a network that may lose, delay and repeat them.
pub(super) mod uplink;

use super::Site;
use super::machine::blank_machine::blank_machine;
use super::machine::{Power, lease, mac};
use super::service::TRUST;
use super::workloads::Applier;
use k3s_model::world::{Server, World};
use muster_agent::node::boot_info::{MachineInfo, unknown_boot};
use muster_agent::node::k3s::gate::local::LocalState;
use muster_agent::node::k3s::gate::record::GateState;
use muster_agent::node::run::commands::log::CommandLog;
use muster_agent::node::run::round::{Memory, Seen};
use muster_agent::node::run::trial_runner::TrialRunner;
use muster_agent::settings_trial::{LanContact, SettingsTrials};
use muster_agent::state::Numbers;
use muster_protocol::grant::{Command, Grant};
use muster_protocol::ids::{Arch, InstanceId, NodeName, Number, Role};
use muster_protocol::keys::{PublicKey, SecretKey};
use muster_protocol::manifest::{Manifest, Versions};
use muster_protocol::marker::Marker;
use muster_protocol::roster::Roster;
use muster_protocol::signed::Verified;
use muster_protocol::staged::{StagedSettings, TrialVerdict};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use systems::Systems;
use unit::Unit;
use uplink::Uplink;

/// A value with this in it does harm. A module or sysctl crashes the machine, a network file cuts it off, a proxy does
/// not answer, and an argument keeps k3s from starting.
pub(super) const FATAL: &str = "fatal";
/// With such an argument, k3s and etcd run, but the Node is not Ready.
pub(super) const FATAL_FOR_KUBELET: &str = "fatal-kubelet";

#[derive(Clone)]
pub(crate) struct Node {
    pub(super) slot: Server,
    /// Its machine.
    pub(super) at: usize,
    pub(crate) key: PublicKey,
    pub(crate) local: LocalState,
    /// Unlike that of `local`, it includes the settings that have failed.
    pub(super) signed: Verified<Manifest>,
    pub(super) numbers: Numbers,
    pub(super) roster: Option<Roster>,
    /// `None` if it was adopted.
    pub(super) marker: Option<Marker>,
    pub(super) trials: Option<SettingsTrials>,
    pub(crate) systems: Systems,
    /// What starts next.
    pub(crate) version: Versions,
    downloaded: Option<Versions>,
    has_token: bool,
    /// It has made a Node, and Muster has never deleted that.
    pub(super) is_registered: bool,
    was_deleted: bool,
    pub(super) is_held: bool,
    /// The manifest with which k3s was last started.
    k3s_manifest: Option<Number>,
    pub(super) certificates_end: Option<u64>,
    snapshot_taken: Option<u64>,
    /// k3s does not start without this argument.
    pub(crate) needs_argument: Option<String>,
    info: MachineInfo,
    pub(super) run: Run,
}

/// What a reboot loses.
#[derive(Clone, Default)]
pub(super) struct Run {
    pub(super) is_on: bool,
    pub(super) uptime_ms: u64,
    next_round: u64,
    pub(super) seen: Seen,
    memory: Memory,
    /// `None` in an older agent.
    runner: Option<TrialRunner>,
    log: CommandLog,
    pub(super) applier: Applier,
    pub(super) uplink: Uplink,
    pub(super) unit: Unit,
    /// The version and the arguments of the running k3s.
    pub(super) k3s: (String, Vec<String>),
    grant: Option<Grant>,
    is_revert_due: bool,
    is_held_until_boot: bool,
    contact: LanContact,
    /// What this round has asked systemd for.
    restarts_k3s: Option<&'static str>,
    reboots: Option<&'static str>,
    /// A command that stops this node, and when it is ready to.
    pub(super) stop: Option<(u64, Command)>,
    pub(super) is_working: bool,
    pub(super) has_fatal_network: bool,
    pub(super) has_hung_kubelet: bool,
    pub(super) fails_next_probe: bool,
    pub(super) is_k3s_on_old_port: bool,
}

impl Node {
    pub(crate) fn manifest(&self) -> &Manifest {
        self.local.manifest.get()
    }

    pub(super) fn name(&self) -> &NodeName {
        &self.manifest().node
    }

    pub(super) fn role(&self) -> Role {
        self.manifest().role
    }

    pub(super) fn address(&self) -> Ipv4Addr {
        self.info.boot.address.map_or(lease(self.at), |cidr| cidr.address)
    }

    fn arguments(&self) -> impl Iterator<Item = &String> {
        self.manifest().k3s.shared.iter().flat_map(|(_, values)| values)
    }

    pub(crate) fn has_argument(&self, argument: &str) -> bool {
        self.arguments().any(|it| it == argument)
    }

    pub(super) fn is_on_trial(&self) -> bool {
        self.systems.is_on_trial()
            || self.run.runner.as_ref().is_some_and(|it| it.verdict(self) == TrialVerdict::Trying)
    }

    pub(super) fn has_permit(&self) -> bool {
        self.run.runner.as_ref().is_some_and(|it| it.permitted_at_ms.is_some())
    }

    /// As `Root::manifest`.
    fn read_manifest(&mut self) {
        self.local.manifest = self.signed.clone();
        if let Some(trials) = self.trials.as_ref().filter(|_| !self.systems.has_old_agent()) {
            self.local
                .manifest
                .revert_to(trials.usable(StagedSettings::of(self.signed.get()), self.signed.get().role));
        }
    }

    pub(super) fn go_down(&mut self, world: &mut World) {
        world.kill(self.slot, world.now());
        self.systems.stop();
        self.run = Run::default();
    }
}

pub(super) fn list_fatal_values(settings: &StagedSettings) -> BTreeSet<String> {
    let arguments = settings.shared_options.iter().flat_map(|(_, values)| values);
    let host = settings.modules.iter().chain(settings.sysctls.keys()).chain(settings.network_files.keys());
    arguments
        .chain(host)
        .chain(&settings.image_pulls.proxy)
        .filter(|it| it.contains(FATAL))
        .cloned()
        .collect()
}

impl Site {
    pub(super) fn add_node(
        &mut self,
        at: usize,
        key: SecretKey,
        signed: Verified<Manifest>,
        marker: Option<Marker>,
    ) -> usize {
        let manifest = signed.get();
        self.check_settings(manifest, None);
        let address = manifest.network.address.map_or(lease(at), |cidr| cidr.address);
        let mut boot = unknown_boot(&blank_machine(0, mac(at)).inventory);
        (boot.order, boot.adopted) = (marker.as_ref().map(|it| it.order), marker.is_none());
        self.nodes.push(Node {
            slot: self.world.add_machine(manifest.node.as_str(), &address.to_string()),
            at,
            key: key.public(),
            local: LocalState {
                trust: TRUST.clone(),
                key,
                manifest: signed.clone(),
                servers: Vec::new(),
                saved: GateState::default(),
                restored: Number::default(),
                installation: boot.order.unwrap_or_default(),
                firmware_key: None,
                moved_to: None,
            },
            numbers: Numbers { manifest: signed.accepted(), ..Numbers::default() },
            roster: None,
            trials: None,
            systems: Systems::installed(marker.as_ref().map(|it| it.summary().image)),
            marker,
            version: manifest.versions(),
            signed,
            downloaded: None,
            has_token: false,
            is_registered: false,
            was_deleted: false,
            is_held: false,
            k3s_manifest: None,
            certificates_end: None,
            snapshot_taken: None,
            needs_argument: None,
            info: MachineInfo { boot, arch: Arch::X86_64 },
            run: Run::default(),
        });
        self.nodes.len() - 1
    }

    pub(super) fn start_node(&mut self, id: usize) {
        let node = &mut self.nodes[id];
        let machine = &mut self.machines[node.at];
        machine.power = Power::Node(id);
        node.marker.iter_mut().for_each(|marker| marker.reinstall_pending = false);
        node.systems.start();
        node.read_manifest();
        node.local.firmware_key =
            Some(machine.firmware_key.public()).filter(|key| *key != node.key).map(|key| key.fingerprint());
        node.info.boot.boot = InstanceId((self.now + id as u64).to_le_bytes());
        node.info.boot.address = node.manifest().network.address.filter(|_| !machine.is_clone);
        self.world.set_address(node.slot, &node.address().to_string());
        let runner =
            (!node.systems.has_old_agent()).then(|| TrialRunner::start(&node.local, node.trials.clone(), 0));
        node.run = Run { is_on: true, runner, ..Run::default() };
    }

    /// Call this once a second.
    pub(super) fn run_node(&mut self, id: usize) {
        self.nodes[id].run.uptime_ms += 1_000;
        self.stop_if_due(id);
        if self.nodes[id].run.is_on {
            self.supervise(id);
            self.continue_job(id);
            self.deliver_late_messages(id);
            if self.now >= self.nodes[id].run.next_round {
                self.run_round(id);
            }
        }
    }

    /// The service stops cleanly, so an open trial starts over.
    fn shut_down(&mut self, id: usize) {
        let node = &mut self.nodes[id];
        node.trials = node.run.runner.take().and_then(TrialRunner::stop).or(node.trials.take());
        self.switch_off(self.nodes[id].at);
    }
}
