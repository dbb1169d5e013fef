//! `lab waiting`: measures how long a machine takes from power-on to `waiting` in the provisioner's status.
//!
//! The machine has an empty disk, and there is no admission window. So it netboots, sends its hello, and waits.

use crate::arguments::Inputs;
use crate::fleet;
use crate::site::setup::Setup;
use crate::site::{Site, parts};
use anyhow::{Context, Result, ensure};
use rig::guest::Spec;
use rig::wait::{clock_ms, poll_every};
use std::time::Duration;

const FOLDER: &str = "target/waiting";
const LIMIT_S: f64 = 180.0;
/// It does not ask more often, because each question takes CPU time from the machine.
const EVERY: Duration = Duration::from_millis(200);

/// Prints a line for each run, and `median N.N s` in the end. scripts/bench.sh reads that.
pub fn run(inputs: &Inputs, runs: u32) -> Result<()> {
    let first = fleet::read(&inputs.config)?.into_iter().next().context("no machine is declared")?;
    let spec = fleet::spec(&first, 0)?;
    let mut setup = Setup::new(inputs, vec![first])?;
    setup.builds.push(parts::build(spec.arch, &parts::boot_image(&inputs.bin, spec.arch)?));
    // A capture would take time.
    setup.capture = false;
    let mut took = Vec::new();
    for round in 1..=runs {
        let seconds = once(&setup, &spec).with_context(|| format!("run {round}"))?;
        println!("run {round}: {seconds:.1} s");
        took.push(seconds);
    }
    took.sort_by(f64::total_cmp);
    println!("median {:.1} s", took.get(took.len() / 2).copied().unwrap_or_default());
    Ok(())
}

/// Measures once, with a new provisioner and a new machine.
fn once(setup: &Setup, spec: &Spec) -> Result<f64> {
    let mut site = Site::open(setup, FOLDER.as_ref())?;
    site.add_guest(spec.clone())?;
    site.began_ms = clock_ms();
    site.guest(&spec.name)?.power_on()?;
    poll_every(EVERY, || {
        site.check_running()?;
        let seen = site.provisioner.try_status()?.machine(&spec.name).cloned().unwrap_or_default();
        let seconds = site.seconds(clock_ms());
        if seen.state.as_deref() == Some("waiting") {
            site.print_stages(&seen);
            return Ok(Some(seconds));
        }
        ensure!(
            seconds < LIMIT_S,
            "{} is not `waiting` after {seconds:.0} s; its state is {}",
            spec.name,
            seen.doing()
        );
        Ok(None)
    })
}
