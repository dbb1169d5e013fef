//! Keeps k3s's settings out of the trials while they wait for the version that they came with.
//!
//! The new version may require them, and it is never reverted. So they count as proven after the switch. Before it, a
//! cancelled upgrade takes them back without a trace.

use crate::node::artifacts::versions::Version;
use crate::node::k3s::files;
use crate::node::k3s::gate::config::started_with;
use crate::node::run::node_state::NodeState;
use muster_protocol::ids::Number;
use muster_protocol::manifest::Manifest;
use muster_protocol::staged::{SettingsGroup, StagedSettings};

pub(super) struct UpgradeSettings {
    manifest: Number,
    version: String,
    pub(super) settings: StagedSettings,
}

impl UpgradeSettings {
    /// `None` unless this manifest changes both k3s's version and its `known` settings.
    pub(super) fn find(node: &NodeState, manifest: &Manifest, known: &StagedSettings) -> Option<Self> {
        let settings = StagedSettings::of(manifest);
        let version = manifest.k3s.version.clone();
        let has_edits = !settings.changes(known, SettingsGroup::K3s, manifest.role).is_empty();
        (has_edits && find_installed_version(node)? != version).then_some(Self {
            manifest: manifest.number,
            version,
            settings,
        })
    }

    /// Whether the node has switched, or its old k3s has happened to restart with these settings.
    pub(super) fn are_in_effect(&self, node: &NodeState) -> bool {
        find_installed_version(node).as_ref() == Some(&self.version)
            || started_with(&node.root) >= Some(self.manifest)
    }
}

/// The first round has not observed it yet.
fn find_installed_version(node: &NodeState) -> Option<String> {
    node.seen.installed_k3s.clone().or_else(|| Version::current(&node.root.path(files::BASE)))
}
