//! Names the files in the state directory (`--state DIR`, `MUSTER_STATE`, `/var/lib/muster-provisioner`).

use std::path::{Path, PathBuf};

pub const DEFAULT: &str = "/var/lib/muster-provisioner";
pub(super) const TRUST: &str = "trust";

#[derive(Debug, Clone)]
pub struct StateDir(PathBuf);

impl StateDir {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn store(&self) -> PathBuf {
        self.0.join("store.redb")
    }

    pub fn keys(&self) -> PathBuf {
        self.0.join("keys")
    }

    /// A key's file: `root`, `online` or `recovery`.
    pub fn key(&self, name: &str) -> PathBuf {
        self.keys().join(format!("{name}.key"))
    }

    /// Keys that are still here and belong offline.
    pub fn offline_keys(&self) -> Vec<PathBuf> {
        ["root", "recovery"].map(|name| self.key(name)).into_iter().filter(|key| key.exists()).collect()
    }

    pub fn delegation(&self) -> PathBuf {
        self.keys().join("delegation")
    }

    /// The trust file, signed with the recovery key.
    pub fn signed_trust(&self) -> PathBuf {
        self.keys().join("trust.signed")
    }

    /// The URL to which alerts are posted.
    pub fn webhook(&self) -> PathBuf {
        self.keys().join("webhook")
    }

    pub fn trust(&self) -> PathBuf {
        self.0.join(TRUST)
    }

    pub fn artifacts(&self) -> PathBuf {
        self.0.join("artifacts")
    }
}

/// The trust file has this name until all other files are written. So keys beside it have never been used.
pub(crate) const UNFINISHED: &str = "trust.unfinished";

/// Whether `init` or `restore` would overwrite something. Other files, such as `lost+found`, are not in their way.
pub(crate) fn has_cluster_files(state: &StateDir) -> bool {
    state.trust().exists() || list_cluster_files(state).iter().any(|path| path.exists())
}

pub(super) fn list_cluster_files(state: &StateDir) -> Vec<PathBuf> {
    let keys = ["root", "online", "recovery"].map(|name| state.key(name));
    [state.store(), state.delegation(), state.signed_trust()].into_iter().chain(keys).collect()
}

/// Whether a cluster is or was here. The files of an interrupted `muster init` do not count.
pub(super) fn has_held_cluster(state: &StateDir) -> bool {
    state.trust().exists() || (has_cluster_files(state) && !state.path().join(UNFINISHED).exists())
}
