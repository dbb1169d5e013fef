//! A random operator and random faults on three servers and a worker, with real etcd and Kubernetes, while a client writes.
//!
//! After each round of steps the faults end, and the hints of `muster status` must lead back to a ready cluster.
//! `MUSTER_SEED` repeats the steps of a run, but not the timing of the machines. `MUSTER_MINUTES` sets its length.

/// Files on data disks.
mod data;
/// Begins and ends faults.
mod faults;
/// Follows hints until the cluster is ready.
mod hints;
/// Runs the operator's commands in the background.
mod requests;
/// Draws the steps from a seed.
mod steps;

use super::etcd::{Etcd, count_running};
use faults::Faults;
use requests::Requests;
use rig::clients::writer::Writer;
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::lan::address;
use rig::wait::{clock_ms, poll};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use steps::{Dice, Step};

const SERVERS: [u8; 3] = [1, 2, 3];
const WORKER: u8 = 4;
const MACHINES: [u8; 4] = [1, 2, 3, WORKER];
const MODE: Mode = Mode::Full("v1.33.4+k3s1");
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

#[test]
#[ignore = "soak: half an hour"]
fn random_requests_and_faults_lose_no_data_and_hints_lead_back_to_ready() {
    let seed = read_number("MUSTER_SEED").unwrap_or(clock_ms() / 1000);
    let minutes = read_number("MUSTER_MINUTES").unwrap_or(30);
    println!(
        "MUSTER_SEED={seed} MUSTER_MINUTES={minutes}, with {}",
        rig::programs::etcd().unwrap().display()
    );
    let cluster = start_cluster();
    let etcd = Etcd::watch(SERVERS.into_iter().map(|n| cluster.machine(n)));
    cluster.wait("etcd has three voters", || etcd.three_voters());
    let writer = Writer::start_paced(&cluster, &SERVERS.map(address), WRITE_INTERVAL, WRITE_TIMEOUT).unwrap();
    let mut run = Run {
        cluster: &cluster,
        requests: Requests::new(&cluster),
        faults: Faults::new(&cluster, &etcd),
        end: Instant::now() + Duration::from_secs(60 * minutes),
    };
    let mut dice = Dice::new(seed);
    let mut followed = Counts::default();
    let mut round = 0;
    while Instant::now() < run.end {
        round += 1;
        cluster.note(&format!("=== round {round}"));
        data::write_files(&cluster, round);
        run.play_round(&dice.draw_round());
        cluster.note("=== the faults have ended");
        hints::follow_until_ready(&cluster, &etcd, &mut followed);
        etcd.assert_one_cluster_and_one_change_at_a_time();
        data::assert_files_are_kept(&cluster, round);
    }
    let written = writer.end(&SERVERS.map(address)).unwrap();
    cluster.note(&format!("seed {seed} has passed {round} rounds"));
    println!("operations: {}\ntheir outcomes: {}", run.requests.started, run.requests.outcomes);
    println!("faults: {}\nhints followed: {followed}", run.faults.begun);
    println!("acknowledged writes: {}, longest gap {:.0?}", written.names.len(), written.longest_gap);
}

fn read_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

fn start_cluster() -> Cluster {
    let mut config = Config::new(3, 1);
    data::declare_disks(&mut config);
    let cluster = Cluster::new(MODE, config);
    data::insert_disks(&cluster);
    cluster.bring_up(MODE);
    cluster.provisioner.must(&["admission", "close"]);
    data::start_pod(&cluster);
    cluster
}

struct Run<'a> {
    cluster: &'a Cluster,
    requests: Requests<'a>,
    faults: Faults<'a>,
    /// No step begins after this.
    end: Instant,
}

impl Run<'_> {
    fn play_round(&mut self, steps: &[Step]) {
        // Until then, only Muster stops servers.
        let first_outage = steps.iter().position(Step::is_server_outage).unwrap_or(steps.len());
        let sampler = count_running(self.cluster, Arc::new(Mutex::new(SERVERS.into())), SAMPLE_INTERVAL);
        self.take_steps(&steps[..first_outage]);
        let samples = sampler.end();
        assert!(samples.keys().all(|running| *running >= 2), "samples by running members: {samples:?}");
        self.take_steps(&steps[first_outage..]);
        self.requests.interrupt_all();
        self.faults.end_all();
    }

    fn take_steps(&mut self, steps: &[Step]) {
        for step in steps.iter().take_while(|_| Instant::now() < self.end) {
            match *step {
                Step::Request(request) => self.requests.start(request),
                Step::Fault(fault, length) => self.faults.begin(fault, length, self.requests.is_idle()),
                Step::Wait(length) => {
                    let tend = || {
                        self.requests.collect_ended();
                        self.faults.end_due();
                        self.cluster.provisioner.check_running()
                    };
                    poll(length, tend, |()| false).unwrap();
                }
            }
        }
    }
}

/// How often each kind of thing has happened.
#[derive(Default)]
struct Counts(BTreeMap<String, usize>);

impl Counts {
    /// The kind is the text before any parenthesis.
    fn add(&mut self, what: &str) {
        *self.0.entry(what.split('(').next().unwrap().into()).or_default() += 1;
    }

    fn total(&self) -> usize {
        self.0.values().sum()
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:?}", self.total(), self.0)
    }
}
