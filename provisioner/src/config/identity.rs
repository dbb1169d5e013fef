//! The keys of a machine's entry that only a reinstall can change: its name, its role, and a server's address.
//!
//! A node holds its old identity after a file with a new one was applied, because etcd, Kubernetes and its own agent still
//! know it by that. The configuration in force shows the old one until the node has left the cluster and runs the installer.

use muster_protocol::ids::{Cidr, NodeName, Role};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub name: NodeName,
    pub role: Role,
    pub address: Option<Cidr>,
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
