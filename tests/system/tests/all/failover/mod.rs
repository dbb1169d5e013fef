//! How long failures and planned changes interrupt the API and a Service, with real etcd, keepalived and Kubernetes under
//! the k3s stand-in. docs/bench.md has the method and the results.

/// Runs all events with both sets of timers, and prints the table.
mod benchmark;
/// Power cuts, pulled cables and planned changes.
mod events;
/// The cluster, and which server has which duty.
mod site;
/// Counts needless failovers under load, and switches the timers.
mod stability;

/// A number from the environment.
fn read_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}
