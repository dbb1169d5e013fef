//! The signed list of nodes and operators. Agents accept operators, and encrypt for other nodes, only by this list.

use crate::ids::{NodeName, Number, Role, words};
use crate::keys::PublicKey;
use crate::signed::{Kind, Statement};
use crate::wire::{Growing, Wire};
use alloc::{string::String, vec::Vec};
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub version: Number,
    /// The administrators.
    pub operators: Vec<Operator>,
    /// An older agent ignores this field, so it takes a reader for a stranger.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<Operator>,
    pub nodes: Vec<Member>,
    /// The address of the Kubernetes API that the servers move between them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vip: Option<Ipv4Addr>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    pub name: String,
    pub key: PublicKey,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub name: NodeName,
    pub key: PublicKey,
    pub role: Role,
    /// As declared, or as last seen.
    pub address: Option<Ipv4Addr>,
}

words!(
    /// What an operator may do.
    Access {
        Administrator = "administrator",
        /// May only see the status.
        Reader = "reader",
    }
);

impl Roster {
    pub fn find_access(&self, key: &PublicKey) -> Option<Access> {
        let is_in = |list: &[Operator]| list.iter().any(|operator| operator.key == *key);
        is_in(&self.operators)
            .then_some(Access::Administrator)
            .or(is_in(&self.readers).then_some(Access::Reader))
    }
}

impl Wire for Roster {
    type Form = Growing;
}

impl Statement for Roster {
    const KIND: Kind = Kind::Roster;
    fn number(&self) -> Option<Number> {
        Some(self.version)
    }
}
