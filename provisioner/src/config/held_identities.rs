//! Finds the identities that a new file changes, and holds the old ones in the configuration in force.

use super::checked::{Config, MachineConfig};
use super::identity::{IdentityChange, NodeIdentity};
use muster_protocol::ids::{NodeName, Role};

/// The machines to which `new` gives another identity. A new name with one of its MAC addresses renames a machine.
pub fn find_identity_changes(old: &Config, new: &Config) -> Vec<IdentityChange> {
    find_linked_identity_changes(old, new, |_| None)
}

/// The same, if `find_new_name` knows further renames.
pub fn find_linked_identity_changes<'a>(
    old: &Config,
    new: &Config,
    find_new_name: impl Fn(&NodeName) -> Option<&'a NodeName>,
) -> Vec<IdentityChange> {
    let mut changes: Vec<IdentityChange> = Vec::new();
    for was in &old.machines {
        let is_renamed = |entry: &&MachineConfig| {
            old.machine(&entry.name).is_none()
                && !changes.iter().any(|change| change.to.name == entry.name)
                && (entry.macs.iter().any(|mac| was.macs.contains(mac))
                    || find_new_name(&was.name) == Some(&entry.name)
                    || old.held_identity(&was.name).is_some_and(|held| held.to.name == entry.name))
        };
        let Some(entry) = new.machine(&was.name).or_else(|| new.machines.iter().find(is_renamed)) else {
            continue;
        };
        // A worker takes a new address when it boots, and any node a new prefix length.
        let moves_etcd = was.role == Role::Server && entry.ip() != was.ip();
        if entry.name != was.name || entry.role != was.role || moves_etcd {
            changes.push(IdentityChange { from: was.identity(), to: entry.identity() });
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

    /// Gives one machine the identity that the file declares, or a part of it. The rest stays held.
    #[must_use]
    pub fn release_identity(mut self, change: &IdentityChange) -> Self {
        self.swap_identity(&change.from, &change.to);
        self.held_identities.retain_mut(|held| {
            if held.from == change.from {
                held.from = change.to.clone();
            }
            held.from != held.to
        });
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
        let Some(machine) = self.machines.iter_mut().find(|it| it.identity() == *old) else {
            return false;
        };
        machine.name = new.name.clone();
        machine.role = new.role;
        machine.address = new.address;
        true
    }
}

impl MachineConfig {
    pub fn identity(&self) -> NodeIdentity {
        NodeIdentity { name: self.name.clone(), role: self.role, address: self.address }
    }
}
