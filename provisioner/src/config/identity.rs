//! The keys of a machine's entry that only a reinstall can change: its name, its role, and a server's address.
//!
//! A node holds its old identity after a file with a new one was applied, because etcd, Kubernetes and its own agent still
//! know it by that. The configuration in force shows the old one until the node has left the cluster and runs the installer.

use super::checked::{Config, MachineConfig};
use muster_protocol::ids::{Cidr, NodeName, Role};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub name: NodeName,
    pub role: Role,
    pub address: Option<Cidr>,
}

impl NodeIdentity {
    fn of(machine: &MachineConfig) -> Self {
        Self { name: machine.name.clone(), role: machine.role, address: machine.address }
    }
}

/// A node that is installed as `from`, and declared as `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityChange {
    pub from: NodeIdentity,
    pub to: NodeIdentity,
}

impl IdentityChange {
    pub fn is_promotion(&self) -> bool {
        self.from.role == Role::Worker && self.to.role == Role::Server
    }

    pub fn is_demotion(&self) -> bool {
        self.from.role == Role::Server && self.to.role == Role::Worker
    }

    /// Whether this is the node's old or new name.
    pub fn has_name(&self, name: &NodeName) -> bool {
        self.from.name == *name || self.to.name == *name
    }

    /// What the node gets, such as "the name `nas` and the role server".
    pub fn describe(&self) -> String {
        let Self { from, to } = self;
        let address =
            to.address.map_or_else(|| "an address from DHCP".into(), |it| format!("the address {it}"));
        let parts = [
            (from.name != to.name).then(|| format!("the name `{}`", to.name)),
            (from.role != to.role).then(|| format!("the role {}", to.role)),
            (from.address != to.address).then_some(address),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" and ")
    }
}

/// The machines to which `new` gives another identity. A new name with one of its MAC addresses renames a machine.
pub fn find_identity_changes(old: &Config, new: &Config) -> Vec<IdentityChange> {
    let mut changes: Vec<IdentityChange> = Vec::new();
    for was in &old.machines {
        let is_renamed = |entry: &&MachineConfig| {
            old.machine(&entry.name).is_none()
                && !changes.iter().any(|change| change.to.name == entry.name)
                && (entry.macs.iter().any(|mac| was.macs.contains(mac))
                    || old.held_identity(&was.name).is_some_and(|held| held.to.name == entry.name))
        };
        let Some(entry) = new.machine(&was.name).or_else(|| new.machines.iter().find(is_renamed)) else {
            continue;
        };
        // A worker takes a new address when it boots.
        let moves_etcd = was.role == Role::Server && entry.address != was.address;
        if entry.name != was.name || entry.role != was.role || moves_etcd {
            changes.push(IdentityChange { from: NodeIdentity::of(was), to: NodeIdentity::of(entry) });
        }
    }
    changes
}

impl Config {
    /// Gives these machines of a parsed file their old identities.
    #[must_use]
    pub fn hold_identities(mut self, mut changes: Vec<IdentityChange>) -> Self {
        changes.retain(|change| self.swap_identity(&change.to, &change.from));
        Self { held_identities: changes, ..self }
    }

    /// Gives one machine the identity that the file declares.
    #[must_use]
    pub fn release_identity(mut self, change: &IdentityChange) -> Self {
        self.swap_identity(&change.from, &change.to);
        self.held_identities.retain(|held| held != change);
        self
    }

    /// Finds a held identity by the node's old or new name.
    pub fn held_identity(&self, name: &NodeName) -> Option<&IdentityChange> {
        self.held_identities.iter().find(|held| held.has_name(name))
    }

    /// The machines that the file declares as servers, including workers that are not promoted yet.
    pub fn future_servers(&self) -> impl Iterator<Item = &MachineConfig> {
        self.machines.iter().filter(|machine| {
            self.held_identity(&machine.name).map_or(machine.role, |held| held.to.role) == Role::Server
        })
    }

    /// Returns whether a machine had the identity `old`.
    fn swap_identity(&mut self, old: &NodeIdentity, new: &NodeIdentity) -> bool {
        let Some(machine) = self.machines.iter_mut().find(|it| NodeIdentity::of(it) == *old) else {
            return false;
        };
        machine.name = new.name.clone();
        machine.role = new.role;
        machine.address = new.address;
        true
    }
}
