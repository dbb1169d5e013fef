//! systemd with k3s's unit, and the gate before each start.

use super::{FATAL, FATAL_FOR_KUBELET, Node};
use crate::site::Site;
use crate::site::calendar::DAY_S;
use crate::site::owner::requests::NEEDS_PATCH;
use k3s_model::config::Config;
use k3s_model::ids::CaHash;
use k3s_model::token::Token;
use k3s_model::world::World;
use muster_agent::node::k3s::gate::decide::{Allowed, ServerFacts, StartMode, decide};
use muster_agent::node::k3s::gate::local::Refused;
use muster_agent::node::k3s::gate::record::GateState;
use muster_agent::node::k3s::gate::refusal::GateRefusal;
use muster_agent::node::k3s::gate::{GateError, restore};
use muster_agent::node::k3s::units::UnitState;
use muster_protocol::etcd::NodeSeen;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Role;
use std::net::Ipv4Addr;

/// `RestartSec` of the unit.
const RESTART_MS: u64 = 5_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Unit {
    #[default]
    Inactive,
    /// It starts at this time.
    Due(u64),
    Starting,
    /// Since this uptime.
    Active(u64),
}

impl Unit {
    pub(super) fn show(self) -> UnitState {
        let (active, since_ms) = match self {
            Self::Inactive => ("inactive", None),
            Self::Due(_) | Self::Starting => ("activating", None),
            Self::Active(since_ms) => ("active", Some(since_ms)),
        };
        UnitState {
            active: active.into(),
            will_restart: matches!(self, Self::Due(_)),
            since_ms,
            ..UnitState::default()
        }
    }

    pub(crate) fn runs(self) -> bool {
        matches!(self, Self::Starting | Self::Active(_))
    }
}

impl Node {
    pub(super) fn ask_gate(&self, world: &World) -> Result<Allowed, Refused> {
        let refused = |why: GateRefusal| Refused {
            wants_grant: why.wants_grant(),
            why: Hinted::of_error(&why).one_line(),
        };
        let local = &self.local;
        if self.is_held || self.run.is_held_until_boot {
            return Err(Refused { why: Hinted::of_error(&GateError::Held).one_line(), wants_grant: false });
        }
        local.is_in_its_machine().map_err(refused)?;
        match self.role() {
            Role::Worker if !self.has_token => {
                Err(Refused { why: "it has no token".into(), wants_grant: false })
            }
            Role::Worker => {
                let to_save = GateState { started: true, fence: local.restored, ..GateState::default() };
                Ok(Allowed { mode: StartMode::Resume, to_save })
            }
            Role::Server if restore::is_old(&local.saved, local.restored) => {
                Err(refused(GateRefusal::BeforeRestore))
            }
            Role::Server => {
                let address = self.manifest().network.address.unwrap().address;
                if address != self.address() && local.saved.record == GateState::default().record {
                    return Err(refused(GateRefusal::OldAddress(self.address())));
                }
                let me = ServerFacts { name: self.name(), address, installation: local.installation };
                decide(me, &self.read_datastore(world), &local.saved, self.run.grant.as_ref())
                    .map_err(refused)
            }
        }
    }

    pub(crate) fn has_option_of_newer_k3s(&self) -> bool {
        let patch = |text: &str| text.split(['=', '+']).next()?.parse::<u8>().ok();
        self.arguments().any(|it| {
            it.strip_prefix(NEEDS_PATCH).and_then(patch)
                > self.version.k3s.strip_prefix("v1.36.").and_then(patch)
        })
    }

    /// k3s crashes.
    pub(crate) fn kill_k3s(&mut self, world: &mut World) {
        if self.run.unit.runs() {
            self.end_k3s(world, Unit::Due(world.now() + RESTART_MS));
        }
    }

    pub(super) fn end_k3s(&mut self, world: &mut World, then: Unit) {
        world.kill(self.slot, world.now());
        self.run.unit = then;
    }

    pub(crate) fn has_kubelet(&self) -> bool {
        matches!(self.run.unit, Unit::Active(_))
            && !self.run.has_hung_kubelet
            && !self.run.k3s.1.iter().any(|it| it.contains(FATAL))
    }
}

