//! `lab faults`: one machine with real firmware, the real provisioner and the real boot image goes through faults, and joins a
//! cluster of machines in containers. docs/lab.md lists the tests.

// what all tests use
/// A provisioner's state that is made once and copied for each test.
mod base;
/// Reads the marker and the partitions on a machine's disk.
mod disk;
/// The other machines of the cluster.
mod servers;
/// One provisioner and one machine, and what tests do with them.
mod site;

// the tests
mod hung_system;
mod joins;
mod own_system;
mod power_cut;
mod power_cycles;
mod rough_boot;
mod secrets;

// their results
mod report;

use crate::arguments::Faults;
use crate::demo::{config, parts};
use crate::lan::{Lan, Plan};
use crate::{clock_ms, stop};
use anyhow::{Context, Result, bail};
use base::Base;
use muster_protocol::words;
use report::{Entry, Report};
use serde_json::Value;
use site::{Hardware, Site};
use std::time::Instant;

/// The last one is the machine of all tests. The others are the servers of its cluster.
const MACHINES: [&str; 4] = ["mini-pc-1", "mini-pc-2", "mini-pc-3", "mini-pc-4"];

/// The result of a test that passed.
struct Passed {
    line: String,
    figures: Value,
}

words!(
    /// They run in this order, with the same machine. `Secrets` switches it off. `OwnSystem` runs alone.
    FaultTest {
        RoughBoot = "rough-boot",
        PowerCut = "power-cut",
        Joins = "joins",
        HungSystem = "hung-system",
        PowerCycles = "power-cycles",
        Secrets = "secrets",
        OwnSystem = "own-system",
    }
);

impl FaultTest {
    fn hardware(self) -> Hardware {
        if self == Self::OwnSystem { own_system::hardware } else { |_, _, _| Ok(()) }
    }

    fn run(self, site: &mut Site<'_>, base: &Base, asked: &Faults, seed: u64) -> Result<Passed> {
        let thorough = asked.thorough;
        match self {
            Self::RoughBoot => rough_boot::run_test(site),
            Self::PowerCut => power_cut::run_test(site, thorough, seed),
            Self::Joins => joins::run_test(site),
            Self::PowerCycles => power_cycles::run_test(site, thorough, seed),
            Self::HungSystem => hung_system::run_test(site, base),
            Self::Secrets => secrets::run_test(site, base),
            Self::OwnSystem => own_system::run_test(site, base, &asked.inputs.bin, seed),
        }
    }
}

pub fn run(asked: &Faults) -> Result<bool> {
    let fault_tests = picked(&asked.only)?;
    let folder = std::path::absolute(&asked.folder)?;
    let text = std::fs::read_to_string(&asked.inputs.config)
        .with_context(|| asked.inputs.config.display().to_string())?;
    // Fails here, before anything is started, if a part is missing.
    let binary = parts::muster(&asked.inputs.bin)?;
    let builds = parts::builds(
        &asked.inputs.bin,
        &["x86_64"],
        None,
        &config::version(&text, "k3s")?,
        &config::version(&text, "kata")?,
    )?;
    if folder.exists() {
        std::fs::remove_dir_all(&folder).with_context(|| format!("clearing {}", folder.display()))?;
    }
    let seed = asked.seed.unwrap_or_else(clock_ms);
    let lan = Lan::build(&Plan::new(&folder))?;
    let began = Instant::now();
    // The machine with its own system is the only one of its cluster.
    let machines = if fault_tests.contains(&FaultTest::OwnSystem) { &MACHINES[..1] } else { &MACHINES };
    let base = Base::make(&lan, binary, &folder, &text, builds, machines)?;
    say(&format!(
        "the LAN and the provisioner's state are ready; {} fault tests, seed {seed}",
        fault_tests.len()
    ));

    let mut report = Report::new(seed);
    let mut kept: Option<Site<'_>> = None;
    for (at, fault_test) in fault_tests.iter().enumerate() {
        let entry = run_one(*fault_test, &lan, &base, &mut kept, asked, seed);
        if stop::requested() {
            bail!(stop::Stopped);
        }
        println!("{entry}");
        let passed = entry.has_passed();
        report.add(entry);
        let is_last = at + 1 == fault_tests.len();
        // After a failed test, the next one gets a new machine.
        if (!passed || is_last)
            && let Some(site) = kept.take()
        {
            site.close(passed && !asked.keep)?;
        }
    }
    drop(kept);
    if !asked.keep {
        base.remove()?;
    }
    report.total_s = began.elapsed().as_secs_f64();
    let file = folder.join("report.json");
    report.write(&file)?;
    println!("{}", report.summary());
    println!("look at: {}", file.display());
    println!("         {}/TEST/NAME.console, serve.log, muster.log", folder.display());
    Ok(report.has_passed())
}

/// Runs one test, with the machine of the test before it or with a new one.
fn run_one<'a>(
    fault_test: FaultTest,
    lan: &'a Lan,
    base: &Base,
    kept: &mut Option<Site<'a>>,
    asked: &Faults,
    seed: u64,
) -> Entry {
    let began = Instant::now();
    let mut run = || -> Result<Passed> {
        let mut site = match kept.take() {
            Some(site) => site,
            None => Site::open(lan, base, fault_test.word(), fault_test.hardware())?,
        };
        let result = fault_test.run(&mut site, base, asked, seed);
        if result.is_err() {
            site.print_last_lines();
        }
        *kept = Some(site);
        result
    };
    let result = run();
    Entry::new(fault_test.word(), began.elapsed(), result)
}

fn picked(only: &[FaultTest]) -> Result<Vec<FaultTest>> {
    if only.len() > 1 && only.contains(&FaultTest::OwnSystem) {
        bail!("own-system runs alone");
    }
    // It takes long, and only it needs an arm64 system.
    let by_default = |one: &FaultTest| only.is_empty() && *one != FaultTest::OwnSystem;
    Ok(FaultTest::ALL.iter().copied().filter(|one| by_default(one) || only.contains(one)).collect())
}

fn say(text: &str) {
    println!("lab: {text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_tests_run_in_their_own_order_and_own_system_runs_alone() {
        use FaultTest::{HungSystem, OwnSystem, PowerCut};
        assert_eq!(picked(&[HungSystem, PowerCut]).unwrap(), [PowerCut, HungSystem]);
        assert_eq!(picked(&[]).unwrap(), FaultTest::ALL[..6]);
        assert!(picked(&[OwnSystem, PowerCut]).is_err());
    }
}
