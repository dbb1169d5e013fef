//! `make lab`: switches on seven machines with empty disks, waits until all are ready, and checks the cluster. It uses
//! the real programs.
//!
//! After power-on, the report is always written. The run fails if there is any complaint.

mod access;
mod after;
mod checks;
mod fetched;
mod given_k3s;
mod hardware;
mod hold;
mod k3s_restart;
mod kata;
mod prepare;
mod reinstall;
mod report;
mod restore;
mod upgrade;
mod writes;

use crate::arguments::ClusterRun;
use crate::say;
use crate::site::Site;
use anyhow::Result;
use given_k3s::GivenK3s;
use netns::stop;
use prepare::Prepared;
use rig::wait::clock_ms;
use std::collections::BTreeMap;
use std::time::Duration;

const FOLDER: &str = "target/lab-cluster";
/// How long all machines may take to be ready, with the stand-in for k3s.
const READY: Duration = Duration::from_secs(20 * 60);
/// With `--pull-cable`, how long the run still waits for that machine when all others are ready.
const PULLED_GRACE: Duration = Duration::from_secs(30);

pub fn run(asked: &ClusterRun) -> Result<bool> {
    let Prepared { setup, specs, cycled, real_k3s, newer } = Prepared::look(asked)?;
    say("starting the LAN and the provisioner");
    let mut site = Site::open(&setup, FOLDER.as_ref())?;
    site.ignores_lan_answers = true;
    if asked.fetch {
        fetched::fetch(&site.provisioner)?;
    }
    site.admit()?;
    specs.into_iter().try_for_each(|spec| site.add_guest(spec))?;
    let mut run = Run {
        asked,
        site,
        real_k3s,
        left_out: vec![],
        reinstalled: vec![],
        lan_ms: vec![],
        k3s_restart_s: BTreeMap::new(),
    };
    let outcome = run.until_ready().and_then(|()| run.afterwards(cycled.as_deref(), newer.as_ref()));
    if stop::requested() {
        outcome?;
        return Ok(false);
    }
    let complaints = unless_stopped(outcome)?;
    if asked.hold {
        complaints.iter().for_each(|complaint| println!("FAILED: {complaint}"));
        run.hold()?;
    }
    run.finish(complaints)
}

struct Run<'a> {
    asked: &'a ClusterRun,
    site: Site,
    /// With a real k3s, pods run, and everything takes longer.
    real_k3s: bool,
    /// Checks that do not suit this k3s, and why.
    left_out: Vec<String>,
    /// Machines whose disk was installed a second time.
    reinstalled: Vec<String>,
    /// How long each question to the agents took.
    lan_ms: Vec<f64>,
    /// How long each node whose k3s was restarted sent no heartbeat.
    k3s_restart_s: BTreeMap<String, f64>,
}

impl Run<'_> {
    /// Presses all power buttons and watches until all are ready.
    fn until_ready(&mut self) -> Result<()> {
        let pulled = self.asked.pull_cable.as_ref();
        if let Some(pulled) = pulled {
            self.site.guest(pulled)?.cut_link()?;
            say(&format!("unplugged the cable of {pulled}"));
        }
        self.site.began_ms = clock_ms();
        self.site.guests.iter_mut().try_for_each(|machine| machine.power_on())?;
        say(&format!("powered on {} machines", self.site.guests.len()));
        let limit = self.asked.minutes.map_or(self.patience(READY), Duration::from_mins);
        let mut plugged = self.site.declared.clone();
        plugged.retain(|machine| Some(&machine.name) != pulled);
        self.site.watch(limit, |answer| Ok(plugged.iter().all(|machine| answer.is_ready(&machine.name))))?;
        pulled.map_or(Ok(()), |name| self.site.watch(PULLED_GRACE, |answer| Ok(answer.is_ready(name))))
    }

    /// Longer for a real k3s: it starts many programs, and unpacks images first.
    fn patience(&self, time: Duration) -> Duration {
        if self.real_k3s { 3 * time } else { time }
    }

    fn verify_pods(&mut self) -> Result<Vec<String>> {
        match (self.asked.fetch, self.real_k3s) {
            (true, _) => self.verify_fetched(),
            (false, true) => self.verify(),
            (false, false) => Ok(Vec::new()),
        }
    }

    /// Runs all checks of the ready cluster. Returns a sentence for each complaint.
    fn afterwards(&mut self, cycled: Option<&str>, newer: Option<&GivenK3s>) -> Result<Vec<String>> {
        let mut complaints = checks::findings(&self.site.declared, &self.site.last);
        complaints.extend(after::loaders(&self.site.guests, cycled));
        complaints.extend(hardware::http_boots(&self.site.guests));
        complaints.extend(unless_stopped(self.microcode())?);
        complaints.extend(unless_stopped(self.time_servers())?);
        complaints.extend(unless_stopped(self.verify_pods())?);
        if self.real_k3s && self.asked.up_defaults {
            complaints.extend(unless_stopped(self.time_k3s_restarts())?);
        }
        if let Some(name) = cycled {
            complaints.extend(unless_stopped(self.power_cycle(name))?);
        }
        complaints.extend(unless_stopped(self.reinstall_nodes())?);
        if let Some(newer) = newer {
            complaints.extend(unless_stopped(self.upgrade(newer))?);
        }
        if self.asked.restore {
            complaints.extend(unless_stopped(self.restore())?);
            complaints.extend(unless_stopped(self.verify_pods())?);
        }
        complaints.extend(unless_stopped(self.keep_answers().map(|()| Vec::new()))?);
        complaints.extend(self.without_provisioner()?);
        if self.real_k3s {
            complaints.extend(unless_stopped(self.kubeconfig())?);
        }
        Ok(complaints)
    }
}

/// Makes a complaint of an error, so that the next check still runs. After Ctrl-C, the error stays one.
fn unless_stopped(outcome: Result<Vec<String>>) -> Result<Vec<String>> {
    match outcome {
        Err(error) if !stop::requested() => Ok(vec![format!("{error:#}")]),
        other => other,
    }
}
