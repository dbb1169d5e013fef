//! `make lab`: switches on seven machines with empty disks, waits until all are ready, and checks the cluster. It uses
//! the real programs.
//!
//! After power-on, the report is always written. The demo fails if there is any complaint.

mod access;
mod additions;
mod after;
pub(crate) mod canary;
mod checks;
pub(crate) mod config;
mod disk;
mod finish;
mod first_steps;
mod given_k3s;
mod hardware;
mod hold;
pub(crate) mod muster;
mod needles;
pub(crate) mod parts;
mod prepare;
mod reinstall;
mod report;
mod set_up;
pub(crate) mod status;
mod timeline;
mod upgrade;
pub mod waiting;
mod watch;
mod writes;

use crate::arguments::Demo;
use crate::child::Child;
use crate::fleet::Declared;
use crate::lan::{Lan, Plan};
use crate::login::Login;
use crate::machine::Machine;
use crate::{clock_ms, stop};
use anyhow::{Context, Result, bail};
use given_k3s::GivenK3s;
use muster::Muster;
use prepare::Prepared;
use set_up::ReadersView;
use status::Answer;
use std::io::IsTerminal;
use std::time::{Duration, Instant};
use watch::Watch;

const FOLDER: &str = "target/demo";
/// What is not real in any run. The report lists it.
const STAND_INS: &[&str] = &[
    "hardware: QEMU machines (TCG) with the SMBIOS strings of the real products",
    "hardware: one or two virtual CPUs each; kernels get `no_timer_check`, `init_on_alloc=0` and a list of `lsm` without BPF from SMBIOS",
    "network: one bridge in network namespaces, dnsmasq as the foreign DHCP server",
];
/// How long all machines may take to be ready, with the stand-in for k3s.
const READY: Duration = Duration::from_secs(20 * 60);
/// With `--pull-cable`, how long the demo still waits for that machine when all others are ready.
const PULLED_GRACE: Duration = Duration::from_secs(30);

pub fn run(asked: &Demo) -> Result<bool> {
    let folder = std::path::absolute(FOLDER)?;
    let prepared = Prepared::look(asked)?;
    if folder.exists() {
        std::fs::remove_dir_all(&folder).with_context(|| format!("clearing {}", folder.display()))?;
    }
    let lan = Lan::build(&Plan::new(&folder))?;
    say("a LAN, and on it a DHCP server that knows nothing of netbooting");
    let muster = Muster { lan: &lan, binary: prepared.muster.clone(), folder: folder.clone() };
    let login = Login::make(&folder)?;
    let (serve, last_step) = set_up::provisioner(&muster, &prepared, &login)?;

    let real_k3s = prepared.real_k3s();
    let Prepared { declared, specs, cycled, newer, .. } = prepared;
    let mut run = Run {
        asked,
        lan: &lan,
        muster,
        login,
        serve,
        last_step,
        declared,
        machines: Vec::new(),
        real_k3s,
        left_out: Vec::new(),
        reinstalled: Vec::new(),
        last: Answer::default(),
        power_on_ms: 0,
        lan_ms: Vec::new(),
        watch: Watch::new(std::io::stdout().is_terminal()),
    };
    for spec in specs {
        run.machines.push(Machine::new(&lan, &folder, spec)?);
    }
    let outcome = run
        .until_ready()
        .and_then(|complaints| run.afterwards(complaints, cycled.as_deref(), newer.as_ref()));
    if stop::requested() {
        outcome?;
        return Ok(false);
    }
    let complaints = match outcome {
        Ok(complaints) => complaints,
        Err(error) => vec![format!("{error:#}")],
    };
    if asked.hold {
        complaints.iter().for_each(|complaint| println!("NOT WELL: {complaint}"));
        run.hold()?;
    }
    let last = std::mem::take(&mut run.last);
    run.finish(&last, complaints, &folder)
}

struct Run<'a> {
    asked: &'a Demo,
    lan: &'a Lan,
    muster: Muster<'a>,
    login: Login,
    serve: Child,
    /// The README's last command, which shows when all are ready.
    last_step: String,
    declared: Vec<Declared>,
    machines: Vec<Machine>,
    /// With a real k3s, pods run, and everything takes longer.
    real_k3s: bool,
    /// Checks that do not suit this k3s, and why.
    left_out: Vec<String>,
    /// Machines whose disk was installed a second time.
    reinstalled: Vec<String>,
    /// The newest complete answer; the report is made from it.
    last: Answer,
    power_on_ms: u64,
    /// How long each question to the agents took.
    lan_ms: Vec<f64>,
    watch: Watch,
}

