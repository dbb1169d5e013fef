//! Decides whether k3s may start on this server, and how. Pure.
//!
//! Without this check, k3s would join again after it was removed, and after a wipe it could make a second
//! cluster. So it may start only as the member that is on its disk, or with a grant whose fence is not stale.

use crate::node::k3s::gate::record::{DatastoreFiles, GateState};
use crate::node::k3s::gate::refusal::GateRefusal;
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::grant::{Grant, Start};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::snapshot::FromSnapshot;
use std::net::Ipv4Addr;

/// What the manifest and the marker say about this server.
#[derive(Debug, Clone, Copy)]
pub struct ServerFacts<'a> {
    pub name: &'a NodeName,
    pub address: Ipv4Addr,
    /// The order under which this disk was installed.
    pub installation: Number,
}

/// How k3s may start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartMode {
    /// With `cluster-init`, to create a new cluster.
    Init { nonce: [u8; 16] },
    /// Join through one of these voters. If `archive`, move the old `server/db` away first.
    Join { identity: ClusterIdentity, voters: Vec<(NodeName, Ipv4Addr)>, archive: bool },
    /// Make the datastore from this snapshot first, with this server as the only member.
    Restore(FromSnapshot),
    /// As the member that is on the disk.
    Resume,
}

/// An allowed start, and the state that must be saved before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allowed {
    pub mode: StartMode,
    pub to_save: GateState,
}

pub fn decide(
    server: ServerFacts<'_>,
    disk: &DatastoreFiles,
    saved: &GateState,
    grant: Option<&Grant>,
) -> Result<Allowed, GateRefusal> {
    // Never overwrite a SQLite datastore, not even with a grant.
    if disk.data.state_db {
        return Err(GateRefusal::Sqlite);
    }
    let as_it_is = resume(server, disk, saved);
    let Some(grant) = grant else { return as_it_is };
    if grant.fence < saved.fence {
        // A member needs no grant, so a stale one does not matter.
        return as_it_is.map_err(|_| GateRefusal::StaleFence { have: grant.fence, known: saved.fence });
    }
    match &grant.start {
        Start::Init { nonce, installation } | Start::Restore { nonce, installation, .. } => match as_it_is {
            Ok(allowed) => Ok(allowed),
            // This grant was for an earlier installation. Ignore it, so that the node asks for a new one.
            Err(refusal) if *installation != server.installation => Err(refusal),
            Err(refusal) => init(server, disk, saved, grant, *nonce, refusal),
        },
        Start::Join { identity, voters } => {
            let newer = grant.fence > saved.fence;
            if !newer {
                if let Ok(allowed) = as_it_is {
                    return Ok(allowed);
                }
                if let GateRecord::Member { .. } = saved.record {
                    return Err(GateRefusal::Spent { fence: grant.fence });
                }
                // Only a grant with a newer fence may archive data.
                if !disk.data.is_empty() {
                    return as_it_is;
                }
            }
            let to_save = GateState {
                fence: grant.fence,
                record: GateRecord::Joining { fence: grant.fence },
                expected: Some(*identity),
                peers: voters.iter().map(|(_, address)| *address).collect(),
                started: true,
            };
            let archive = !disk.data.is_empty();
            Ok(Allowed {
                mode: StartMode::Join { identity: *identity, voters: voters.clone(), archive },
                to_save,
            })
        }
    }
}

