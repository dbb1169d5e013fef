//! Asks for every ordered pair of disruptions. What is expected depends on the number of voters, not on the kinds.

use crate::site::{Shape, Site};
use muster::cluster::permit::Disruption;

/// Long enough for any disruption to stop its server, also after a restart of the provisioner.
const BEGIN_S: u64 = 24;

fn list_disrupted(site: &Site) -> Vec<usize> {
    (0..site.shape.servers).filter(|at| site.is_disrupted(*at)).collect()
}

/// The first one's server was told to stop, and still reports that it is healthy. The second must leave the others alone.
fn check_pairs(servers: usize, voters: usize, dead: usize, is_wanted: impl Fn([Disruption; 2]) -> bool) {
    let mut cluster = Site::install(Shape { servers, voters, workers: 0, adopted: 0 });
    let alive = voters - dead;
    (alive..voters).for_each(|at| cluster.switch_off(at));
    cluster.run_for(70);
    cluster.faults.stop_delay_ms = 55_000;
    let mut begun = 0;
    // A teardown ends or refuses every other disruption.
    let kinds = || Disruption::ALL.iter().filter(|kind| **kind != Disruption::Teardown);
    for &first in kinds() {
        let begin = || {
            let mut site = cluster.fork();
            let is_accepted = site.disrupt(first, 1.min(alive.saturating_sub(1))).is_ok();
            let has_begun = is_accepted && site.run_until(BEGIN_S, |site| !list_disrupted(site).is_empty());
            (site, has_begun)
        };
        let (after_first, has_begun) = begin();
        let is_possible = first != Disruption::Join || voters < servers;
        assert!(
            has_begun || voters < 3 || dead > 0 || !is_possible,
            "{first} does not begin\n{}",
            after_first.describe()
        );
        begun += usize::from(has_begun);
        let other = (0..alive).find(|at| !after_first.is_disrupted(*at)).unwrap_or(0);
        for &second in kinds().filter(|second| is_wanted([first, **second])) {
            for restarts in [false, true] {
                let mut site = if restarts { after_first.clone() } else { begin().0 };
                if restarts {
                    site.service.restart();
                    site.run_for(4);
                }
                let may_overlap = second == Disruption::Shutdown;
                let overlaps = |site: &Site| !may_overlap && list_disrupted(site).len() > 1;
                let is_accepted = site.disrupt(second, other).is_ok();
                let has_failed = site.run_until(if is_accepted { BEGIN_S } else { 0 }, overlaps);
                assert!(
                    !has_failed && site.witness.violation.is_none(),
                    "{first}, then {second}; {dead} of {voters} dead; restart: {restarts}\n{}",
                    site.describe()
                );
            }
        }
    }
    assert!(begun > 0 || alive == 0, "nothing has begun");
}

#[test]
#[ignore = "slow"]
fn no_pair_of_disruptions_costs_the_quorum_or_stops_two_servers() {
    for (servers, voters) in [(1, 1), (3, 2), (3, 3)] {
        [0, 1].into_iter().for_each(|dead| check_pairs(servers, voters, dead, |_| true));
    }
}

#[test]
#[ignore = "slow"]
fn no_pair_does_so_with_five_voters() {
    [0, 1].into_iter().for_each(|dead| check_pairs(5, 5, dead, |_| true));
}

#[test]
#[ignore = "slow"]
fn no_pair_does_so_while_a_server_can_join() {
    for (servers, voters, dead) in [(3, 1, 0), (5, 3, 0), (5, 3, 1)] {
        check_pairs(servers, voters, dead, |pair| pair.contains(&Disruption::Join));
    }
}

/// The operator repeats a request that is refused. After a removal or a shutdown, too few voters are left.
#[test]
#[ignore = "soak: part of `make soak`"]
fn two_disruptions_that_are_asked_for_at_once_both_finish() {
    let cluster = Site::install(Shape { servers: 3, voters: 3, workers: 0, adopted: 0 });
    let is_lasting = |it: &&Disruption| {
        [Disruption::Join, Disruption::Removal, Disruption::Shutdown, Disruption::Teardown].contains(it)
    };
    let kinds = || Disruption::ALL.iter().filter(|it| !is_lasting(it));
    for (&first, &second) in kinds().flat_map(|first| kinds().map(move |second| (first, second))) {
        let mut site = cluster.fork();
        site.disrupt(first, 1).unwrap();
        let is_accepted = (0..600).any(|_| site.disrupt(second, 2).inspect_err(|_| site.run_for(1)).is_ok());
        site.recover();
        assert!(
            is_accepted && site.witness.violation.is_none(),
            "{first}, then {second}\n{}",
            site.describe()
        );
    }
}
