//! Disks, records and grants of the second server, for tests.

use super::decide::{Allowed, ServerFacts, decide};
use super::record::{DatastoreFiles, GateState};
use super::refusal::GateRefusal;
use crate::testing::Cluster;
use muster_protocol::etcd::{ClusterIdentity, DataFacts, GateRecord};
use muster_protocol::grant::{Grant, Start};
use muster_protocol::ids::{Digest, Number};

pub(crate) const NONCE: [u8; 16] = [3; 16];

pub(crate) fn identity() -> ClusterIdentity {
    ClusterIdentity { ca: Digest([1; 32]), cluster_id: u64::MAX - 5 }
}

pub(crate) fn member() -> GateRecord {
    let name = "mini-pc-2-1a2b3c4d".into();
    GateRecord::Member { identity: identity(), name, address: Cluster::address(2) }
}

pub(crate) fn saved(fence: u64, record: GateRecord) -> GateState {
    GateState { fence: Cluster::number(fence), record, expected: None, peers: vec![], started: true }
}

pub(crate) fn fresh() -> GateState {
    GateState::default()
}

pub(crate) fn wal() -> DatastoreFiles {
    DatastoreFiles {
        data: DataFacts { wal: true, ..DataFacts::default() },
        wal_is_empty: false,
        member_name: Some("mini-pc-2-1a2b3c4d".into()),
    }
}

pub(crate) fn empty() -> DatastoreFiles {
    DatastoreFiles::default()
}

pub(crate) fn tombstone() -> DatastoreFiles {
    let mut disk = wal();
    disk.data.tombstone = true;
    disk
}

pub(crate) fn sqlite() -> DatastoreFiles {
    DatastoreFiles { data: DataFacts { state_db: true, ..DataFacts::default() }, ..DatastoreFiles::default() }
}

pub(crate) fn init_grant(fence: u64, nonce: [u8; 16]) -> Grant {
    Cluster::new().grant(2, fence, Start::Init { nonce, installation: Number::default() })
}

pub(crate) fn join_grant(fence: u64) -> Grant {
    let voters = vec![(Cluster::name(1), Cluster::address(1))];
    Cluster::new().grant(2, fence, Start::Join { identity: identity(), voters })
}

pub(crate) fn at(
    address: u8,
    disk: &DatastoreFiles,
    saved: &GateState,
    grant: Option<&Grant>,
) -> Result<Allowed, GateRefusal> {
    let name = Cluster::name(2);
    let server =
        ServerFacts { name: &name, address: Cluster::address(address), installation: Number::default() };
    decide(server, disk, saved, grant)
}
