//! Runs random requests and faults. A failure prints its seed, and the fewest steps that still cause it.

use crate::site::steps::{Step, draw_steps, vary_steps};
use crate::site::{Shape, Site, reach};
use std::cell::{LazyCell, OnceCell};
use std::time::Instant;

/// The seed chooses.
const SHAPES: [Shape; 9] = [
    Shape::new(3, 1),
    Shape::new(3, 0),
    Shape::new(1, 2),
    Shape { voters: 0, ..Shape::new(3, 1) },
    Shape { adopted: 1, ..Shape::new(3, 1) },
    Shape::new(3, 0),
    Shape { adopted: 1, ..Shape::new(1, 0) },
    Shape::new(5, 1),
    PARTLY_JOINED,
];
pub(super) const PARTLY_JOINED: Shape = Shape { voters: 1, ..Shape::new(3, 0) };
const STEPS: usize = 20;

pub(super) fn install(shape: Shape) -> Site {
    if shape == PARTLY_JOINED { Site::install_partly() } else { Site::install(shape) }
}

pub(super) fn play(cluster: &Site, steps: &[Step]) -> Site {
    play_on(cluster.fork(), steps)
}

pub(super) fn play_on(mut site: Site, steps: &[Step]) -> Site {
    steps.iter().for_each(|step| site.take(*step));
    site.recover();
    site
}

/// The invariant that was broken, without the details.
fn verdict(site: &Site) -> Option<String> {
    site.witness.violation.as_ref()?.split(':').next().map(Into::into)
}

fn shrink(cluster: &Site, mut steps: Vec<Step>, broken: &str) -> Vec<Step> {
    for length in [10, 4, 2, 1] {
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

fn read_number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// Plays these steps. If they break an invariant, returns the fewest that do, and what has happened.
fn find_failure(cluster: &Site, steps: Vec<Step>) -> Option<String> {
    let run = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| play(cluster, &steps)));
    let Ok(site) = run else { return Some(format!("{:?}\n{steps:?}\nit panics\n", cluster.shape)) };
    let broken = verdict(&site)?;
    if std::env::var("MUSTER_SHRINK").as_deref() == Ok("no") {
        return Some(format!("{:?}\n{}\n", cluster.shape, site.describe()));
    }
    let steps = shrink(cluster, steps, &broken);
    Some(format!("{:?}\n{steps:?}\n{}\n", cluster.shape, play(cluster, &steps).describe()))
}

/// Looks for relatives of a fixed fault, in `MUSTER_VARIATIONS` runs that resemble its steps.
pub(super) fn check_variations(shape: Shape, steps: &[Step]) {
    let cluster = LazyCell::new(|| install(shape));
    let first = read_number("MUSTER_FIRST_SEED", 0);
    for seed in first..first + read_number("MUSTER_VARIATIONS", 0) {
        if let Some(failure) = find_failure(&cluster, vary_steps(seed, shape.places(), steps)) {
            panic!("seed {seed} fails, as a variation: {failure}");
        }
    }
}

fn check_seeds(seeds: impl Iterator<Item = u64>) {
    let clusters = SHAPES.map(|_| OnceCell::new());
    let focus = std::env::var("MUSTER_FOCUS").unwrap_or_default();
    let (began, mut runs, mut requests, mut failed) = (Instant::now(), 0, 0, Vec::new());
    for seed in seeds.take_while(|_| began.elapsed().as_secs() < read_number("MUSTER_SECONDS", u64::MAX)) {
        let shape = seed as usize % SHAPES.len();
        let cluster = clusters[shape].get_or_init(|| install(SHAPES[shape]));
        let steps = draw_steps(seed, cluster.shape.places(), STEPS);
        let listed = format!("{steps:?}");
        if !focus.split_whitespace().all(|words| words.split('|').any(|word| listed.contains(word))) {
            continue;
        }
        runs += 1;
        requests += steps.iter().filter(|step| matches!(step, Step::Ask(_))).count();
        let Some(failure) = find_failure(cluster, steps) else { continue };
        println!("seed {seed} fails, in run {runs}: {failure}");
        failed.push(seed);
        if failed.len() as u64 == read_number("MUSTER_FAILURES", 1) {
            break;
        }
    }
    println!(
        "{}\n{runs} runs of {STEPS} steps, with {requests} requests, in {:.0?}",
        reach::summarise(),
        began.elapsed()
    );
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn the_first_seeds_break_no_invariant() {
    check_seeds(0..4);
}

#[test]
#[ignore = "slow"]
fn random_requests_and_faults_break_no_invariant_and_the_hints_repair_them() {
    let first = read_number("MUSTER_FIRST_SEED", 4);
    match std::env::var("MUSTER_SEEDS") {
        Ok(list) => check_seeds(list.split_whitespace().map(|seed| seed.parse().unwrap())),
        Err(_) => check_seeds(first..first + read_number("MUSTER_RUNS", 28)),
    }
}

#[test]
fn a_seed_always_gives_the_same_run() {
    let [first, second] = [(); 2].map(|()| play(&Site::install(Shape::new(1, 1)), &draw_steps(1, 2, 6)));
    assert_eq!((first.now, first.describe()), (second.now, second.describe()));
}
