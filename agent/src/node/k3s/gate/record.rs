//! The gate's record, which is saved before k3s starts, and the facts about k3s's datastore.

use crate::state::{Root, StateError};
use muster_protocol::etcd::{ClusterIdentity, DataFacts, GateRecord};
use muster_protocol::ids::Number;
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::Ipv4Addr;

pub const RECORD: &str = "/var/lib/muster/gate/record";
/// Exists while `muster-agent recover` has begun and not ended.
pub(super) const RECOVERY: &str = "/var/lib/muster/gate/recovery";
/// Exists while the datastore is made from a snapshot. It has the reason why the last attempt failed.
pub(super) const RESTORING: &str = "/var/lib/muster/gate/restoring";
/// k3s's own directory for the datastore.
pub const DB: &str = "/var/lib/rancher/k3s/server/db";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateState {
    /// The fence of the grant that this record comes from.
    pub fence: Number,
    pub record: GateRecord,
    /// The cluster that the grant allowed joining.
    /// After joining any other, this node is not recorded as a member.
    pub expected: Option<ClusterIdentity>,
    /// The addresses of the other members, for `server:` in k3s's configuration.
    pub peers: Vec<Ipv4Addr>,
    /// k3s was allowed to start at least once. From then on, only an upgrade may change versions.
    pub started: bool,
}

impl Default for GateState {
    fn default() -> Self {
        Self {
            fence: Number::default(),
            record: GateRecord::Fresh,
            expected: None,
            peers: Vec::new(),
            started: false,
        }
    }
}

impl Wire for GateState {
    type Form = Growing;
}

impl GateState {
    pub fn load(root: &Root) -> Result<Self, StateError> {
        Ok(root.load(RECORD)?.unwrap_or_default())
    }

    pub fn save(&self, root: &Root) -> Result<(), StateError> {
        root.save(RECORD, self)
    }
}

/// What is in k3s's `server/db`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatastoreFiles {
    pub data: DataFacts,
    /// The WAL directory exists but is empty. etcd never leaves it so, which means that somebody deleted files.
    pub wal_is_empty: bool,
    /// `db/etcd/name`: the member's name, `<node>-<8 hex>`.
    pub member_name: Option<String>,
}

/// Finds out what is in `server/db`, by the same files as k3s.
pub fn read_datastore(root: &Root) -> DatastoreFiles {
    // What a restore has written so far is worth nothing.
    if root.exists(RESTORING) {
        return DatastoreFiles::default();
    }
    let at = |name: &str| format!("{DB}/{name}");
    let wal = root.path(&at("etcd/member/wal"));
    let data = DataFacts {
        wal: wal.is_dir(),
        tombstone: root.exists(&at("etcd/tombstone")),
        state_db: root.exists(&at("state.db")),
    };
    let wal_is_empty = data.wal && fs::read_dir(&wal).is_ok_and(|mut entries| entries.next().is_none());
    let member_name = fs::read_to_string(root.path(&at("etcd/name"))).ok().map(|name| name.trim().to_owned());
    DatastoreFiles { data, wal_is_empty, member_name: member_name.filter(|name| !name.is_empty()) }
}

/// Reads the record, then the facts about the datastore, for the report to the provisioner. Call this before
/// reading member lists: a joining server with a WAL that is missing in a later list was evicted. In the
/// other order, it could have been added after the list was read,
/// and the provisioner would release the lock too early.
pub fn record_and_data(root: &Root) -> Result<(GateRecord, DataFacts), StateError> {
    let record = GateState::load(root)?.record;
    Ok((record, read_datastore(root).data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn what_lies_there_is_seen_by_names_alone() {
        let root = scratch();
        assert_eq!(read_datastore(&root), DatastoreFiles::default());
        fs::create_dir_all(root.path(DB).join("etcd/member/wal")).unwrap();
        assert!(read_datastore(&root).wal_is_empty && read_datastore(&root).data.wal);
        fs::write(root.path(DB).join("etcd/member/wal/0.wal"), "x").unwrap();
        fs::write(root.path(DB).join("etcd/name"), "mini-pc-1-1a2b3c4d\n").unwrap();
        fs::write(root.path(DB).join("etcd/tombstone"), "").unwrap();
        fs::write(root.path(DB).join("state.db"), "").unwrap();
        let disk = read_datastore(&root);
        assert!(disk.data.wal && disk.data.tombstone && disk.data.state_db && !disk.wal_is_empty);
        assert_eq!(disk.member_name.as_deref(), Some("mini-pc-1-1a2b3c4d"));
    }
}
