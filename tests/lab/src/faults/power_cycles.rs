//! Fault test `power-cycles`: an installed machine loses its power. Each time, it must start the system on its own disk,
//! also without a provisioner, and must not be installed again. Nothing may be written to the partition table, the ESP and
//! the root partitions.

use super::disk::partition;
use super::machine::passed;
use super::{Passed, say};
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use rig::guest::First;
use serde_json::json;

/// What the firmware tries first, and whether a provisioner runs. Only `make soak` uses all: firmware that tries the network
/// first waits for minutes if nobody answers.
const CYCLES: [(First, bool); 5] = [
    (First::Disk, false),
    (First::Network, false),
    (First::Network, true),
    (First::Disk, true),
    (First::Network, true),
];

pub(super) fn run_test(site: &mut Site, is_soak: bool, seed: u64) -> Result<Passed> {
    let cycles = if is_soak { &CYCLES[..] } else { &CYCLES[..1] };
    site.be_installed()?;
    let starting = [0..1 << 20, partition(site.disk()?, 1)?.start..partition(site.disk()?, 3)?.end];
    let writes = |site: &Site| -> Result<u64> {
        let disk = site.disk()?;
        starting.iter().map(|range| disk.changes_in(range.clone())).sum()
    };
    let (installed, orders) = (writes(site)?, site.orders()?);

    let mut seconds = Vec::new();
    let mut unflushed = 0;
    for (cycle, (first, is_served)) in (1..).zip(cycles) {
        if !is_served {
            site.provisioner.try_stop()?;
        }
        site.vm_mut().try_first(*first);
        unflushed += site.disk()?.counters()?.bytes_unflushed;
        let since = site.power_cycle(seed.wrapping_add(cycle))?;
        let took = site.own_system(since).with_context(|| format!("power cycle {cycle}"))?;
        let written = writes(site)? - installed;
        ensure!(written == 0, "power cycle {cycle}: table, ESP or a root was written to {written} times");
        let asked = site.vm().console().said_after(since.mark, site.vm().spec().netboot_words()).is_some();
        ensure!(
            asked == (*first == First::Network),
            "power cycle {cycle}: the firmware did not try {first:?} first"
        );
        let who = if *is_served { "" } else { ", without a provisioner" };
        say(&format!(
            "power cycle {cycle} of {}: booted after {took:.0} s, {first:?} first{who}",
            cycles.len()
        ));
        if !is_served {
            site.provisioner.try_serve()?;
        }
        seconds.push(took);
    }
    ensure!(
        site.orders()? == orders,
        "an install order was issued or executed: {:?}, before {orders:?}",
        site.orders()?
    );
    let times = seconds.iter().map(|took| format!("{took:.0}")).collect::<Vec<_>>().join(", ");
    passed(
        format!(
            "booted the installed system after {times} s, the first time without a provisioner; 0 writes to table, ESP and roots"
        ),
        json!({
            "seconds": seconds, "writes_to_table_esp_and_roots": 0, "unflushed_bytes_at_the_cuts": unflushed,
        }),
    )
}
