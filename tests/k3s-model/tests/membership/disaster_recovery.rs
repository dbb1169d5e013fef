//! Simulates disasters in which all servers are lost and the cluster is restored from a snapshot.

use crate::simulation::disaster_recovery::{Disaster, Wrong};

/// A tenth of the other simulation runs, because each is longer.
fn count() -> u64 {
    crate::histories::count() / 10
}

#[test]
#[ignore = "slow"]
fn histories_of_a_restore_end_with_one_cluster_of_three_voters() {
    let run =
        |seed| Disaster::new(seed, false).run().unwrap_or_else(|wrong| panic!("seed {seed}: {wrong:?}"));
    let met: Vec<_> = (0..count()).map(run).collect();
    let counts = [
        met.iter().filter(|met| met.told_by_a_node).count(),
        met.iter().filter(|met| met.excused_split).count(),
        met.iter().filter(|met| met.old_copy).count(),
    ];
    println!("told by a node, split while cut off, old copy of the provisioner: {counts:?} of {}", met.len());
    assert!(!counts.contains(&0), "an event never happens: {counts:?}");
}

#[test]
fn nodes_that_do_not_pass_a_restore_on_are_caught() {
    assert!((0..4_000).any(|seed| Disaster::new(seed, true).run().err() == Some(Wrong::SplitBrain)));
}
