//! `scripts/bench.sh failover`: runs all events on two clusters side by side, one with each set of timers.
//!
//! `MUSTER_ROUNDS` (default 5) and `MUSTER_ROWS=Power,Reboot` shorten it.

use super::events::{Event, Measurement};
use super::read_number;
use super::site::Site;
use std::collections::BTreeMap;

#[test]
#[ignore = "soak: a benchmark, which `make bench` runs"]
fn both_sets_of_timers() {
    let runs = [false, true].map(|is_fast| std::thread::spawn(move || measure_events(is_fast)));
    let [default, fast] = runs.map(|run| run.join()).map(Result::unwrap);
    println!("\nThe worst of each event, with real etcd, keepalived and Kubernetes under the k3s stand-in:");
    for (event, measurements) in default {
        println!("{event:?}\n  k3s's timers:  {}", summarise(&measurements));
        println!("  fast_failover: {}", summarise(&fast[&event]));
    }
}

fn measure_events(is_fast: bool) -> BTreeMap<Event, Vec<Measurement>> {
    let events = select_events();
    let site = Site::start(is_fast);
    let mut results: BTreeMap<Event, Vec<Measurement>> = BTreeMap::new();
    for round in 1..=read_number("MUSTER_ROUNDS", 5) {
        for event in &events {
            let measured = [event.measure(&site, round)];
            site.cluster.note(&format!("fast_failover = {is_fast}, {event:?}: {}", summarise(&measured)));
            results.entry(*event).or_default().extend(measured);
            site.wait_until_healthy();
        }
    }
    results
}

fn select_events() -> Vec<Event> {
    let find = |name: &str| {
        let found = Event::ALL.into_iter().find(|event| format!("{event:?}") == name);
        found.unwrap_or_else(|| panic!("MUSTER_ROWS: `{name}` is not one of {:?}", Event::ALL))
    };
    std::env::var("MUSTER_ROWS").map_or(Event::ALL.into(), |list| list.split(',').map(find).collect())
}

fn summarise(all: &[Measurement]) -> String {
    let calls = || all.iter().flat_map(|it| &it.calls);
    let mut text =
        format!("API paused {:.2} s", all.iter().map(|it| it.api_pause).max().unwrap().as_secs_f32());
    if let Some(failing) = calls().map(|it| it.failing).max() {
        let failed: usize = calls().map(|it| it.failed).sum();
        let sent: usize = calls().map(|it| it.sent).sum();
        text += &format!("; Service failed for {:.1} s, {failed} of {sent} requests", failing.as_secs_f32());
    }
    match all.iter().map(|it| it.bystanders).sum() {
        0 => text,
        count @ 1_usize.. => format!("{text}; {count} HEALTHY NODES BECAME NotReady"),
    }
}
