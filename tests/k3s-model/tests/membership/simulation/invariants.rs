//! The rules that no history may break. They are checked after every step.

use super::node::Node;
use k3s_model::cluster::quorum;
use k3s_model::config::url_host;
use k3s_model::world::{Event, World};
use muster::cluster::record::Change;
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Number};
use std::collections::BTreeMap;
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A second cluster was made.
    TwoClusters { clusters: usize },
    /// Two servers join at the same time.
    TwoChanges { joining: Vec<String> },
    /// A lock was released while its holder was listed, but not yet a voter.
    ReleasedEarly { holder: String },
    /// The number of a lock is not higher than all numbers that nodes have accepted.
    NumberFell { had: Number, got: Number },
    /// A server was ordered to stop k3s or to leave etcd, while too few others were healthy.
    QuorumAtRisk { node: String, well: usize },
    /// The disk of a server was erased while it was still a member.
    WipedMember { node: String },
    /// A system with which a node did not become ready was tried again.
    BadSystemSpread { system: usize },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TwoClusters { clusters } => write!(f, "{clusters} clusters were made"),
            Self::TwoChanges { joining } => write!(f, "changes at once: {}", joining.join(", ")),
            Self::ReleasedEarly { holder } => {
                write!(f, "the lock was released while {holder} was listed and no voter")
            }
            Self::NumberFell { had, got } => write!(f, "a lock got number {got} after {had}"),
            Self::QuorumAtRisk { node, well } => {
                write!(f, "{node} was to leave while only {well} others were well")
            }
            Self::BadSystemSpread { system } => write!(f, "the bad system {system} was tried twice"),
            Self::WipedMember { node } => {
                write!(f, "the disk of {node} was erased, and it was still a member")
            }
        }
    }
}

/// Keeps what a check needs from earlier steps.
#[derive(Debug, Clone, Default)]
pub(crate) struct Watch {
    clusters: usize,
    highest: Number,
    /// When each server was last a healthy voter.
    well_at: BTreeMap<NodeName, u64>,
    now: u64,
    /// The voters in the newest list from a server with a quorum.
    voters: Vec<String>,
}

/// A report may be five seconds old, and takes up to two to arrive.
const EVIDENCE_MS: u64 = 8_000;

impl Watch {
    pub(crate) fn events(&mut self, events: &[Event]) -> Result<(), Violation> {
        self.clusters += events.iter().filter(|event| **event == Event::ClusterMade).count();
        if self.clusters > 1 {
            return Err(Violation::TwoClusters { clusters: self.clusters });
        }
        Ok(())
    }

    /// Compares the lock before and after one decision of the provisioner.
    pub(crate) fn turn(
        &mut self,
        before: Option<&Change>,
        after: Option<&Change>,
        world: &World,
        nodes: &[Node],
    ) -> Result<(), Violation> {
        if before.map(|lock| lock.fence) == after.map(|lock| lock.fence) {
            return Ok(());
        }
        if let Some(lock) = before
            && let Some(node) = nodes.iter().find(|node| node.server.name == lock.node)
            && is_changing(world, nodes, node)
        {
            return Err(Violation::ReleasedEarly { holder: lock.node.to_string() });
        }
        match after {
            Some(lock) if lock.fence <= self.highest => {
                Err(Violation::NumberFell { had: self.highest, got: lock.fence })
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn note_health(&mut self, world: &World, nodes: &[Node], now: u64) {
        self.now = now;
        for node in nodes {
            if world.is_ready(node.machine) && world.status(node.machine).is_some() {
                self.well_at.insert(node.server.name.clone(), now);
            }
            if let Ok(list) = world.member_list_as_seen_by(node.machine) {
                let voters = list.iter().filter(|member| !member.learner);
                self.voters = voters.filter_map(|member| member.name.clone()).collect();
            }
        }
    }

    /// Checks that a command does not take away a voter that the quorum needs.
    pub(crate) fn command(&self, to: &Node, action: &Action) -> Result<(), Violation> {
        let leaves = match action {
            Action::StopK3s | Action::SwitchVersions { .. } | Action::SwitchSystem { .. } => {
                to.server.name.clone()
            }
            Action::RemoveMember { name: Some(name), .. } => match name.rsplit_once('-') {
                Some((node, _)) => node.parse().unwrap(),
                None => return Ok(()),
            },
            _ => return Ok(()),
        };
        let recent = |(name, at): &(&NodeName, &u64)| **name != leaves && self.now - **at <= EVIDENCE_MS;
        let well = self.well_at.iter().filter(recent).count();
        let is_it = |name: &String| name.rsplit_once('-').is_some_and(|(node, _)| node == leaves.as_str());
        if self.voters.iter().any(is_it) && well < quorum(self.voters.len()) {
            return Err(Violation::QuorumAtRisk { node: leaves.to_string(), well });
        }
        Ok(())
    }

    /// A node accepted this grant, so no later lock may have its number. Numbers that no node has seen may come again.
    pub(crate) fn accepted(&mut self, fence: Number) {
        self.highest = self.highest.max(fence);
    }

    pub(crate) fn look(&self, world: &World, nodes: &[Node]) -> Result<(), Violation> {
        let joining: Vec<String> = nodes
            .iter()
            .filter(|node| world.waiting_text(node.machine).is_some() || is_learner(world, node))
            .map(|node| node.server.name.to_string())
            .collect();
        if joining.len() > 1 {
            return Err(Violation::TwoChanges { joining });
        }
        Ok(())
    }
}

/// Whether a server with a quorum lists this node now, but not yet as a started voter.
fn is_changing(world: &World, nodes: &[Node], node: &Node) -> bool {
    let address = node.server.address.to_string();
    nodes.iter().any(|by| {
        world.member_list_as_seen_by(by.machine).is_ok_and(|list| {
            let mut listed = list.iter().filter(|member| url_host(&member.peer_url) == address);
            listed.any(|member| member.learner || member.name.is_none())
        })
    })
}

fn is_learner(world: &World, node: &Node) -> bool {
    world.health(node.machine).is_some_and(|health| health.is_learner)
}
