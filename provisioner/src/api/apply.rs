//! `muster apply`: a new `cluster.toml`, and what it changes.

use super::workloads::WorkloadUpload;
use muster_protocol::ids::{Digest, NodeName};
use muster_protocol::status::LocalVolume;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Apply {
    /// The whole `cluster.toml`.
    pub text: String,
    /// Only tell what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// Upgrades evict also pods that no controller starts again.
    #[serde(default)]
    pub force: bool,
    /// The plan that the operator agreed to was made for this configuration. Refused if another one is in force.
    #[serde(default)]
    pub base: Option<Digest>,
    #[serde(default)]
    pub manifests: WorkloadUpload,
    #[serde(default)]
    pub overwrite: Overwrite,
}

/// Whether the file also reaches nodes that keep a manifest which is newer than the provisioner's backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overwrite {
    #[default]
    Never,
    IfChanged,
    Always,
}

impl Overwrite {
    /// A new host often needs another `[provisioner]` section, which says nothing about the rest of the file.
    pub fn applies_to(self, edits: &[Edit]) -> bool {
        self == Self::Always || self == Self::IfChanged && edits.iter().any(|edit| edit.when != When::Serve)
    }
}

/// What changes, or would.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyPlan {
    pub edits: Vec<Edit>,
    /// The configuration in force, before the change.
    pub base: Digest,
    /// Pods that lose what they keep in `emptyDir` volumes, because upgrades move them away.
    #[serde(default)]
    pub empty_dirs: Vec<LocalVolume>,
    /// Harm that the edits do to running pods, and images that do not match the new configuration.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Asks how a `cluster.toml` differs from the configuration in force. Changes nothing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Compare {
    pub text: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Difference {
    pub edits: Vec<Edit>,
    /// Why `muster apply` would refuse the file. It may have several lines.
    pub refusal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older: Option<OlderFile>,
}

/// A file goes back to a version that was applied before the one in force.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OlderFile {
    /// When the configuration in force was applied.
    pub applied_unix_ms: u64,
    /// It also has changes of its own.
    pub is_edited: bool,
}

/// The operator's `cluster.toml` is not the one in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unapplied {
    /// `None` if the file is invalid.
    pub changes: Option<usize>,
    /// One line, with its hint.
    pub warning: String,
}

/// One difference between two configurations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// `None`: it is about the whole cluster.
    pub machine: Option<NodeName>,
    /// The key of `cluster.toml`.
    pub key: String,
    /// Empty where there was nothing.
    pub from: String,
    pub to: String,
    pub when: When,
}

impl Edit {
    /// The `key` of a name, role or address that only a reinstall gives to a node.
    pub const IDENTITY: &str = "identity";
    /// The `key` of an entry of `[[manifests]]`, and of each of its files.
    pub const MANIFESTS: &str = "manifests";

    /// The machine and its new taint, if that deletes pods.
    pub fn evicting_taint(&self) -> Option<(&NodeName, &str)> {
        let evicts = self.key == "taints" && self.to.ends_with(":NoExecute");
        self.machine.as_ref().filter(|_| evicts).map(|name| (name, self.to.as_str()))
    }
}

/// When the machines follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum When {
    Now,
    /// Installed nodes are upgraded, servers first.
    Upgrade,
    /// An upgrade of the only server.
    Downtime,
    K3sStart,
    /// The machine's next boot or install.
    Boot,
    /// The next start of `muster serve`.
    Serve,
}

impl When {
    pub fn words(self) -> &'static str {
        match self {
            Self::Now => "now",
            Self::Upgrade => "one node at a time, servers first",
            Self::Downtime => "now; the Kubernetes API is unavailable while the only server restarts k3s",
            Self::K3sStart => "when k3s next starts on each node",
            Self::Boot => "when the machine next boots or is installed",
            Self::Serve => "when muster serve next starts, from the file on its host",
        }
    }
}
