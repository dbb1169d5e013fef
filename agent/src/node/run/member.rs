//! Decides whether this server has become an etcd member, and whether it was removed. Pure.

use crate::node::k3s::gate::decide::is_member_of;
use crate::node::k3s::gate::record::{DatastoreFiles, GateState};
use muster_protocol::etcd::{GateRecord, OtherMember, OwnMember};
use muster_protocol::ids::NodeName;
use std::net::Ipv4Addr;

/// What one round found out about this server.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemberFacts<'a> {
    pub node: &'a NodeName,
    pub address: Ipv4Addr,
    pub disk: &'a DatastoreFiles,
    pub own: &'a OwnMember,
    /// The gate's record in the last report that the provisioner answered.
    pub acknowledged: Option<&'a GateRecord>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum WrongCluster {
    #[error("k3s joined a different cluster than the one in its grant")]
    NotGranted,
    #[error("etcd belongs to a different cluster than the recorded one")]
    NotRecorded,
}

/// Returns the new state of the gate, if it changes. An error is shown to the operator.
pub(super) fn next(saved: &GateState, seen: MemberFacts<'_>) -> Result<Option<GateState>, WrongCluster> {
    let Some((name, peers)) = voter(seen) else { return Ok(None) };
    let Some(identity) = seen.own.identity else { return Ok(None) };
    match &saved.record {
        GateRecord::Fresh => Ok(None),
        // Wait until the provisioner knows that the new cluster began on this disk. Otherwise it would treat
        // this member as one of an unknown cluster and stop.
        GateRecord::Initialising { .. } if seen.acknowledged != Some(&saved.record) => Ok(None),
        GateRecord::Joining { .. } if saved.expected.is_some_and(|granted| granted != identity) => {
            Err(WrongCluster::NotGranted)
        }
        GateRecord::Initialising { .. } | GateRecord::Joining { .. } => {
            let record = GateRecord::Member { identity, name, address: seen.address };
            Ok(Some(GateState { record, expected: Some(identity), peers, ..saved.clone() }))
        }
        GateRecord::Member { identity: recorded, .. } if *recorded != identity => {
            Err(WrongCluster::NotRecorded)
        }
        GateRecord::Member { .. } if saved.peers != peers => Ok(Some(GateState { peers, ..saved.clone() })),
        GateRecord::Member { .. } => Ok(None),
    }
}

/// Whether the other servers removed this member although its datastore still exists. etcd then stays
/// unhealthy for ever, and the server must join again with a new grant.
/// Lists that are `Ok` were confirmed by a quorum.
pub(super) fn is_removed(
    saved: &GateState,
    disk: &DatastoreFiles,
    outside: &[OtherMember],
    me: Ipv4Addr,
) -> bool {
    let joined = match saved.record {
        GateRecord::Joining { .. } | GateRecord::Member { .. } => disk.data.wal,
        GateRecord::Fresh | GateRecord::Initialising { .. } => false,
    };
    let mut lists = outside.iter().filter_map(|outside| outside.members.as_ref().ok()).peekable();
    joined && lists.peek().is_some() && lists.all(|list| list.iter().all(|member| member.peer != Some(me)))
}

