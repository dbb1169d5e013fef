//! What pods keep on a node's disks. An operator asks the node for it before a change that may destroy it.

use crate::wire::{Growing, Wire, first};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The route on a node's TLS port: `POST` with a [`PodDataQuery`], for operators only.
pub const ROUTE: &str = "/pod-data";
/// A node measures for at most this many seconds.
pub const MEASURE_S: u64 = 10;
/// The maximum number of paths in a query, and of places in an answer.
pub const MAX_PLACES: usize = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodDataQuery {
    /// The paths of PersistentVolumes. The answer has a place for each one that exists, with the path as it is here.
    #[serde(deserialize_with = "first::<MAX_PLACES, _, _>")]
    pub paths: Vec<String>,
}

impl Wire for PodDataQuery {
    type Form = Growing;
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodData {
    #[serde(deserialize_with = "first::<MAX_PLACES, _, _>")]
    pub places: Vec<DataPlace>,
    /// There may be more places: a directory could not be read, or there are too many.
    pub is_partial: bool,
}

impl Wire for PodData {
    type Form = Growing;
}

/// A directory or file with data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataPlace {
    pub kind: DataKind,
    pub path: String,
    /// `namespace/name` of a volume's claim or of an `emptyDir`'s pod, if the names of the directories tell it.
    pub owner: Option<String>,
    pub bytes: u64,
    /// Measuring was cut short, so `bytes` is a lower bound.
    pub is_partial: bool,
    /// For older readers: a reinstall keeps it. Older agents say so of every file system but that of `/var`.
    pub is_on_other_disk: bool,
    /// `None` from older agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_reinstall: Option<Fate>,
    /// When an adopted machine leaves the cluster. `None` from older agents and installed nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_leaving: Option<Fate>,
}

/// What a change does to the data in a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    Lost,
    Kept,
    /// The node can prove neither.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataKind {
    Volume,
    LonghornReplica,
    /// All `emptyDir` volumes of one pod.
    EmptyDir,
    /// Anything else that does not belong to the system, and the kinds of newer agents.
    #[default]
    #[serde(other)]
    Other,
}
