//! Decides which nodes keep a copy of the snapshot, so that its traffic does not grow with the cluster. Pure.

use muster_protocol::ids::Role;
use muster_protocol::keys::PublicKey;
use muster_protocol::roster::Roster;

/// With one server, seven nodes all keep a copy.
const WORKERS: usize = 6;

/// All servers do, and the workers with the lowest keys. Keys are random, so these are not all of one kind or in one place.
pub(super) fn keeps_copy(roster: &Roster, key: &PublicKey) -> bool {
    let workers = || roster.nodes.iter().filter(|node| node.role == Role::Worker);
    workers().all(|node| node.key != *key) || workers().filter(|node| node.key < *key).count() < WORKERS
}

#[cfg(test)]
mod tests {
    use super::super::due::{Server, is_due};
    use super::*;
    use crate::node::k3s::gate::testing::identity;
    use crate::node::k3s::snapshot_file::tests::sealed;
    use crate::testing::Cluster;
    use muster_protocol::roster::Member;
    use muster_protocol::snapshot::Snapshot;

    fn roster(servers: u8, nodes: u8) -> Roster {
        let cluster = Cluster::new();
        let member = |n| Member {
            name: Cluster::name(n),
            key: cluster.node(n).public(),
            role: if n <= servers { Role::Server } else { Role::Worker },
            address: Some(Cluster::address(n)),
        };
        Roster { nodes: (1..=nodes).map(member).collect(), ..cluster.roster() }
    }

    fn keepers(roster: &Roster) -> Vec<PublicKey> {
        roster.nodes.iter().map(|node| node.key).filter(|key| keeps_copy(roster, key)).collect()
    }

    #[test]
    fn seven_nodes_all_keep_a_copy_and_a_new_worker_displaces_one_at_most() {
        assert_eq!([1, 3, 5].map(|servers| keepers(&roster(servers, 7)).len()), [7; 3]);
        for nodes in 7..20 {
            let (before, after) = (keepers(&roster(3, nodes)), keepers(&roster(3, nodes + 1)));
            assert!(before.iter().filter(|key| !after.contains(key)).count() <= 1);
        }
    }

    /// The figures of docs/bench.md.
    #[test]
    fn ten_times_the_nodes_cost_the_servers_a_third_more_traffic() {
        const HOURS: u64 = 10;
        let (_root, first) = sealed(&Cluster::new(), b"etcd");
        let leader = Server { identity: identity(), is_leader: true, healthy_s: 60, other: None };
        let megabytes_per_hour = |nodes| {
            let others = keepers(&roster(3, nodes)).len() as u64 - 1;
            let (mut kept, mut sent) = (None, 0);
            for now in (0..HOURS * 3600).step_by(10) {
                if is_due(leader, kept.as_ref(), now) {
                    kept = Some(Snapshot { taken_at: now, ..first.snapshot.clone() });
                    sent += 200 * others;
                }
            }
            sent / HOURS
        };
        assert_eq!([7, 70].map(megabytes_per_hour), [1440, 1920]);
    }
}
