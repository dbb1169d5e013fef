//! What a server's agent reports about etcd: its own disk, its own member, and the other members as seen from outside.
//!
//! Only facts. The provisioner decides what they mean (docs/cluster.md).

use crate::agent_error::AgentError;
use crate::ids::{Digest, NodeName, Number};
use alloc::{string::String, vec::Vec};
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

/// Identifies a cluster. Both fields are needed: in a test, two clusters shared one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// SHA-256 of the CA certificates at `/cacerts`.
    pub ca: Digest,
    #[serde(with = "crate::text")]
    pub cluster_id: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdMember {
    #[serde(with = "crate::text")]
    pub id: u64,
    /// `<node>-<8 hex>`; `None` for a member that has not started.
    pub name: Option<String>,
    pub peer: Option<Ipv4Addr>,
    pub learner: bool,
}

impl EtcdMember {
    /// The node's name, without the suffix of k3s. Do not compare prefixes: `mini-pc-1` is a prefix of `mini-pc-10`.
    pub fn node(&self) -> Option<&str> {
        let (node, suffix) = self.name.as_deref()?.rsplit_once('-')?;
        (suffix.len() == 8 && suffix.bytes().all(|c| c.is_ascii_hexdigit())).then_some(node)
    }
}

/// What the k3s gate saved before k3s last started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum GateRecord {
    /// k3s never ran here under muster.
    Fresh,
    Initialising {
        #[serde(with = "crate::text")]
        nonce: [u8; 16],
    },
    Joining {
        fence: Number,
    },
    Member {
        identity: ClusterIdentity,
        name: String,
        address: Ipv4Addr,
    },
}

/// What is in k3s's `server/db`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFacts {
    /// The directory `db/etcd/member/wal` exists; k3s does not check its contents.
    pub wal: bool,
    pub tombstone: bool,
    /// SQLite's `db/state.db`.
    pub state_db: bool,
}

impl DataFacts {
    pub fn is_empty(&self) -> bool {
        !self.wal && !self.tombstone && !self.state_db
    }
}

/// What one server's agent sees at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    pub data: DataFacts,
    pub record: GateRecord,
    /// The fence of a grant that is stored here, or that was used after `record` was read. The start that it allows may
    /// have begun or may begin at any moment, whatever the provisioner knows.
    pub granted: Option<Number>,
    /// systemd's ActiveState of k3s.
    pub unit: String,
    /// `None`: etcd does not answer on loopback.
    pub own: Option<OwnMember>,
    pub outside: Vec<OtherMember>,
    pub newest_snapshot: Option<SnapshotTaken>,
    pub clock_offset_ms: Option<i64>,
    pub k3s_version: Option<String>,
    /// The Node objects that this server's API shows; empty if it does not answer.
    pub nodes: Vec<NodeSeen>,
    /// Names of the RuntimeClasses in the cluster; `None` if not known.
    pub runtime_classes: Option<Vec<String>>,
    /// The drains that this server runs. `None`: an older agent, which cannot stop a drain either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drains: Option<Vec<RunningDrain>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningDrain {
    /// The fence of its command.
    pub fence: Number,
    /// The pods and budgets that it waits for, in one line. `None`: not known.
    pub waits_for: Option<String>,
}

impl ServerReport {
    /// A server on which k3s never ran and whose clock is right. Tests and simulations change what they need.
    pub fn blank() -> Self {
        Self {
            data: DataFacts::default(),
            record: GateRecord::Fresh,
            granted: None,
            unit: "inactive".into(),
            own: None,
            outside: Vec::new(),
            newest_snapshot: None,
            clock_offset_ms: Some(0),
            k3s_version: None,
            nodes: Vec::new(),
            runtime_classes: None,
            drains: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnMember {
    pub identity: Option<ClusterIdentity>,
    #[serde(with = "crate::text")]
    pub member_id: u64,
    pub learner: bool,
    /// `None`: no leader.
    #[serde(with = "crate::text")]
    pub leader: Option<u64>,
    /// It takes part in a quorum. Up to release 0.4.0, this is also false if etcd is full.
    pub healthy: bool,
    /// etcd has the alarm NOSPACE: it votes and reads, but refuses writes.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_full: bool,
    /// `/readyz` answered "ok".
    pub ready: bool,
    /// The linearizable list from `/db/info`; `Err` has etcd's own message.
    pub members: Result<Vec<EtcdMember>, AgentError>,
    /// Peers that `etcd_network_active_peers` showed as connected twice, at least 5 s apart.
    #[serde(with = "crate::text")]
    pub connected: Vec<u64>,
}

impl OwnMember {
    /// Whether its API server works. That stays ready when it can no longer write.
    pub fn serves(&self) -> bool {
        self.ready && !self.is_full
    }
}

/// Another listed member, as this server sees it from outside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherMember {
    pub address: Ipv4Addr,
    /// Port 2380 answers with TLS.
    pub peer_port: bool,
    /// The CA that port 6443 shows; `None` if it does not answer.
    pub ca: Option<Digest>,
    pub members: Result<Vec<EtcdMember>, AgentError>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTaken {
    pub name: String,
    pub unix: u64,
}

/// The parts of a Node object that muster checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSeen {
    pub name: NodeName,
    pub ready: bool,
    /// As `key=value:Effect`, without those that Kubernetes itself sets and removes.
    pub taints: Vec<String>,
    pub labels: Vec<(String, String)>,
    pub kubelet_version: String,
    pub runtime_handlers: Vec<String>,
    /// `None`: read by an older agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cordoned: Option<bool>,
    /// The conditions for which Kubernetes keeps pods away, such as `DiskPressure`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pressures: Vec<String>,
    /// The message of its condition Ready, unless that is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_ready_reason: Option<String>,
}

impl NodeSeen {
    /// A ready one, and nothing else to say of it. Tests and simulations change what they need.
    pub fn blank(name: NodeName) -> Self {
        let (taints, labels, runtime_handlers) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            name,
            ready: true,
            taints,
            labels,
            kubelet_version: String::new(),
            runtime_handlers,
            cordoned: None,
            not_ready_reason: None,
            pressures: Vec::new(),
        }
    }
}
