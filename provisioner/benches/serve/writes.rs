//! Measures what an idle provisioner with seven nodes writes to its disk, as the kernel counts it in `/proc/PID/io`.
//!
//! Most writes come only every 10 to 30 minutes. So after the real program has been watched for two minutes, this process
//! runs its core on the same store with a simulated clock. The day's figure is the sum of both, which may count some twice.

use crate::at_most;
use crate::scale::{self, Fleet, SERVERS, address, key, name};
use crate::support::home::Home;
use crate::support::lan::QuietLan;
use muster::config;
use muster::context::{Now, Requester};
use muster::serve::beacon::{BLOCK, BeaconState, EVERY};
use muster::serve::run;
use muster::store::{StoreError, events};
use muster_protocol::ids::{InstanceId, Number};
use muster_protocol::keys::PublicKey;
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::signed::{Signed, Trust};
use rig::wait::clock_ms;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

const NODES: u8 = 7;
const DAY_S: u64 = 86_400;
const WATCHED_S: u64 = 120;
const SIMULATED_S: u64 = 2 * 3600;
/// How often an agent sends its tokens again.
const TOKENS_S: u64 = 600;

pub(super) fn measure(lan: &QuietLan) -> bool {
    // /tmp may be in memory, where the kernel counts no writes.
    tempfile::env::override_temp_dir("/var/tmp".as_ref()).unwrap();
    let hosts = [lan.add_host(50)];
    let (home, orders) = scale::installed(lan, &hosts, NODES);
    let (service, fleet) =
        (home.serve_with(lan.provisioner(), &crate::dist("muster"), &[]), Arc::new(Fleet::default()));
    let threads = scale::start_reports(&home, &hosts, &orders, &fleet);
    // The first reports change the store, and the backup of that follows a minute later.
    scale::sleep(Duration::from_secs(130));
    // Its log is a file here, so the count includes it.
    let log = || fs::metadata(service.serve_log()).unwrap().len();
    let before = (written(&service.pid().to_string()), log());
    scale::sleep(Duration::from_secs(WATCHED_S));
    let (watched, logged) = (written(&service.pid().to_string()) - before.0, log() - before.1);
    fleet.stop(threads);
    service.stop();
    println!("muster serve wrote {watched} bytes in {WATCHED_S} s; its log grew by {logged}");

    let simulated = simulate(&home, &orders);
    println!("its core wrote {simulated} bytes in {SIMULATED_S} simulated seconds");
    assert!(simulated > 0, "the kernel counts no writes to `{}`: is it in memory?", home.path("").display());
    let per_day = watched * DAY_S / WATCHED_S + simulated * DAY_S / SIMULATED_S;
    at_most("idle with 7 nodes, MB written per day", per_day as f64 / 1e6, 100.0)
}

/// Returns the bytes written after two first rounds of tokens.
fn simulate(home: &Home, orders: &[Number]) -> u64 {
    let mut core = run::core(config::load(&home.path("cluster.toml")).unwrap(), &home.state()).unwrap();
    let (trust, began) = (core.context().trust.clone(), clock_ms());
    let mut beacon = BeaconState::new(trust.clone(), core.context().online.clone(), InstanceId([0; 8]), 0, 0);
    // As in an old cluster, whose backups are larger.
    let filled: Result<(), StoreError> = core.context().store.write(|tx| {
        let mut notes = (1..=NODES).flat_map(|n| (0..200).map(move |_| name(n)));
        notes.try_for_each(|name| events::note(tx, began, name.as_str(), "an event ".repeat(10), None))
    });
    filled.unwrap();
    let mut requests =
        Vec::from_iter((1..=NODES).zip(orders).map(|(n, order)| scale::first_request(n, NODES, *order)));
    let mut before = 0;
    for second in (0..2 * TOKENS_S + SIMULATED_S).step_by(5) {
        if second == 2 * TOKENS_S {
            before = written("self");
        }
        let now = Now { mono_ms: second * 1000, unix_ms: began + second * 1000, clock: true };
        core.tick(now).unwrap();
        if second.is_multiple_of(BLOCK * EVERY.as_secs()) {
            beacon.reserve(&core.context().store).unwrap();
        }
        for (n, request) in (1..=NODES).zip(&mut requests) {
            // Each server has its own minute, so that they share neither a commit nor a backup.
            let is_due = n <= SERVERS && second % TOKENS_S == 120 * u64::from(n);
            request.boxes = if is_due { tokens(n, &trust) } else { Vec::new() };
            request.status.sequence += 1;
            request.status.uptime_ms += 5000;
            let from = Requester { key: key(n).public(), address: address(n).into() };
            let reply = core.sync(now, &from, request).unwrap();
            scale::accept(request, reply, &trust);
        }
    }
    written("self") - before
}

/// What the server `n` sends: both tokens for the recovery key and the other servers, and one for each worker.
fn tokens(n: u8, trust: &Trust) -> Vec<Signed<SealedBox>> {
    let (sender, rng) = (key(n), &mut rand_core::UnwrapErr(getrandom::SysRng));
    let others = (1..=NODES).filter(|other| *other != n).map(|other| (key(other).public(), other <= SERVERS));
    let mut boxes = Vec::new();
    let mut seal = |secret, to: &PublicKey| {
        // As long as a token with the hash of its CA.
        let sealed =
            SealedBox::seal(trust.cluster, secret, &[0; 140], sender.public().fingerprint(), to, rng);
        boxes.push(Signed::by_key(trust.cluster, &sender, &sealed.unwrap()));
    };
    for (to, is_server) in others.chain([(trust.recovery, true)]) {
        seal(Secret::AgentToken, &to);
        if is_server {
            seal(Secret::ServerToken, &to);
        }
    }
    boxes
}

fn written(process: &str) -> u64 {
    let counts = fs::read_to_string(format!("/proc/{process}/io")).unwrap();
    counts.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}
