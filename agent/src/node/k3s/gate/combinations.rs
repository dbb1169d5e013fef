//! Tests every combination of disk, record and grant.

use super::decide::StartMode;
use super::testing::{
    NONCE, at, empty, fresh, init_grant, join_grant, member, saved, sqlite, tombstone, wal,
};
use crate::testing::Cluster;
use muster_protocol::etcd::GateRecord;

/// k3s must never create a second cluster, and a removed member must never come back without a grant.
#[test]
fn no_combination_makes_a_cluster_over_a_record_or_over_data() {
    let records = [
        fresh(),
        saved(5, GateRecord::Initialising { nonce: NONCE }),
        saved(5, GateRecord::Initialising { nonce: [8; 16] }),
        saved(5, GateRecord::Joining { fence: Cluster::number(5) }),
        saved(5, member()),
    ];
    let mut half = wal();
    half.wal_is_empty = true;
    for disk in [empty(), wal(), half, tombstone(), sqlite()] {
        for saved in &records {
            for fence in [4, 5, 6] {
                for grant in [None, Some(init_grant(fence, NONCE)), Some(join_grant(fence))] {
                    let Ok(allowed) = at(2, &disk, saved, grant.as_ref()) else { continue };
                    match allowed.mode {
                        StartMode::Restore(_) => panic!("no grant here names a snapshot"),
                        StartMode::Init { nonce } => {
                            assert!(disk.data.is_empty());
                            let same = GateRecord::Initialising { nonce };
                            assert!(saved.record == GateRecord::Fresh || saved.record == same);
                        }
                        StartMode::Resume => {
                            assert!(disk.data.wal && !disk.data.tombstone && !disk.wal_is_empty);
                            assert_ne!(saved.record, GateRecord::Fresh);
                        }
                        StartMode::Join { archive, .. } => {
                            assert!(!disk.data.state_db);
                            assert!(!archive || Cluster::number(fence) > saved.fence);
                        }
                    }
                    assert!(allowed.to_save.fence >= saved.fence);
                }
            }
        }
    }
}
