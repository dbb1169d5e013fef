//! One provisioner and one machine, and what tests do with them.

use super::base::Base;
use super::{Passed, servers};
use crate::child::Child;
use crate::demo::muster::Muster;
use crate::demo::status::{Answer, Machine as Seen};
use crate::disk::Disk;
use crate::fleet;
use crate::lan::Lan;
use crate::machine::{Line, Machine, Mark, Spec};
use crate::{clock_ms, stop};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use system_tests::container::Container;

/// Firmware that gets no answer waits for minutes, and on a busy host twice as long.
pub(super) const LONG: Duration = Duration::from_secs(900);
/// The longest time from the kernel's start to a report of the agent, with an install in between.
pub(super) const AGENT: Duration = Duration::from_secs(600);
/// The agent's last line on the console before the installed system starts.
pub(super) const SWITCHING: &str = "switching into the installed system";
/// States that only the service of an installed system reports.
const OWN_SYSTEM: &[&str] = &["installed", "joining", "ready", "degraded"];

/// Changes a test's machine: its parts, its entry in `cluster.toml`, and what is on its disks.
pub(super) type Hardware = fn(&mut Spec, &mut String, &Path) -> Result<()>;

pub(super) struct Site<'a> {
    pub(super) lan: &'a Lan,
    pub(super) muster: Muster<'a>,
    pub(super) machine: Machine,
    pub(super) image: PathBuf,
    serve: Option<Child>,
    /// They run until they are dropped.
    pub(super) servers: Vec<Container>,
}

/// A moment, as a place in the console's text and by the clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Since {
    pub(super) mark: Mark,
    pub(super) ms: u64,
}

/// How many orders were made and carried out, according to `serve.log`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Orders {
    pub(super) made: usize,
    pub(super) done: usize,
}

impl<'a> Site<'a> {
    /// Starts a provisioner with an open admission window and the cluster's servers, and makes a machine that is off.
    pub(super) fn open(lan: &'a Lan, base: &Base, test: &str, hardware: Hardware) -> Result<Self> {
        let folder = base.folder.join(test);
        std::fs::create_dir_all(&folder)?;
        base.copy_to(&folder)?;
        let mut config = base.config.clone();
        let mut spec = fleet::spec(&base.declared, 0)?;
        hardware(&mut spec, &mut config, &folder)?;
        let muster = base.muster(lan, folder.clone());
        std::fs::write(muster.config(), config).context("writing the lab's cluster.toml")?;
        let machine = Machine::new(lan, &folder, spec)?;
        let image = base.node_image()?;
        let mut site = Self { lan, muster, machine, image, serve: None, servers: Vec::new() };
        site.serve()?;
        site.admit()?;
        site.servers = servers::start(lan, base, &folder)?;
        Ok(site)
    }

