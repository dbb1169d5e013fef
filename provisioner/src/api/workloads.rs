//! The files that `[[manifests]]` names, on their way between the operator's host and the provisioner.

use base64::prelude::{BASE64_STANDARD, Engine};
use muster_protocol::ids::Digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The files of each entry in their order, by the entry's `path`.
pub type Listings = BTreeMap<String, Vec<ListedFile>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedFile {
    pub name: String,
    pub digest: Digest,
}

/// What the operator's host has. An entry that is not listed keeps the files that it had.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkloadUpload {
    pub listings: Listings,
    /// A dry run needs none, and neither does a file that the provisioner has.
    pub contents: BTreeMap<Digest, PackedText>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkloadOverview {
    pub listings: Listings,
    /// No cluster runs yet, and none is being restored. So a file cannot overwrite anybody's objects.
    pub is_new_cluster: bool,
}

/// One zstd frame. In JSON, it is Base64.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PackedText(pub Vec<u8>);

impl TryFrom<String> for PackedText {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self)
    }
}

impl From<PackedText> for String {
    fn from(packed: PackedText) -> Self {
        BASE64_STANDARD.encode(packed.0)
    }
}