/// The start without a grant. It needs a WAL on the disk that belongs to the recorded member.
fn resume(server: ServerFacts<'_>, disk: &DatastoreFiles, saved: &GateState) -> Result<Allowed, GateRefusal> {
    let node = || server.name.clone();
    if disk.data.tombstone {
        return Err(GateRefusal::Removed);
    }
    if !disk.data.wal {
        return Err(match &saved.record {
            GateRecord::Member { name, .. } => GateRefusal::LostData { name: name.clone(), node: node() },
            GateRecord::Fresh | GateRecord::Initialising { .. } | GateRecord::Joining { .. } => {
                GateRefusal::NoGrant
            }
        });
    }
    if disk.wal_is_empty {
        return Err(GateRefusal::HalfWiped { node: node() });
    }
    match &saved.record {
        GateRecord::Fresh => return Err(GateRefusal::UnknownData { node: node() }),
        GateRecord::Initialising { .. } | GateRecord::Joining { .. } => {
            // The member is not recorded yet, but its name on the disk must be this node's.
            if let Some(have) = &disk.member_name
                && !is_member_of(have, server.name)
            {
                let recorded = server.name.to_string();
                return Err(GateRefusal::OtherName { have: have.clone(), recorded, node: node() });
            }
        }
        GateRecord::Member { name, address, .. } => {
            if disk.member_name.as_ref() != Some(name) || !is_member_of(name, server.name) {
                let have = disk.member_name.clone().unwrap_or_else(|| "(no name)".into());
                return Err(GateRefusal::OtherName { have, recorded: name.clone(), node: node() });
            }
            if *address != server.address {
                return Err(GateRefusal::OtherAddress {
                    have: server.address,
                    recorded: *address,
                    node: node(),
                });
            }
        }
    }
    Ok(Allowed { mode: StartMode::Resume, to_save: GateState { started: true, ..saved.clone() } })
}

fn init(
    server: ServerFacts<'_>,
    disk: &DatastoreFiles,
    saved: &GateState,
    grant: &Grant,
    nonce: [u8; 16],
    refusal: GateRefusal,
) -> Result<Allowed, GateRefusal> {
    let refused = |why| GateRefusal::InitRefused { why, node: server.name.clone() };
    if !disk.data.is_empty() {
        return Err(refusal);
    }
    match &saved.record {
        GateRecord::Fresh => {}
        GateRecord::Initialising { nonce: began } if *began == nonce => {}
        GateRecord::Initialising { .. } => return Err(refused("another init was started on this disk")),
        GateRecord::Joining { .. } => return Err(refused("this disk was joining a cluster")),
        GateRecord::Member { .. } => return Err(refused("this disk was a member of a cluster")),
    }
    let record = GateRecord::Initialising { nonce };
    let to_save = GateState { fence: grant.fence, record, expected: None, peers: Vec::new(), started: true };
    let mode = match &grant.start {
        Start::Restore { from, .. } => StartMode::Restore(from.clone()),
        Start::Init { .. } | Start::Join { .. } => StartMode::Init { nonce },
    };
    Ok(Allowed { mode, to_save })
}