impl Run<'_> {
    /// Presses all power buttons and watches until all are ready.
    fn until_ready(&mut self) -> Result<Vec<String>> {
        if let Some(pulled) = &self.asked.pull_cable {
            for machine in self.machines.iter_mut().filter(|machine| machine.name() == pulled) {
                machine.cut_link(self.lan)?;
                say(&format!("the cable of {pulled} is out"));
            }
        }
        self.power_on_ms = clock_ms();
        self.machines.iter_mut().try_for_each(|machine| machine.power_on(self.lan))?;
        say(&format!("{} machines are switched on", self.machines.len()));
        let limit = self.asked.minutes.map_or(self.patience(READY), Duration::from_mins);
        let shown = ReadersView::open(&self.muster, &self.last_step)?;
        self.watch(limit, |answer, names| {
            Ok(names.iter().all(|name| answer.machine(name).is_some_and(status::Machine::is_ready)))
        })?;
        shown.all_ready(&self.declared)
    }

    /// Longer for a real k3s: it starts many programs, and unpacks images first.
    fn patience(&self, time: Duration) -> Duration {
        if self.real_k3s { 3 * time } else { time }
    }

    /// Asks for the status and shows it until `done` returns true. Fails if that takes too long, or if the provisioner
    /// or a machine stops.
    fn watch(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&Answer, &[String]) -> Result<bool>,
    ) -> Result<()> {
        let names: Vec<String> = self.declared.iter().map(|machine| machine.name.clone()).collect();
        let started = Instant::now();
        let mut others_ready: Option<Instant> = None;
        loop {
            match self.muster.status() {
                Ok(answer) => self.last = answer,
                Err(error) if stop::requested() => return Err(error),
                // One lost answer does not matter. Below it checks whether the provisioner has ended.
                Err(error) => eprintln!("lab: {error:#}"),
            }
            let since = Duration::from_millis(clock_ms().saturating_sub(self.power_on_ms));
            let rows = watch::rows(&names, &self.last, |name| self.last_line(name));
            self.watch.show(since, &rows);
            if done(&self.last, &names)? {
                self.watch.leave();
                return Ok(());
            }
            if self.serve.ended().is_some() {
                self.watch.leave();
                bail!(
                    "`muster serve` ended by itself{}",
                    muster::tail(&self.muster.folder.join("serve.log"), 8)
                );
            }
            if let Some(dead) = self.machines.iter().find(|machine| !machine.is_on()) {
                bail!("{} went off; see {}", dead.name(), dead.console().file().display());
            }
            let pulled = self.asked.pull_cable.as_deref();
            let waiting = |name: &&String| !self.last.machine(name).is_some_and(status::Machine::is_ready);
            if names.iter().filter(waiting).all(|name| Some(&**name) == pulled) && pulled.is_some() {
                others_ready.get_or_insert_with(Instant::now);
            }
            if started.elapsed() >= limit || others_ready.is_some_and(|since| since.elapsed() >= PULLED_GRACE)
            {
                let late: Vec<String> =
                    names.iter().filter(waiting).map(|name| self.why_not_ready(name)).collect();
                bail!("not ready after {:.0} s: {}", since.as_secs_f64(), late.join("; "));
            }
            stop::pause(Duration::from_secs(2))?;
        }
    }

    /// Runs all checks of the ready cluster. Returns a sentence for each complaint.
    fn afterwards(
        &mut self,
        mut complaints: Vec<String>,
        cycled: Option<&str>,
        newer: Option<&GivenK3s>,
    ) -> Result<Vec<String>> {
        complaints.extend(checks::findings(&self.declared, &self.last));
        complaints.extend(after::loaders(&self.machines, cycled));
        complaints.extend(hardware::http_boots(&self.machines));
        complaints.extend(unless_stopped(self.microcode())?);
        complaints.extend(unless_stopped(self.time_servers())?);
        if self.real_k3s {
            complaints.extend(unless_stopped(self.verify())?);
        }
        if let Some(name) = cycled {
            complaints.extend(unless_stopped(self.power_cycle(name))?);
        }
        complaints.extend(unless_stopped(self.reinstall_nodes())?);
        if let Some(newer) = newer {
            complaints.extend(unless_stopped(self.upgrade(newer))?);
        }
        complaints.extend(unless_stopped(self.keep_answers().map(|()| Vec::new()))?);
        complaints.extend(self.without_provisioner()?);
        if self.real_k3s {
            complaints.extend(unless_stopped(self.kubeconfig())?);
        }
        Ok(complaints)
    }

    fn why_not_ready(&self, name: &str) -> String {
        match self.last.machine(name) {
            Some(machine) if machine.state.is_some() => {
                let why = machine.reasons.join(", ");
                format!("{name} is {}{}{why}", machine.doing(), if why.is_empty() { "" } else { ": " })
            }
            Some(_) | None => {
                format!("{name} was never heard of; its console last said `{}`", self.last_line(name))
            }
        }
    }

    fn last_line(&self, name: &str) -> String {
        let machine = self.machines.iter().find(|machine| machine.name() == name);
        machine.and_then(|machine| machine.console().lines().pop()).map(|line| line.text).unwrap_or_default()
    }
}

/// Makes a complaint of an error, so that the next check still runs. After Ctrl-C, the error stays one.
fn unless_stopped(outcome: Result<Vec<String>>) -> Result<Vec<String>> {
    match outcome {
        Err(error) if !stop::requested() => Ok(vec![format!("{error:#}")]),
        other => other,
    }
}

fn say(text: &str) {
    println!("lab: {text}");
}
