//! Parses `muster status -o json`, as far as tests need it. Every field may be missing: the tests decide whether
//! that is a fault.

use muster_protocol::condition::Condition;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    /// `provisioner`, or `lan` when the agents answered themselves.
    pub source: String,
    pub cluster: ClusterState,
    pub machines: Vec<Machine>,
    pub etcd: Option<Etcd>,
    pub stand_ins: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Machine {
    pub name: String,
    pub role: Option<String>,
    pub class: Class,
    pub architecture: Option<String>,
    pub address: Option<String>,
    pub state: Option<String>,
    pub step: Option<Step>,
    pub reasons: Vec<String>,
    pub conditions: Vec<Condition>,
    /// Copied to the report as it is.
    pub evidence: Value,
    pub versions: Value,
    pub taints: Vec<String>,
    pub stages: Vec<Stage>,
    pub stand_ins: Vec<String>,
    pub order: Option<Order>,
    /// What it goes through now: a join, a replacement, an upgrade.
    pub change: Option<Change>,
    pub system: Option<System>,
    pub last_seen_unix_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    pub state: String,
    /// The server that holds the lock on etcd's membership.
    pub lock: Option<String>,
    /// Why the provisioner makes no decisions.
    pub frozen: Option<String>,
    pub k3s: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Change {
    pub kind: String,
    pub phase: String,
    pub why: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct System {
    pub version: String,
}

/// The newest order to install it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Order {
    pub number: String,
    pub state: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Class {
    pub detected: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Step {
    pub step: String,
    pub done: u64,
    pub total: u64,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Stage {
    pub step: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_unix_ms: Option<u64>,
    pub ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Etcd {
    pub members: Vec<Member>,
    pub leader: Option<String>,
    pub cluster_id: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Member {
    pub name: Option<String>,
    /// Not in the lab's report.
    #[serde(skip_serializing)]
    pub id: String,
    pub learner: bool,
}

/// The parts of a machine's evidence that tests check.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Evidence {
    pub k3s: Option<K3s>,
    pub etcd: Option<EtcdSeen>,
    pub kata: Option<Kata>,
    pub node: Option<Node>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct K3s {
    pub version: String,
    pub unit: String,
    pub started_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct EtcdSeen {
    pub voter: bool,
    pub leader: Option<String>,
    pub cluster_id: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Kata {
    pub files: bool,
    pub handler: bool,
    pub in_place_ms: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    pub ready: bool,
    pub taints: Vec<String>,
}

impl Status {
    /// Whether all machines are ready, and no change is under way. A new server is ready some seconds before its join
    /// releases the lock.
    pub fn is_settled(&self) -> bool {
        let is_settled = |machine: &Machine| machine.is_ready() && machine.change.is_none();
        !self.machines.is_empty() && self.machines.iter().all(is_settled) && self.cluster.lock.is_none()
    }

    pub fn is_ready(&self, name: &str) -> bool {
        self.machine(name).is_some_and(Machine::is_ready)
    }

    pub fn machine(&self, name: &str) -> Option<&Machine> {
        self.machines.iter().find(|machine| machine.name == name)
    }
}

impl Machine {
    pub fn is_ready(&self) -> bool {
        self.state.as_deref() == Some("ready")
    }

    /// Whether it has reported that it is ready after this moment.
    pub fn is_ready_since(&self, unix_ms: u64) -> bool {
        self.is_ready() && self.last_seen_unix_ms > Some(unix_ms)
    }

    /// Whether it waits or warns for this reason.
    pub fn says(&self, what: &str) -> bool {
        self.reasons.iter().any(|reason| reason.contains(what))
    }

    pub fn find_condition(&self, code: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.code.as_str() == code)
    }

    /// Its address without the length of the prefix.
    pub fn host(&self) -> Option<&str> {
        self.address.as_deref()?.split('/').next()
    }

    /// The stages that began at this moment or later.
    pub fn steps_since(&self, at_ms: u64) -> impl Iterator<Item = &str> {
        self.stages.iter().filter(move |stage| stage.at_unix_ms >= Some(at_ms)).map(|stage| &*stage.step)
    }

    /// `None` if the evidence has an unknown form. The checks report that.
    pub fn evidence(&self) -> Option<Evidence> {
        if self.evidence.is_null() {
            Some(Evidence::default())
        } else {
            serde_json::from_value(self.evidence.clone()).ok()
        }
    }

    /// State, step and progress in a few words.
    pub fn doing(&self) -> String {
        let state = self.state.as_deref().unwrap_or("-");
        match &self.step {
            Some(step) if step.total > 0 => {
                format!("{state} {} {} %", step.step, step.done.saturating_mul(100) / step.total)
            }
            Some(step) => format!("{state} {}", step.step),
            None => state.into(),
        }
    }
}