/// `mini-pc-1-1a2b3c4d` is mini-pc-1's; `mini-pc-10-1a2b3c4d` is not.
pub fn is_member_of(member: &str, node: &NodeName) -> bool {
    member.rsplit_once('-').is_some_and(|(name, suffix)| {
        name == node.as_str() && suffix.len() == 8 && suffix.bytes().all(|c| c.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{
        NONCE, at, empty, fresh, identity, init_grant, join_grant, member, saved, sqlite, tombstone, wal,
    };
    use super::*;
    use crate::testing::Cluster;

    fn mode(
        disk: &DatastoreFiles,
        saved: &GateState,
        grant: Option<&Grant>,
    ) -> Result<StartMode, GateRefusal> {
        at(2, disk, saved, grant).map(|allowed| allowed.mode)
    }

    fn join(archive: bool) -> StartMode {
        let voters = vec![(Cluster::name(1), Cluster::address(1))];
        StartMode::Join { identity: identity(), voters, archive }
    }

    #[test]
    fn an_empty_disk_starts_under_a_grant_only() {
        assert_eq!(mode(&empty(), &fresh(), None), Err(GateRefusal::NoGrant));
        assert_eq!(
            mode(&empty(), &fresh(), Some(&init_grant(5, NONCE))),
            Ok(StartMode::Init { nonce: NONCE })
        );
        assert_eq!(mode(&empty(), &fresh(), Some(&join_grant(5))), Ok(join(false)));
    }

    #[test]
    fn what_is_kept_before_the_start_says_under_which_fence() {
        let init = at(2, &empty(), &fresh(), Some(&init_grant(5, NONCE))).unwrap().to_save;
        assert_eq!(init.record, GateRecord::Initialising { nonce: NONCE });
        assert_eq!(init.fence, Cluster::number(5));
        let joining = at(2, &empty(), &fresh(), Some(&join_grant(6))).unwrap().to_save;
        assert_eq!(joining.record, GateRecord::Joining { fence: Cluster::number(6) });
        assert_eq!(joining.expected, Some(identity()));
    }

    #[test]
    fn a_member_starts_without_asking() {
        assert_eq!(mode(&wal(), &saved(5, member()), None), Ok(StartMode::Resume));
        assert_eq!(at(2, &wal(), &saved(5, member()), None).unwrap().to_save, saved(5, member()));
    }

    #[test]
    fn a_member_is_not_stopped_by_an_old_or_a_used_grant() {
        assert_eq!(mode(&wal(), &saved(5, member()), Some(&join_grant(4))), Ok(StartMode::Resume));
        assert_eq!(mode(&wal(), &saved(5, member()), Some(&join_grant(5))), Ok(StartMode::Resume));
        assert_eq!(mode(&wal(), &saved(5, member()), Some(&init_grant(9, NONCE))), Ok(StartMode::Resume));
    }

    #[test]
    fn a_wal_under_initialising_or_joining_starts_offline_as_often_as_needed() {
        for record in
            [GateRecord::Initialising { nonce: NONCE }, GateRecord::Joining { fence: Cluster::number(5) }]
        {
            assert_eq!(mode(&wal(), &saved(5, record.clone()), None), Ok(StartMode::Resume));
            assert_eq!(at(2, &wal(), &saved(5, record.clone()), None).unwrap().to_save.record, record);
        }
    }

    #[test]
    fn without_a_wal_each_further_start_needs_the_same_grant_again() {
        let initialising = saved(5, GateRecord::Initialising { nonce: NONCE });
        assert_eq!(mode(&empty(), &initialising, None), Err(GateRefusal::NoGrant));
        assert_eq!(
            mode(&empty(), &initialising, Some(&init_grant(5, NONCE))),
            Ok(StartMode::Init { nonce: NONCE })
        );
        let joining = saved(5, GateRecord::Joining { fence: Cluster::number(5) });
        assert_eq!(mode(&empty(), &joining, None), Err(GateRefusal::NoGrant));
        assert_eq!(mode(&empty(), &joining, Some(&join_grant(5))), Ok(join(false)));
    }

    #[test]
    fn an_init_is_resumed_only_on_the_disk_that_began_it() {
        let other = saved(5, GateRecord::Initialising { nonce: [8; 16] });
        let refused = mode(&empty(), &other, Some(&init_grant(6, NONCE)));
        assert!(matches!(refused, Err(GateRefusal::InitRefused { .. })), "{refused:?}");
    }

    #[test]
    fn an_init_for_a_disk_that_was_replaced_is_as_good_as_none() {
        let (name, grant) = (Cluster::name(2), init_grant(5, NONCE));
        let server =
            ServerFacts { name: &name, address: Cluster::address(2), installation: Cluster::number(7) };
        assert_eq!(decide(server, &empty(), &fresh(), Some(&grant)), Err(GateRefusal::NoGrant));
        assert!(decide(server, &wal(), &saved(5, member()), Some(&grant)).is_ok(), "a member needs none");
    }

    #[test]
    fn a_wiped_member_never_makes_a_cluster() {
        let refused = mode(&empty(), &saved(5, member()), Some(&init_grant(9, NONCE)));
        assert!(matches!(refused, Err(GateRefusal::InitRefused { .. })), "{refused:?}");
        let joining = saved(5, GateRecord::Joining { fence: Cluster::number(5) });
        assert!(mode(&empty(), &joining, Some(&init_grant(9, NONCE))).is_err());
    }

    #[test]
    fn a_wiped_member_needs_a_newer_fence_than_the_one_it_joined_under() {
        let lost = mode(&empty(), &saved(5, member()), None);
        assert!(matches!(lost, Err(GateRefusal::LostData { .. })), "{lost:?}");
        assert_eq!(
            mode(&empty(), &saved(5, member()), Some(&join_grant(5))),
            Err(GateRefusal::Spent { fence: Cluster::number(5) })
        );
        assert_eq!(mode(&empty(), &saved(5, member()), Some(&join_grant(6))), Ok(join(false)));
    }

    #[test]
    fn an_older_fence_is_stale() {
        let joining = saved(5, GateRecord::Joining { fence: Cluster::number(5) });
        let stale = Err(GateRefusal::StaleFence { have: Cluster::number(4), known: Cluster::number(5) });
        assert_eq!(mode(&empty(), &joining, Some(&join_grant(4))), stale);
        let initialising = saved(5, GateRecord::Initialising { nonce: NONCE });
        assert_eq!(mode(&empty(), &initialising, Some(&init_grant(4, NONCE))), stale);
    }

    #[test]
    fn only_a_newer_join_grant_archives_data() {
        for (disk, record) in [
            (tombstone(), member()),
            (wal(), member()),
            (wal(), GateRecord::Initialising { nonce: NONCE }),
            (wal(), GateRecord::Joining { fence: Cluster::number(5) }),
            (wal(), GateRecord::Fresh),
        ] {
            let record = saved(5, record);
            assert_eq!(mode(&disk, &record, Some(&join_grant(6))), Ok(join(true)), "{disk:?} {record:?}");
            for grant in [None, Some(&join_grant(5)), Some(&init_grant(6, NONCE))] {
                if let Ok(mode) = mode(&disk, &record, grant) {
                    assert_eq!(mode, StartMode::Resume, "{disk:?} {record:?} {grant:?}");
                }
            }
        }
    }

    #[test]
    fn a_removed_member_does_not_come_back_by_itself() {
        assert_eq!(mode(&tombstone(), &saved(5, member()), None), Err(GateRefusal::Removed));
        assert_eq!(mode(&tombstone(), &saved(5, member()), Some(&join_grant(6))), Ok(join(true)));
    }

    #[test]
    fn sqlite_is_never_touched() {
        for grant in [None, Some(&join_grant(9)), Some(&init_grant(9, NONCE))] {
            assert_eq!(mode(&sqlite(), &fresh(), grant), Err(GateRefusal::Sqlite));
        }
    }

    #[test]
    fn a_datastore_without_a_record_is_not_ours_to_start() {
        for grant in [None, Some(&init_grant(5, NONCE))] {
            let refused = mode(&wal(), &fresh(), grant);
            assert!(matches!(refused, Err(GateRefusal::UnknownData { .. })), "{refused:?}");
        }
    }

    #[test]
    fn a_member_of_another_name_or_address_is_refused() {
        let mut other = wal();
        other.member_name = Some("mini-pc-20-1a2b3c4d".into());
        for record in [member(), GateRecord::Joining { fence: Cluster::number(5) }] {
            let refused = mode(&other, &saved(5, record), None);
            assert!(matches!(refused, Err(GateRefusal::OtherName { .. })), "{refused:?}");
        }
        let moved = at(3, &wal(), &saved(5, member()), None);
        assert!(matches!(moved, Err(GateRefusal::OtherAddress { .. })), "{moved:?}");
        let mut nameless = wal();
        nameless.member_name = None;
        assert!(mode(&nameless, &saved(5, member()), None).is_err());
    }

    #[test]
    fn an_empty_wal_directory_is_a_half_wipe() {
        let mut half = wal();
        half.wal_is_empty = true;
        for record in [member(), GateRecord::Joining { fence: Cluster::number(5) }] {
            let refused = mode(&half, &saved(5, record.clone()), None);
            assert!(matches!(refused, Err(GateRefusal::HalfWiped { .. })), "{refused:?}");
            assert!(mode(&half, &saved(5, record), Some(&join_grant(5))).is_err());
        }
        assert_eq!(mode(&half, &saved(5, member()), Some(&join_grant(6))), Ok(join(true)));
    }
}
