//! The owner's Kubernetes YAML, `[[manifests]]` in `cluster.toml`. In the code, "manifest" means a node's role instead.
//!
//! One server at a time gets a job. Jobs are not commands, so that no command waits for one. The cluster itself keeps a
//! [`Ledger`] of what was applied, and the server asks it before and after each file. That makes a late or repeated job
//! harmless, and an etcd restore rewinds the ledger together with the objects.

use crate::agent_error::AgentError;
use crate::ids::{Digest, NodeName};
use crate::keys::Fingerprint;
use crate::signed::{Kind, Signed, Statement};
use crate::wire::{Growing, Wire};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub const MAX_FILE_BYTES: usize = 8 << 20;
/// How long kubectl may take for one file.
pub const APPLY_TIMEOUT_S: u64 = 300;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadFile {
    /// Its path, as seen from `cluster.toml`.
    pub name: String,
    pub digest: Digest,
    /// For objects that name none.
    pub namespace: Option<String>,
    pub is_once: bool,
    /// Rises when the operator changes digest or namespace. A restore of the provisioner does not raise it.
    pub revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadJob {
    pub id: u64,
    pub node: NodeName,
    pub key: Fingerprint,
    /// `None`: only read the ledger.
    pub apply: Option<WorkloadFile>,
    /// The files whose entries are reported. The ledger also remembers removed files, so it has no size limit.
    pub names: Vec<String>,
}

impl Wire for WorkloadJob {
    type Form = Growing;
}

impl Statement for WorkloadJob {
    const KIND: Kind = Kind::WorkloadJob;

    fn audience(&self) -> Option<(&NodeName, Fingerprint)> {
        Some((&self.node, self.key))
    }
}

/// It is sent until the server reports the job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadDelivery {
    pub job: Signed<WorkloadJob>,
    /// The file as one zstd frame. It is no download, because anybody on the LAN can read those.
    #[serde(with = "crate::text")]
    pub packed: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadReport {
    pub job: u64,
    /// `None` while the job runs.
    pub outcome: Option<Result<Ledger, AgentError>>,
}

/// The last version of each file that a server has begun to apply, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger(pub BTreeMap<String, LedgerEntry>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    pub digest: Digest,
    pub namespace: Option<String>,
    pub revision: u64,
    /// The only job that may complete this entry.
    pub job: Option<u64>,
    pub is_complete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Due,
    Applied,
    /// The cluster has a newer version.
    Superseded,
}

impl Ledger {
    pub fn standing_of(&self, file: &WorkloadFile) -> Standing {
        match self.0.get(&file.name) {
            Some(entry) if file.is_once && entry.is_complete => Standing::Applied,
            Some(entry) if entry.revision < file.revision => Standing::Due,
            Some(entry) if !entry.has_contents_of(file) => Standing::Superseded,
            Some(entry) if entry.is_complete => Standing::Applied,
            Some(_) | None => Standing::Due,
        }
    }

    /// Returns whether the job may apply the file, once this change is saved in the cluster.
    pub fn begin(&mut self, job: u64, file: &WorkloadFile) -> bool {
        if self.standing_of(file) != Standing::Due {
            return false;
        }
        let entry = LedgerEntry {
            digest: file.digest,
            namespace: file.namespace.clone(),
            revision: self.0.get(&file.name).map_or(0, |entry| entry.revision).max(file.revision),
            job: Some(job),
            is_complete: false,
        };
        self.0.insert(file.name.clone(), entry);
        true
    }

    /// A job that was overtaken may have overwritten newer objects, so it makes their file due again.
    pub fn finish(&mut self, job: u64, file: &WorkloadFile, has_succeeded: bool) {
        let Some(entry) = self.0.get_mut(&file.name) else { return };
        if !entry.has_contents_of(file) {
            entry.job = None;
            entry.is_complete = false;
        } else if entry.job == Some(job) {
            entry.is_complete = has_succeeded;
        }
    }
}

impl LedgerEntry {
    fn has_contents_of(&self, file: &WorkloadFile) -> bool {
        self.digest == file.digest && self.namespace == file.namespace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(n: u8) -> WorkloadFile {
        let digest = Digest([n; 32]);
        WorkloadFile { name: "a.yaml".into(), digest, namespace: None, is_once: false, revision: n.into() }
    }

    fn after(file: &WorkloadFile, has_succeeded: bool) -> Ledger {
        let mut ledger = Ledger::default();
        assert!(ledger.begin(1, file));
        ledger.finish(1, file, has_succeeded);
        ledger
    }

    #[test]
    fn only_a_newer_version_or_a_failed_one_is_applied() {
        use Standing::*;
        let once = WorkloadFile { is_once: true, ..version(3) };
        let moved = WorkloadFile { namespace: Some("other".into()), ..version(2) };
        for (file, after_success, after_failure) in [
            (version(1), Superseded, Superseded),
            (version(2), Applied, Due),
            (version(3), Due, Due),
            (once, Applied, Due),
            (moved, Superseded, Superseded),
        ] {
            for (has_succeeded, expected) in [(true, after_success), (false, after_failure)] {
                let mut ledger = after(&version(2), has_succeeded);
                assert_eq!(ledger.standing_of(&file), expected, "{file:?}");
                assert_eq!(ledger.begin(2, &file), expected == Due);
            }
        }
    }

    #[test]
    fn an_overtaken_job_makes_the_newer_version_due_again() {
        for order in [[1, 2], [2, 1]] {
            let mut ledger = Ledger::default();
            assert!(ledger.begin(1, &version(1)) && ledger.begin(2, &version(2)));
            for n in order {
                ledger.finish(n.into(), &version(n), true);
            }
            assert_eq!(ledger.standing_of(&version(2)), Standing::Due);
        }
    }
}
