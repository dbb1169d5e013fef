//! The installs that the store lacks because it is from a backup, and what `muster status` says about them.

use crate::config::checked::Config;
use crate::config::held_identities::find_linked_identity_changes;
use crate::config::identity::{IdentityChange, NodeIdentity};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::sync::SyncRequest;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// It has only declared names.
#[derive(Default)]
pub struct LaterInstalls {
    /// Admitted machines that run as another node than the store says.
    pub identities: BTreeMap<NodeName, LaterIdentity>,
    /// Keys that are not admitted, and run as this node.
    pub keys: BTreeMap<NodeName, LaterKey>,
}

pub struct LaterKey {
    pub key: Fingerprint,
    pub progress: LaterProgress,
}

impl LaterKey {
    pub fn new(key: Fingerprint, report: &SyncRequest) -> Self {
        let progress = match (&report.status.evidence.k3s, &report.server) {
            (Some(k3s), _) if k3s.unit == "active" => LaterProgress::Active,
            (_, Some(server)) if server.data.is_empty() => LaterProgress::BlankServer,
            _ => LaterProgress::Starting,
        };
        Self { key, progress }
    }
}

/// How far an install that the backup lacks has come, by its own word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaterProgress {
    /// It has no data of etcd.
    BlankServer,
    Starting,
    /// Its k3s runs, so the cluster has accepted its node password.
    Active,
}

#[derive(Debug, PartialEq, Eq)]
pub struct LaterIdentity {
    pub name: NodeName,
    pub role: Role,
    /// `None` if it can change without a reinstall.
    pub address: Option<Ipv4Addr>,
}

impl LaterIdentity {
    pub fn is(&self, declared: &NodeIdentity) -> bool {
        self.name == declared.name
            && self.role == declared.role
            && self.address.is_none_or(|address| declared.address.is_some_and(|it| it.address == address))
    }

    /// The part of a held change that this install has made, if that explains all of its identity. With `is_name_proven`, it
    /// may have a name that it got between the two.
    pub fn find_made_part(
        &self,
        IdentityChange { from, to }: &IdentityChange,
        is_name_proven: bool,
    ) -> Option<IdentityChange> {
        let made = [to.address, from.address]
            .map(|address| NodeIdentity { name: self.name.clone(), role: self.role, address })
            .into_iter()
            .find(|made| self.is(made))?;
        let is_declared = (is_name_proven || [&from.name, &to.name].contains(&&made.name))
            && [from.role, to.role].contains(&made.role);
        is_declared.then(|| IdentityChange { from: from.clone(), to: made })
    }
}

impl LaterInstalls {
    pub fn forget(&mut self, name: &NodeName, key: Fingerprint) {
        self.identities.remove(name);
        self.keys.retain(|_, it| it.key != key);
    }

    /// As `find_identity_changes`. A node that was renamed and replaced shares no MAC address with its old entry.
    pub fn find_changes(&self, old: &Config, new: &Config) -> Vec<IdentityChange> {
        find_linked_identity_changes(old, new, |was| self.identities.get(was).map(|later| &later.name))
    }

    /// `None` unless this key belongs to a later install of this node.
    pub fn find_progress(&self, name: &NodeName, key: Fingerprint) -> Option<LaterProgress> {
        self.keys.get(name).filter(|it| it.key == key).map(|it| it.progress)
    }

    /// Whether the reinstall that this change needs has happened already.
    pub fn has_made(&self, change: &IdentityChange) -> bool {
        self.identities.get(&change.from.name).is_some_and(|identity| identity.is(&change.to))
    }

    pub fn describe_identity(&self, declared: &NodeName) -> Option<Condition> {
        let LaterIdentity { name, role, address } = self.identities.get(declared)?;
        let at = address.map(|address| format!(" at {address}")).unwrap_or_default();
        let message = format!(
            "{declared} reports that it was reinstalled as the {role} `{name}`{at}, after the provisioner's backup"
        );
        Some(
            ConditionCode::ReinstallDue
                .because(message)
                .with_hint("if you did that, declare it so in cluster.toml and run muster apply"),
        )
    }

    /// How to admit this key without erasing its machine. That may have been replaced again since.
    pub fn find_approval(&self, name: &NodeName, key: Fingerprint) -> Option<String> {
        self.find_progress(name, key)
            .map(|_| format!("muster node approve {name} {key} --replace-key; otherwise turn it off"))
    }
}
