//! Permission to start k3s as a new member, and commands to a node's agent. Each has a fence and is used once.

use crate::agent_error::AgentError;
use crate::etcd::ClusterIdentity;
use crate::ids::{InstanceId, NodeName, Number};
use crate::keys::Fingerprint;
use crate::manifest::Versions;
use crate::signed::{Kind, Statement};
use crate::snapshot::FromSnapshot;
use crate::system::SystemId;
use crate::wire::{Growing, Wire};
use alloc::{string::String, vec::Vec};
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Rises with every lock. A k3s gate that knows a higher one refuses this grant.
    pub fence: Number,
    pub node: NodeName,
    pub key: Fingerprint,
    pub start: Start,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Start {
    /// Make the cluster. Given only once. After an interruption, only the disk that stored `nonce` may continue.
    /// `installation` is the order that installed the disk: a disk that replaced it must not use this grant.
    Init {
        #[serde(with = "crate::text")]
        nonce: [u8; 16],
        installation: Number,
    },
    /// Join through the first of these voters whose CA certificate matches.
    Join { identity: ClusterIdentity, voters: Vec<(NodeName, Ipv4Addr)> },
    /// Like `Init`, but the cluster is made from this snapshot, after all servers were lost.
    Restore {
        #[serde(with = "crate::text")]
        nonce: [u8; 16],
        installation: Number,
        from: FromSnapshot,
    },
}

impl Wire for Grant {
    type Form = Growing;
    const LEVEL: u8 = 2;
    fn level(&self) -> u8 {
        if matches!(self.start, Start::Restore { .. }) { 2 } else { 1 }
    }
}

impl Statement for Grant {
    const KIND: Kind = Kind::Grant;
    fn audience(&self) -> Option<(&NodeName, Fingerprint)> {
        Some((&self.node, self.key))
    }
    fn number(&self) -> Option<Number> {
        Some(self.fence)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// One number per command. The agent runs each command once and refuses lower numbers.
    pub fence: Number,
    pub node: NodeName,
    pub key: Fingerprint,
    pub action: Action,
    pub expires_at: u64,
    /// The only boot in which it may run. The node can then run it without saving its number. `None` up to release 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<InstanceId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Action {
    /// `k3s etcd-snapshot save`.
    Snapshot {
        name: String,
    },
    /// Server-side apply of an add-on. The agent refuses everything that is not built into it.
    Apply {
        name: String,
        yaml: String,
    },
    /// Set a Node's declared labels and taints, and remove those that are no longer declared.
    Label {
        node: NodeName,
        labels: Vec<(String, String)>,
        taints: Vec<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        old_labels: Vec<(String, String)>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        old_taints: Vec<String>,
    },
    /// Cordon a Node and evict its pods. `force` also deletes pods that no controller starts again. The agent stops
    /// evicting when the provisioner no longer sends the command.
    Drain {
        node: NodeName,
        force: bool,
        /// Do not wait for evicted pods that the kubelet fails to end, because a later command kills them.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        skips_stuck_pods: bool,
    },
    Uncordon {
        node: NodeName,
    },
    /// Delete a Node object.
    DeleteNode {
        node: NodeName,
    },
    /// Hand etcd's leadership to this member. Only the leader can do it.
    MoveLeader {
        #[serde(with = "crate::text")]
        to: u64,
    },
    /// Remove a member of etcd, if it still has this name and address.
    RemoveMember {
        #[serde(with = "crate::text")]
        id: u64,
        name: Option<String>,
        peer: Option<Ipv4Addr>,
    },
    /// Compact etcd, defragment this member and clear its alarm NOSPACE. The member answers no request meanwhile.
    Defragment,
    /// Stop k3s on this machine. The k3s gate then refuses every start until `StartK3s`, also after a restart.
    StopK3s,
    StartK3s,
    /// Restart this machine. With `reinstall`, its next boot waits longer for an install order.
    Reboot {
        reinstall: bool,
    },
    /// End this node's pods whose volumes other pods may serve, before any node shuts down. With `local`, also those with a
    /// local volume. If there are any, k3s stays stopped until the next boot, or for a quarter of an hour.
    EndVolumeUsers {
        local: bool,
    },
    /// End this node's pods, and switch the machine off.
    ShutDown,
    /// Use the manifest's k3s and Kata, which are on the disk already, and restart k3s. Refused if the manifest names
    /// other versions.
    SwitchVersions {
        to: Versions,
    },
    /// Write this system beside the one that runs, and verify it. The node's next boot stays as it is.
    WriteSystem {
        to: SystemId,
        uki_bytes: u64,
    },
    /// Restart into the system that does not run, unless it has failed. If the node is not ready after `ready_within_s`, it
    /// goes back.
    SwitchSystem {
        to: SystemId,
        ready_within_s: u32,
    },
    /// Remove everything that adopting this machine has added to its system, and end with the agent itself.
    Leave,
    /// A command of a newer provisioner: the agent reports that it does not know it.
    #[serde(other)]
    Unknown,
}

impl Wire for Command {
    type Form = Growing;
}

impl Statement for Command {
    const KIND: Kind = Kind::Command;
    fn audience(&self) -> Option<(&NodeName, Fingerprint)> {
        Some((&self.node, self.key))
    }
    fn number(&self) -> Option<Number> {
        Some(self.fence)
    }
    fn expires_at(&self) -> Option<u64> {
        Some(self.expires_at)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandResult {
    pub fence: Number,
    /// Its output or its error, at most 2 KiB.
    pub outcome: Result<String, AgentError>,
}