    /// Ends everything. `remove` also deletes the disks and the provisioner's state.
    pub(super) fn close(self, remove: bool) -> Result<()> {
        let folder = self.muster.folder.clone();
        drop(self);
        if !remove {
            return Ok(());
        }
        for entry in std::fs::read_dir(&folder)?.flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.contains(".disk") || name.ends_with(".vars") {
                std::fs::remove_file(entry.path())?;
            } else if entry.path().is_dir() {
                std::fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }

    /// Prints the end of the console after a failure, because CI may keep only this output. Leaves out the agent's
    /// status table.
    pub(super) fn print_last_lines(&self) {
        const LINES: usize = 40;
        let lines = self.machine.console().lines();
        let framed = |line: &Line| line.text.trim_start().starts_with(['|', '+']);
        let lines: Vec<&Line> =
            lines.iter().filter(|line| !framed(line) && !line.text.trim().is_empty()).collect();
        for line in lines.iter().skip(lines.len().saturating_sub(LINES)) {
            println!(
                "{} {} | {}",
                self.machine.name(),
                line.at_ms,
                line.text.chars().take(160).collect::<String>()
            );
        }
    }

    /// Starts `muster serve` and waits for its first answer.
    pub(super) fn serve(&mut self) -> Result<()> {
        let serve = self.serve.insert(self.muster.serve()?);
        self.muster.wait_for_answer(serve, Duration::from_secs(60))
    }

    pub(super) fn admit(&self) -> Result<()> {
        self.muster.run(&["admission", "open", "--for", "60m"], Duration::from_secs(20))
    }

    /// Sends SIGTERM. `muster serve` must end with success.
    pub(super) fn stop_serve(&mut self) -> Result<()> {
        let Some(serve) = self.serve.take() else { return Ok(()) };
        let status = serve.stop().context("`muster serve` did not end")?;
        ensure!(status.success(), "`muster serve` ended with {status} on SIGTERM");
        Ok(())
    }

    pub(super) fn disk(&self) -> Result<&Disk> {
        self.machine.disk(0)
    }

    pub(super) fn now(&self) -> Since {
        Since { mark: self.machine.console().mark(), ms: clock_ms() }
    }

    pub(super) fn power_on(&mut self) -> Result<Since> {
        let since = self.now();
        self.machine.power_on(self.lan)?;
        Ok(since)
    }

    /// Cuts the power and switches the machine on again.
    pub(super) fn power_cycle(&mut self, seed: u64) -> Result<Since> {
        self.machine.power_cut(seed)?;
        self.power_on()
    }

    pub(super) fn hear(&self, since: Since, words: &str, limit: Duration) -> Result<Line> {
        self.machine.wait_console_after(since.mark, words, limit)
    }

    /// Asks for the status until `done` is true.
    pub(super) fn see(
        &self,
        what: &str,
        limit: Duration,
        done: impl Fn(&Answer, &Seen) -> bool,
    ) -> Result<Seen> {
        let began = Instant::now();
        let mut last = String::from("no answer yet");
        loop {
            match self.muster.status() {
                Ok(answer) => {
                    if let Some(seen) = answer.machine(self.machine.name()) {
                        if done(&answer, seen) {
                            return Ok(seen.clone());
                        }
                        last = format!("{} ({})", seen.doing(), seen.reasons.join(", "));
                    }
                }
                // It asks again after a lost answer.
                Err(error) => last = format!("{error:#}"),
            }
            ensure!(began.elapsed() < limit, "{what}: not in {limit:?}; the status last was: {last}");
            ensure!(self.machine.is_on(), "{what}: the machine went off");
            stop::pause(Duration::from_millis(300))?;
        }
    }

    /// Waits until the machine runs the system on its own disk. Returns the seconds since its power-on.
    pub(super) fn own_system(&self, since: Since) -> Result<f64> {
        self.hear(since, SWITCHING, LONG).context("it did not go into its own disk's system")?;
        self.see("the installed system's service", AGENT, |answer, seen| {
            let state = seen.state.as_deref().unwrap_or_default();
            // The provisioner may still show the boot before. An answer over the LAN is always new.
            let new = answer.source == "lan"
                || seen
                    .stages
                    .iter()
                    .any(|stage| stage.step == "node" && stage.at_unix_ms.is_some_and(|at| at >= since.ms));
            OWN_SYSTEM.contains(&state) && new
        })?;
        Ok((clock_ms() - since.ms) as f64 / 1000.0)
    }

    /// Installs the machine unless that was done, and leaves it running in its own system.
    pub(super) fn be_installed(&mut self) -> Result<()> {
        if self.machine.is_on() {
            return Ok(());
        }
        let since = self.power_on()?;
        self.own_system(since).map(drop)
    }

    /// Counts the machine's orders in the provisioner's log, which continues after a restart.
    pub(super) fn orders(&self) -> Result<Orders> {
        let text = std::fs::read_to_string(self.muster.folder.join("serve.log"))?;
        let of_machine = format!("machine=\"{}\"", self.machine.name());
        let lines = || text.lines().filter(|line| line.contains(&of_machine));
        let count = |words: &str| lines().filter(|line| line.contains(words)).count();
        Ok(Orders { made: count(" to install on disk "), done: count(" is done: installed") })
    }

    /// Checks that one order was made and carried out, by the log and by the store. Returns its number.
    pub(super) fn one_install(&self) -> Result<String> {
        let orders = self.orders()?;
        ensure!(orders == Orders { made: 1, done: 1 }, "not one install but {orders:?}");
        let seen = self.see("its order", Duration::from_secs(20), |answer, seen| {
            answer.source == "provisioner" && seen.order.is_some()
        })?;
        let order = seen.order.unwrap_or_default();
        ensure!(order.state == "done", "order {} is {}", order.number, order.state);
        Ok(order.number)
    }

    /// Waits until `muster node explain` says these words. Returns its whole text.
    pub(super) fn explained(&self, words: &str, limit: Duration) -> Result<String> {
        let began = Instant::now();
        loop {
            let text = self.explain()?;
            if text.contains(words) {
                return Ok(text);
            }
            ensure!(began.elapsed() < limit, "`muster node explain` never said `{words}` but: {text}");
            stop::pause(Duration::from_millis(500))?;
        }
    }

    fn explain(&self) -> Result<String> {
        let (code, text) =
            self.muster.ask(&["node", "explain", self.machine.name()], Duration::from_secs(20))?;
        match code {
            Some(0 | 6) => Ok(text),
            _ => bail!("`muster node explain` ended with {code:?}"),
        }
    }
}

pub(super) fn passed(line: String, figures: Value) -> Result<Passed> {
    Ok(Passed { line, figures })
}
