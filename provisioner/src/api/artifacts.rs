//! The artifacts that machines download: boot images, node images, k3s and Kata.

use super::recipe::Recipe;
use muster_protocol::ids::{Arch, Digest};
use muster_protocol::words;
use serde::{Deserialize, Serialize};

/// A registered artifact: its files by digest, and what is known about them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactRow {
    pub kind: ArtifactKind,
    pub arch: Arch,
    pub version: String,
    pub files: Vec<ArtifactFile>,
    /// Kernel release, for UKIs and node images.
    #[serde(default)]
    pub kernel_release: Option<String>,
    /// What in it is a stand-in, in words.
    #[serde(default)]
    pub stand_in: Option<String>,
    /// Whether k3s may report another version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub any_version: bool,
    /// A UKI has the kernel and its arguments, a node image has the packages.
    #[serde(default, skip_serializing_if = "Recipe::is_default")]
    pub recipe: Recipe,
    /// Whether the agent in a UKI mounts data disks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mounts_data_disks: bool,
    /// Whether the agent in a UKI may run on somebody else's PC.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub supports_discovery: bool,
    pub registered_unix_ms: u64,
}

impl ArtifactRow {
    pub fn new(
        kind: ArtifactKind,
        arch: Arch,
        version: &str,
        files: Vec<ArtifactFile>,
        registered_unix_ms: u64,
    ) -> Self {
        Self {
            kind,
            arch,
            version: version.into(),
            files,
            kernel_release: None,
            stand_in: None,
            any_version: false,
            recipe: Recipe::default(),
            mounts_data_disks: false,
            supports_discovery: false,
            registered_unix_ms,
        }
    }

    pub fn file(&self, name: &str) -> Option<&ArtifactFile> {
        self.files.iter().find(|file| file.path == name)
    }
}

words!(ArtifactKind { Uki = "uki", Loader = "loader", NodeImage = "node-image", Kata = "kata", K3s = "k3s" });

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactFile {
    /// Name inside the artifact: `boot-x86_64.efi`, `k3s`, `index`, `blob`.
    pub path: String,
    pub mode: u32,
    pub digest: Digest,
    pub bytes: u64,
}
