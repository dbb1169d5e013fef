//! Runs random requests and faults. A failure prints its seed, and the fewest steps that still cause it.

use crate::site::steps::{Step, draw_steps};
use crate::site::{Shape, Site};
use std::ops::Range;

/// Servers and workers. The seed chooses.
const SHAPES: [(usize, usize); 4] = [(3, 1), (3, 0), (1, 2), (5, 1)];
const STEPS: usize = 20;

fn play(cluster: &Site, steps: &[Step]) -> Site {
    let mut site = cluster.fork();
    for step in steps {
        let _refused = site.take(*step);
    }
    site.recover();
    site
}

/// The invariant that was broken, without the details.
fn verdict(site: &Site) -> Option<String> {
    site.witness.violation.as_ref()?.split(':').next().map(Into::into)
}

fn shrink(cluster: &Site, mut steps: Vec<Step>, broken: &str) -> Vec<Step> {
    for length in [8, 2, 1] {
        for start in (0..steps.len()).step_by(length).rev() {
            let mut fewer = steps.clone();
            fewer.drain(start..steps.len().min(start + length));
            if verdict(&play(cluster, &fewer)).as_deref() == Some(broken) {
                steps = fewer;
            }
        }
    }
    steps
}

fn check_seeds(seeds: Range<u64>) {
    let clusters =
        SHAPES.map(|(servers, workers)| Site::install(Shape { servers, voters: servers, workers }));
    let mut failed = Vec::new();
    for seed in seeds {
        let cluster = &clusters[seed as usize % clusters.len()];
        let steps = draw_steps(seed, cluster.shape.places(), STEPS);
        let Some(broken) = verdict(&play(cluster, &steps)) else { continue };
        let shrinks = std::env::var("MUSTER_SHRINK").as_deref() != Ok("no");
        let steps = if shrinks { shrink(cluster, steps, &broken) } else { steps };
        println!("seed {seed}: {:?}\n{steps:?}\n{}\n", cluster.shape, play(cluster, &steps).describe());
        failed.push(seed);
        // Further ones mostly repeat these.
        if failed.len() == 8 {
            break;
        }
    }
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
#[ignore = "slow"]
fn random_requests_and_faults_break_no_invariant_and_the_hints_repair_them() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("MUSTER_FIRST_SEED", 0);
    check_seeds(first..first + number("MUSTER_RUNS", 8));
}

#[test]
fn a_seed_always_gives_the_same_run() {
    let cluster = Site::install(Shape { servers: 1, voters: 1, workers: 1 });
    let [first, second] = [(); 2].map(|()| play(&cluster, &draw_steps(1, 2, 6)));
    assert_eq!((first.now, first.describe()), (second.now, second.describe()));
}

#[test]
fn a_retry_during_the_upgrade_of_the_failed_node_is_not_lost() {
    let site = play(&Site::install(Shape { servers: 1, voters: 1, workers: 2 }), &draw_steps(178, 3, STEPS));
    assert_eq!(verdict(&site), None, "{}", site.describe());
}
