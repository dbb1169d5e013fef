//! Keeps k3s's settings out of the trials while they wait for the version that they came with.
//!
//! The new version may require them, and it is never reverted. So they count as proven after the switch. Before it, a
//! cancelled upgrade takes them back without a trace.

use super::host::TrialHost;
use muster_protocol::manifest::Manifest;
use muster_protocol::staged::{SettingsGroup, StagedSettings};

#[derive(Clone)]
pub(super) struct UpgradeSettings {
    version: String,
    pub(super) settings: StagedSettings,
}

impl UpgradeSettings {
    /// `None` unless this manifest changes both k3s's version and its `known` settings.
    pub(super) fn find(node: &impl TrialHost, manifest: &Manifest, known: &StagedSettings) -> Option<Self> {
        let settings = StagedSettings::of(manifest);
        let version = manifest.k3s.version.clone();
        let has_edits = !settings.changes(known, SettingsGroup::K3s, manifest.role).is_empty();
        (has_edits && node.read_k3s_version()? != version).then_some(Self { version, settings })
    }

    /// Whether the node has switched.
    pub(super) fn are_in_effect(&self, node: &impl TrialHost) -> bool {
        node.read_k3s_version().as_ref() == Some(&self.version)
    }
}