/// Our member's name and the addresses of the others, if we are a healthy voter in etcd's member list.
fn voter(seen: MemberFacts<'_>) -> Option<(String, Vec<Ipv4Addr>)> {
    let own = seen.own;
    if own.learner || !own.healthy || own.leader.is_none() {
        return None;
    }
    let members = own.members.as_ref().ok()?;
    let listed = members.iter().find(|member| member.id == own.member_id && !member.learner)?;
    let name = seen.disk.member_name.clone()?;
    if listed.name.as_ref() != Some(&name) || !is_member_of(&name, seen.node) {
        return None;
    }
    let mut peers: Vec<_> =
        members.iter().filter(|member| member.id != own.member_id).filter_map(|member| member.peer).collect();
    peers.sort_unstable();
    Some((name, peers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::k3s::gate::testing;
    use crate::testing::{Cluster, a_member, a_voter};
    use muster_protocol::etcd::{ClusterIdentity, EtcdMember};
    use muster_protocol::ids::Digest;

    const NAME: &str = "mini-pc-2-1a2b3c4d";

    fn identity(cluster_id: u64) -> ClusterIdentity {
        ClusterIdentity { ca: Digest([1; 32]), cluster_id }
    }

    fn learner(n: u8) -> EtcdMember {
        EtcdMember { learner: true, ..a_member(n) }
    }

    fn own() -> OwnMember {
        OwnMember { ready: false, ..a_voter(2, &[1, 2]) }
    }

    fn saved(record: GateRecord) -> GateState {
        GateState { expected: Some(identity(7)), ..testing::saved(5, record) }
    }

    fn joining() -> GateRecord {
        GateRecord::Joining { fence: Cluster::number(5) }
    }

    fn run(
        saved: &GateState,
        own: &OwnMember,
        acknowledged: Option<&GateRecord>,
    ) -> Result<Option<GateState>, WrongCluster> {
        let disk = testing::wal();
        let node = Cluster::name(2);
        next(saved, MemberFacts { node: &node, address: Cluster::address(2), disk: &disk, own, acknowledged })
    }

    #[test]
    fn a_joiner_seen_as_a_healthy_voter_becomes_a_member() {
        let next = run(&saved(joining()), &own(), None).unwrap().unwrap();
        let record =
            GateRecord::Member { identity: identity(7), name: NAME.into(), address: Cluster::address(2) };
        assert_eq!(next.record, record);
        assert_eq!(next.peers, [Cluster::address(1)]);
        assert_eq!(next.fence, Cluster::number(5));
    }

    #[test]
    fn a_learner_or_a_half_seen_voter_does_not() {
        let not_yet: [&dyn Fn(&mut OwnMember); 6] = [
            &|own| own.learner = true,
            &|own| own.healthy = false,
            &|own| own.leader = None,
            &|own| own.members = Err("context deadline exceeded".into()),
            &|own| own.members = Ok(vec![a_member(1), learner(2)]),
            &|own| own.identity = None,
        ];
        for (at, change) in not_yet.iter().enumerate() {
            let mut own = own();
            change(&mut own);
            assert_eq!(run(&saved(joining()), &own, None), Ok(None), "{at}");
        }
    }

    #[test]
    fn a_joiner_in_another_cluster_is_no_member() {
        let mut other = own();
        other.identity = Some(identity(8));
        assert!(run(&saved(joining()), &other, None).is_err());
    }

    #[test]
    fn an_init_becomes_a_member_after_the_provisioner_saw_it_begin() {
        let record = GateRecord::Initialising { nonce: [3; 16] };
        assert_eq!(run(&saved(record.clone()), &own(), None), Ok(None));
        assert_eq!(run(&saved(record.clone()), &own(), Some(&GateRecord::Fresh)), Ok(None));
        assert!(run(&saved(record.clone()), &own(), Some(&record)).unwrap().is_some());
    }

    #[test]
    fn a_member_keeps_its_identity_and_learns_its_peers() {
        let member = run(&saved(joining()), &own(), None).unwrap().unwrap();
        assert_eq!(run(&member, &own(), None), Ok(None));
        let mut more = own();
        more.members = Ok((1..=3).map(a_member).collect());
        let peers = run(&member, &more, None).unwrap().unwrap().peers;
        assert_eq!(peers, [Cluster::address(1), Cluster::address(3)]);
        more.identity = Some(identity(9));
        assert!(run(&member, &more, None).is_err());
    }

    #[test]
    fn a_member_in_no_list_was_removed_and_silence_removes_nobody() {
        let disk = testing::wal();
        let outside =
            |n, members| OtherMember { address: Cluster::address(n), peer_port: true, ca: None, members };
        let removed =
            |outside: &[OtherMember]| is_removed(&saved(joining()), &disk, outside, Cluster::address(2));
        let without = || outside(1, Ok(vec![a_member(1), a_member(3)]));
        let with = || outside(3, Ok(vec![a_member(1), learner(2)]));
        let silent = || outside(3, Err("context deadline exceeded".into()));
        assert!(removed(&[without(), silent()]));
        assert!(!removed(&[without(), with()]));
        assert!(!removed(&[silent()]) && !removed(&[]));
        let initialising = saved(GateRecord::Initialising { nonce: [1; 16] });
        assert!(!is_removed(&initialising, &disk, &[without()], Cluster::address(2)));
        assert!(!is_removed(
            &saved(joining()),
            &DatastoreFiles::default(),
            &[without()],
            Cluster::address(2)
        ));
    }
}
