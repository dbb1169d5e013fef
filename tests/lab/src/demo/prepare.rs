//! Finds everything that a demo needs, before anything is started.

use super::given_k3s::GivenK3s;
use super::parts::{self, Build};
use super::{access, after, config, first_steps, say};
use crate::arguments::Demo;
use crate::fleet::{self, Declared};
use crate::machine::{First, Spec, emulated};
use anyhow::{Context, Result, bail, ensure};
use std::path::PathBuf;

/// How many processors emulate all machines of the example well enough.
const PROCESSORS: usize = 4;

#[derive(Debug)]
pub(super) struct Prepared {
    /// The operator's `cluster.toml`.
    pub(super) config: String,
    pub(super) declared: Vec<Declared>,
    pub(super) specs: Vec<Spec>,
    /// The machine that loses its power when all are ready.
    pub(super) cycled: Option<String>,
    pub(super) given: Option<GivenK3s>,
    /// For an upgrade at the end.
    pub(super) newer: Option<GivenK3s>,
    pub(super) steps: Vec<first_steps::Step>,
    pub(super) muster: PathBuf,
    pub(super) builds: Vec<Build>,
}

impl Prepared {
    pub(super) fn look(asked: &Demo) -> Result<Self> {
        let config = std::fs::read_to_string(&asked.inputs.config)
            .with_context(|| asked.inputs.config.display().to_string())?;
        let look = |option: &str, folder: &Option<PathBuf>| {
            folder.as_deref().map(|folder| GivenK3s::look(option, folder)).transpose()
        };
        let (given, newer) = (look("--k3s", &asked.k3s)?, look("--upgrade", &asked.upgrade)?);
        let all = fleet::declared(&config)?;
        let specs = all.iter().enumerate().map(|(place, machine)| fleet::spec(machine, place));
        let specs = specs.collect::<Result<Vec<_>>>()?;
        let few = if asked.only.is_empty() && !asked.all { few(&all, &specs) } else { None };
        let declared = fleet::pick(all, few.as_ref().unwrap_or(&asked.only))?;
        let chosen = |name: &str| declared.iter().any(|machine| machine.name == name);
        if let Some(pulled) = &asked.pull_cable {
            ensure!(chosen(pulled), "--pull-cable {pulled}: no such machine in this run");
        }
        for (option, name) in [("--reinstall", &asked.reinstall), ("--swap-disk", &asked.swap_disk)] {
            if let Some(name) = name {
                ensure!(chosen(name), "{option} {name}: no such machine in this run");
            }
        }
        if asked.reinstall.is_some() && asked.reinstall == asked.swap_disk {
            bail!(
                "an empty disk is installed anyway\nhint: --reinstall and --swap-disk name different machines"
            );
        }
        let cycled = after::network_first(&declared).map(str::to_owned);
        let mut specs: Vec<Spec> = specs.into_iter().filter(|spec| chosen(&spec.name)).collect();
        let real = given.as_ref().is_some_and(|given| !given.stand_in);
        if let Some(newer) = newer.as_ref().filter(|newer| newer.stand_in == real) {
            let (has, gets) =
                if real { ("a real k3s", "a stand-in") } else { ("the stand-in", "a real k3s") };
            bail!("--upgrade {}: the cluster has {has}, and this is {gets}", newer.folder.display());
        }
        if real || asked.reinstall.is_some() || asked.swap_disk.is_some() {
            access::kubectl()?;
        }
        for (spec, machine) in specs.iter_mut().zip(&declared) {
            if real {
                size_for_pods(spec, machine.role == "server");
            }
            spec.cpus = asked.cpus.unwrap_or(spec.cpus);
            spec.memory_mib = asked.memory_mib.unwrap_or(spec.memory_mib);
            if Some(&spec.name) == cycled.as_ref() {
                spec.first = First::Network;
            }
        }
        warn_of_memory(specs.iter().map(|spec| u64::from(spec.memory_mib)).sum());

        let steps = first_steps::read(first_steps::README)?;
        let mut arches: Vec<&str> = specs.iter().map(|spec| spec.arch.word()).collect();
        arches.sort_unstable();
        arches.dedup();
        let folder = given.as_ref().map(|given| &*given.folder);
        let (k3s, kata) = (config::version(&config, "k3s")?, config::version(&config, "kata")?);
        let muster = parts::muster(&asked.inputs.bin)?;
        let builds = parts::builds(&asked.inputs.bin, &arches, folder, &k3s, &kata)?;
        Ok(Self { config, declared, specs, cycled, given, newer, steps, muster, builds })
    }

    /// Pods run in this cluster.
    pub(super) fn real_k3s(&self) -> bool {
        self.given.as_ref().is_some_and(|given| !given.stand_in)
    }
}

/// Emulated machines need so much time that etcd loses its leader again and again if few processors run all of them.
fn few(all: &[Declared], specs: &[Spec]) -> Option<Vec<String>> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let few = fleet::one_of_each(all);
    let is_slow = processors < PROCESSORS && specs.iter().any(|spec| emulated(spec.arch));
    if !is_slow || few.len() == all.len() {
        return None;
    }
    say(&format!(
        "{} of {} machines start, because this computer emulates them with {processors} processors; \
         `scripts/lab.sh --all` starts all",
        few.len(),
        all.len()
    ));
    Some(few)
}

/// Makes room for k3s, its own pods, and the containers of `muster verify`.
fn size_for_pods(spec: &mut Spec, server: bool) {
    spec.memory_mib = if server { 3072 } else { 2048 };
    spec.cpus = 2;
}

/// Only warns, because guests do not use all their memory at once: a host that is a little too small may be enough.
fn warn_of_memory(wanted_mib: u64) {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    if let Some(free) = available_mib(&text).filter(|free| *free < wanted_mib) {
        say(&format!(
            "the machines have {wanted_mib} MiB, this computer has {free} MiB free: use fewer (--only) or smaller ones (--memory)"
        ));
    }
}

fn available_mib(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? / 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_memory_is_read_in_mib() {
        assert_eq!(available_mib("MemTotal: 1 kB\nMemAvailable:    2097152 kB\n"), Some(2048));
        assert_eq!(available_mib(""), None);
    }
}