impl Site {
    pub(super) fn supervise(&mut self, id: usize) {
        let (node, world) = (&mut self.nodes[id], &mut self.world);
        let is_ready = match (node.run.unit, node.role()) {
            (Unit::Due(due), _) if due <= self.now => return self.start_k3s(id),
            (Unit::Inactive | Unit::Due(_), _) => false,
            (_, Role::Server) if !world.is_running(node.slot) => return node.kill_k3s(world),
            (_, Role::Server) => world.is_ready(node.slot),
            (_, Role::Worker) => self.now.is_multiple_of(5_000) && world.agent_heartbeat(node.slot, self.now),
        };
        if is_ready {
            if node.run.unit == Unit::Starting {
                node.run.unit = Unit::Active(node.run.uptime_ms);
            }
            let object = self.objects.entry(node.name().clone()).or_insert_with(|| NodeSeen {
                taints: node.manifest().taints.clone(),
                cordoned: Some(false),
                ..NodeSeen::blank(node.name().clone())
            });
            object.kubelet_version.clone_from(&node.run.k3s.0);
            node.is_registered = !node.was_deleted;
            object.ready = node.has_kubelet();
        }
    }

    fn start_k3s(&mut self, id: usize) {
        let (now, unix_s) = (self.now, self.service.clock().unix());
        let node = &mut self.nodes[id];
        (node.run.unit, node.run.is_revert_due) = (Unit::Due(now + RESTART_MS), false);
        let Ok(Allowed { mode, to_save }) = node.ask_gate(&self.world) else { return };
        let Some(config) = self.configure(id, &mode) else { return };
        let (node, world) = (&mut self.nodes[id], &mut self.world);
        (node.local.saved, node.k3s_manifest, node.run.grant) = (to_save, Some(node.manifest().number), None);
        if let StartMode::Join { archive: true, .. } = mode {
            world.move_db_aside(node.slot, now);
        }
        if let Some(trials) = node.trials.as_ref().filter(|_| !node.systems.has_old_agent()) {
            node.local.keep_options_until_switch(&node.version.k3s, trials);
        }
        node.run.k3s = (node.version.k3s.clone(), node.arguments().cloned().collect());
        let fails = node.systems.is_bad()
            || node.has_option_of_newer_k3s()
            || node.arguments().any(|it| it.contains(FATAL) && !it.contains(FATAL_FOR_KUBELET))
            || node.needs_argument.as_ref().is_some_and(|needed| !node.has_argument(needed));
        node.read_manifest();
        if fails {
            return;
        }
        node.run.is_k3s_on_old_port = false;
        node.run.unit = Unit::Starting;
        let lasting = node.certificates_end.filter(|end| *end > unix_s + 120 * DAY_S);
        node.certificates_end = lasting.or(Some(unix_s + 365 * DAY_S));
        if let StartMode::Restore(from) = &mode {
            world.restore(node.slot, from.bytes as usize, now);
            self.applied = self.applied_in_snapshots[&(from.bytes as usize)].clone();
        }
        if node.role() == Role::Server {
            world.start(node.slot, config, now);
        }
    }

    /// `None` if no voter of the grant answers with the right CA.
    fn configure(&self, id: usize, mode: &StartMode) -> Option<Config> {
        let url = |address: &Ipv4Addr| format!("https://{address}:6443");
        Some(match mode {
            StartMode::Init { .. } => Config { cluster_init: true, ..Config::default() },
            StartMode::Restore(_) => Config::default(),
            StartMode::Resume => {
                Config { server: self.nodes[id].local.saved.peers.first().map(url), ..Config::default() }
            }
            StartMode::Join { identity, voters, .. } => {
                let (_, address) =
                    voters.iter().find(|(_, at)| self.probe_other(id, *at).ca == Some(identity.ca))?;
                let token = Token {
                    ca: Some(CaHash(identity.ca.0)),
                    user: Some("server".into()),
                    password: "sealed".into(),
                };
                Config { server: Some(url(address)), token: Some(token), ..Config::default() }
            }
        })
    }
}
