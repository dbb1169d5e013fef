//! Decides when a server takes a snapshot for all nodes. Pure.

use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::snapshot::Snapshot;

/// At this age in seconds, the leader takes a new one. The rest of the hour is for the copies.
const LEADER_S: u64 = 50 * 60;
/// The other servers wait so much longer. They are needed if the leader has an old agent, or no room.
const OTHERS_S: u64 = 5 * 60;
/// A new leader first hears what the others have. And k3s takes one snapshot at a time, also the one before a join.
const SETTLE_S: u64 = 20;

/// A healthy voter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Server {
    pub identity: ClusterIdentity,
    pub is_leader: bool,
    /// For how long it has been healthy.
    pub healthy_s: u64,
    /// When somebody else last took a snapshot here: an operator, k3s, or the provisioner before a change.
    pub other: Option<u64>,
}

/// `kept` is the newest one that this node has or can get.
pub(super) fn is_due(server: Server, kept: Option<&Snapshot>, now: u64) -> bool {
    let delay = if server.is_leader { 0 } else { OTHERS_S };
    match kept.filter(|kept| kept.identity == server.identity && !kept.is_from_the_future(now)) {
        None => server.healthy_s >= SETTLE_S + delay,
        Some(kept) => {
            now.saturating_sub(kept.taken_at) >= LEADER_S + delay
                || server.other.is_some_and(|other| (kept.taken_at..now).contains(&other))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::k3s::gate::testing::identity;
    use crate::testing::Cluster;
    use muster_protocol::ids::{Digest, Number};

    const NOW: u64 = 1_800_000_000;

    fn taken(taken_at: u64) -> Snapshot {
        let (server, k3s, restored) = (Cluster::name(1), String::new(), Number::default());
        Snapshot { server, identity: identity(), k3s, taken_at, restored, digest: Digest([0; 32]), bytes: 1 }
    }

    fn server(is_leader: bool) -> Server {
        Server { identity: identity(), is_leader, healthy_s: 60, other: None }
    }

    #[test]
    fn the_leader_takes_one_before_the_hour_is_over_and_the_others_if_it_does_not() {
        let due = |is_leader, minutes: u64| is_due(server(is_leader), Some(&taken(NOW - minutes * 60)), NOW);
        assert_eq!([49, 50, 55].map(|minutes| due(true, minutes)), [false, true, true]);
        assert_eq!([49, 50, 55].map(|minutes| due(false, minutes)), [false, false, true]);
    }

    #[test]
    fn one_of_another_cluster_or_from_the_future_counts_as_none() {
        let other = Snapshot { identity: ClusterIdentity { cluster_id: 1, ..identity() }, ..taken(NOW) };
        for kept in [None, Some(&other), Some(&taken(NOW + 86_400))] {
            assert!(is_due(server(true), kept, NOW) && !is_due(server(false), kept, NOW));
            assert!(is_due(Server { healthy_s: 600, ..server(false) }, kept, NOW));
            assert!(!is_due(Server { healthy_s: 1, ..server(true) }, kept, NOW));
        }
    }

    #[test]
    fn a_snapshot_by_hand_renews_the_copy_once() {
        let due = |other| is_due(Server { other: Some(other), ..server(false) }, Some(&taken(NOW - 60)), NOW);
        assert_eq!([NOW - 61, NOW - 60, NOW - 1, NOW + 9].map(due), [false, true, true, false]);
    }

    #[test]
    fn a_restored_cluster_ranks_before_the_old_one_and_a_wrong_clock_blocks_nothing() {
        let restored = Snapshot { restored: Cluster::number(5), ..taken(NOW - 600) };
        let ranks = [taken(NOW + 86_400), taken(NOW - 60), taken(NOW), restored].map(|one| one.rank(NOW));
        assert!(ranks.is_sorted_by(|lower, higher| lower < higher), "{ranks:?}");
    }
}
