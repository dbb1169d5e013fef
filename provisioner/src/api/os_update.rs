//! OS updates: the request and plan of `muster apply --system`, the OS that each node runs, and the rollout.

use super::recipe::Recipe;
use muster_protocol::ids::{Digest, NodeName};
use muster_protocol::status::{LocalVolume, Status};
use muster_protocol::system::{OtherState, SystemId};
use serde::{Deserialize, Serialize};

/// The version of a system that does not say it.
pub const UNKNOWN: &str = "unknown";
/// How long a new system has to become ready, unless the operator says otherwise. A server needs about a minute.
pub const READY_WITHIN_S: u32 = 600;
/// Debian's security updates come every month. The alert `NodeSystemOld` has the same limit.
const OLD_DAYS: u64 = 90;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplySystem {
    /// Only tell what would change.
    pub dry_run: bool,
    /// Evict also pods that no controller starts again.
    pub force: bool,
    pub ready_within_s: Option<u32>,
    /// A node may get a node image that was built before its own.
    pub allow_older: bool,
    /// The node images that the operator agreed to. Refused if a node would get another one.
    pub images: Option<Vec<Digest>>,
    /// `[image]` of the operator's `cluster.toml`, if there is one. Refused if it was not applied.
    pub recipe: Option<Recipe>,
}

/// What changes, or would. It has the nodes in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemPlan {
    pub nodes: Vec<NodeSystemPlan>,
    /// Pods that lose what they keep in `emptyDir` volumes, because they are moved away.
    pub empty_dirs: Vec<LocalVolume>,
    /// Earlier attempts with these images.
    #[serde(default)]
    pub failed: Vec<FailedUpdatePart>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSystemPlan {
    pub name: NodeName,
    pub from: String,
    pub to: String,
    /// Unix seconds at which the node images were built. `None`: not known.
    #[serde(default)]
    pub from_built_at: Option<u64>,
    #[serde(default)]
    pub to_built_at: Option<u64>,
    pub image: Digest,
    #[serde(flatten)]
    pub step: SystemStep,
}

impl NodeSystemPlan {
    /// Whether the node would get an older node image, and so lose security updates.
    pub fn is_downgrade(&self) -> bool {
        self.step.restarts() && self.from_built_at.zip(self.to_built_at).is_some_and(|(from, to)| to < from)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum SystemStep {
    /// It runs the newest system.
    Current,
    Restart,
    /// It is the only server, so the Kubernetes API is unavailable while it restarts.
    Downtime,
    /// It gets the node image, and keeps its kernel and agent.
    NodeImageOnly {
        why: String,
    },
    /// It cannot try a boot image, and the node image is for another kernel.
    Impossible {
        why: String,
    },
    /// Its agent cannot write an OS update.
    OldAgent,
}

impl SystemStep {
    /// Whether the node takes part in the rollout.
    pub fn restarts(&self) -> bool {
        match self {
            Self::Current | Self::Impossible { .. } | Self::OldAgent => false,
            Self::Restart | Self::Downtime | Self::NodeImageOnly { .. } => true,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SystemPart {
    pub version: String,
    /// Tells two systems of the same version apart. `None`: not known.
    pub id: Option<SystemId>,
    /// Since its node image was built. `None`: not known.
    pub age_days: Option<u64>,
    /// It is new, and the node rolls back unless it becomes ready.
    pub on_trial: bool,
    /// The version that `muster node rollback` restores.
    pub previous: Option<String>,
    /// Why the node cannot take another kernel.
    pub keeps_boot_image: Option<String>,
}

impl SystemPart {
    /// `None` for a machine that does not run Muster's node image.
    pub fn of(status: &Status, now_unix_ms: u64) -> Option<Self> {
        status.image?;
        let word = |version: &Option<String>| version.clone().unwrap_or_else(|| UNKNOWN.into());
        let Some(systems) = &status.systems else {
            return Some(Self { version: word(&None), ..Self::default() });
        };
        let previous = systems.other.as_ref().filter(|other| other.state == OtherState::Previous);
        Some(Self {
            version: word(&systems.running.version),
            id: Some(systems.running.id),
            age_days: systems.running.built_at.map(|at| (now_unix_ms / 1000).saturating_sub(at) / 86_400),
            on_trial: systems.on_trial,
            previous: previous.map(|other| word(&other.system.version)),
            keeps_boot_image: systems.keeps_boot_image.clone(),
        })
    }

    pub fn is_old(&self) -> bool {
        self.age_days.is_some_and(|days| days >= OLD_DAYS)
    }

    pub fn describe(&self) -> String {
        let version = if self.version == UNKNOWN { "unknown version" } else { &self.version };
        let trial = if self.on_trial { ", on trial" } else { "" };
        match self.age_days {
            None => format!("{version}, unknown age{trial}"),
            Some(0) => format!("{version}, less than a day old{trial}"),
            Some(1) => format!("{version}, 1 day old{trial}"),
            Some(days) => format!("{version}, {days} days old{trial}"),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutPart {
    /// The nodes that do not run their new system yet, in their order.
    pub left: Vec<String>,
    /// Why the last rollout has stopped.
    pub stopped: Option<String>,
    /// Where the images that were registered last have failed.
    pub failed: Vec<FailedUpdatePart>,
    /// Images and nodes that do not match `[image]` of `cluster.toml`, each with a hint.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub behind: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedUpdatePart {
    pub node: String,
    pub version: String,
    pub why: String,
    /// Installs avoid this image. `false` after an interrupted trial, and when a node has been ready with it.
    pub is_bad: bool,
}

impl FailedUpdatePart {
    pub fn describe(&self) -> String {
        let Self { node, version, why, is_bad } = self;
        let installs = if *is_bad { "avoid" } else { "still use" };
        format!("installs {installs} the OS image {version}, which has failed on {node}: {why}")
    }
}
