//! `scripts/bench.sh failover`: runs all events with each set of timers. Two clusters side by side would starve each other.
//!
//! `MUSTER_ROUNDS` (default 5), `MUSTER_ROWS=Power,Reboot` and `MUSTER_TIMERS=fast` or `k3s` shorten it.

use super::events::{Event, Measurement};
use super::read_number;
use super::site::Site;
use std::collections::BTreeMap;

#[test]
#[ignore = "soak: a benchmark, which `make bench` runs"]
fn both_sets_of_timers() {
    let names = std::env::var("MUSTER_TIMERS").unwrap_or("k3s,fast".into());
    assert!(names.split(',').all(|name| ["k3s", "fast"].contains(&name)), "MUSTER_TIMERS is k3s or fast");
    let runs: Vec<_> = names.split(',').map(|name| (name, measure_events(name == "fast"))).collect();
    println!("\nThe worst of each event, with real etcd, keepalived and Kubernetes under the k3s stand-in:");
    for event in select_events() {
        println!("{event:?}");
        for (name, results) in &runs {
            println!("  {name:4} timers: {}", summarise(&results[&event]));
        }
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
