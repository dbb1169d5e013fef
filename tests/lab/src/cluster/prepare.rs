//! Finds everything that a run needs, before anything is started.

use super::given_k3s::GivenK3s;
use super::{access, after};
use crate::arguments::ClusterRun;
use crate::site::parts;
use crate::site::setup::{Setup, allow_slow_machines};
use crate::{fleet, say};
use anyhow::{Result, bail, ensure};
use rig::config::{Config, Declared};
use rig::guest::{First, Spec, emulated};
use rig::vip::VIP;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// How many processors emulate all machines of the example well enough.
const PROCESSORS: usize = 4;

pub(super) struct Prepared {
    pub(super) setup: Setup,
    pub(super) specs: Vec<Spec>,
    /// The machine that loses its power when all are ready.
    pub(super) cycled: Option<String>,
    pub(super) real_k3s: bool,
    /// For an upgrade at the end.
    pub(super) newer: Option<GivenK3s>,
}

impl Prepared {
    pub(super) fn look(asked: &ClusterRun) -> Result<Self> {
        let look = |option: &str, folder: &Option<PathBuf>| {
            folder.as_deref().map(|folder| GivenK3s::look(option, folder)).transpose()
        };
        let (given, newer) = (look("--k3s", &asked.k3s)?, look("--upgrade", &asked.upgrade)?);
        let all = fleet::read(&asked.inputs.config)?;
        let few =
            if asked.only.is_empty() && !asked.all { few(&all, &fleet::specs(&all, &all)?) } else { None };
        let declared = fleet::pick(all.clone(), few.as_ref().unwrap_or(&asked.only))?;
        let chosen = |name: &str| declared.iter().any(|machine| machine.name == name);
        if let Some(pulled) = &asked.pull_cable {
            ensure!(chosen(pulled), "--pull-cable {pulled}: no such machine in this run");
        }
        for (option, name) in [("--reinstall", &asked.reinstall), ("--swap-disk", &asked.swap_disk)] {
            if let Some(name) = name {
                ensure!(chosen(name), "{option} {name}: no such machine in this run");
            }
        }
        let has = |role: &str| declared.iter().any(|machine| machine.role == role);
        ensure!(
            !asked.restore || (has("server") && has("worker")),
            "--restore needs a server, and a worker that keeps the snapshot\nhint: list both in --only"
        );
        let cycled = after::network_first(&declared).map(str::to_owned);
        let mut specs = fleet::specs(&all, &declared)?;
        let is_released = asked.fetch && !asked.stand_in;
        let real = is_released || given.as_ref().is_some_and(|given| !given.stand_in);
        if let Some(newer) = newer.as_ref().filter(|newer| newer.stand_in == real) {
            let (has, gets) =
                if real { ("a real k3s", "a stand-in") } else { ("the stand-in", "a real k3s") };
            bail!("--upgrade {}: the cluster has {has}, and this is {gets}", newer.folder.display());
        }
        if real {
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

        let mut setup = Setup::new(&asked.inputs, declared)?;
        let folder = given.as_ref().map(|given| &*given.folder);
        for arch in specs.iter().map(|spec| spec.arch).collect::<BTreeSet<_>>() {
            let bin = &asked.inputs.bin;
            setup.builds.push(match asked.fetch {
                true => parts::build(arch, &parts::System::find(arch, None)?.options(bin, arch)?),
                false => parts::all(bin, arch, &setup.config, folder)?,
            });
        }
        if asked.up_defaults {
            use_defaults_of_up(&mut setup.config);
        }
        if asked.no_kata {
            remove_sandboxes(&mut setup);
        } else if is_released {
            setup.config.set("kata", "require", "kvm");
        }
        if let Some(version) = given.and_then(|given| given.version) {
            setup.config.set("k3s", "version", version);
        }
        if specs.iter().any(|spec| emulated(spec.arch)) {
            allow_slow_machines(&mut setup.config)?;
        }
        Ok(Self { setup, specs, cycled, real_k3s: real, newer })
    }
}

/// The keys of `[k3s]` in which the first `cluster.toml` of `muster up` differs from the example.
fn use_defaults_of_up(config: &mut Config) {
    config.set("k3s", "registration", format!("vip:{VIP}"));
    config.set("k3s", "move_vip", true);
    config.set("k3s", "fast_failover", true);
    config.set("k3s", "extra", toml::toml! { flannel-backend = "vxlan" });
}

/// Without a sandbox node, nobody downloads or installs Kata.
fn remove_sandboxes(setup: &mut Setup) {
    for machine in &mut setup.declared {
        machine.sandbox = Some(false);
        setup.config.machine(&machine.name).insert("sandbox".into(), false.into());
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
        "starting only {} of {} machines, because this host has to emulate them on {processors} CPUs; \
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
            "the machines need {wanted_mib} MiB, but only {free} MiB are free: use fewer (--only) or smaller ones (--memory)"
        ));
    }
}

fn available_mib(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? / 1024)
}
