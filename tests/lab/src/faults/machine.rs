//! What the fault tests do with their machine in QEMU.

use super::Passed;
use crate::site::Site;
use anyhow::{Context, Result, bail, ensure};
use rig::guest::disk::Disk;
use rig::guest::{Guest, Line, Mark};
use rig::provisioner::Output;
use rig::status::{Machine as Seen, Status};
use rig::wait::{clock_ms, poll};
use serde_json::Value;
use std::time::Duration;

/// Firmware that gets no answer waits for minutes, and on a busy host twice as long.
pub(super) const LONG: Duration = Duration::from_secs(900);
/// The longest time from the kernel's start to a report of the agent, with an install in between.
pub(super) const AGENT: Duration = Duration::from_secs(600);
/// The agent's last line on the console before the installed system starts.
pub(super) const SWITCHING: &str = "switching into the installed system";
/// States that only the service of an installed system reports.
const OWN_SYSTEM: &[&str] = &["installed", "joining", "ready", "degraded"];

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

impl Site {
    /// The machine that the tests are about.
    pub(super) fn vm(&self) -> &Guest {
        &self.guests[0]
    }

    pub(super) fn vm_mut(&mut self) -> &mut Guest {
        &mut self.guests[0]
    }

    /// Prints the end of the console and the screen after a failure, because CI may keep only this output. Leaves out the agent's
    /// status table.
    pub(super) fn print_last_lines(&self) {
        const LINES: usize = 40;
        let lines = self.vm().console().lines();
        let framed = |line: &Line| line.text.trim_start().starts_with(['|', '+']);
        let lines: Vec<&Line> =
            lines.iter().filter(|line| !framed(line) && !line.text.trim().is_empty()).collect();
        for line in lines.iter().skip(lines.len().saturating_sub(LINES)) {
            println!(
                "{} {} | {}",
                self.vm().name(),
                line.at_ms,
                line.text.chars().take(160).collect::<String>()
            );
        }
        if let Ok(screen) = self.vm().screen() {
            println!("the screen of {}:\n{}", self.vm().name(), screen.trim());
        }
    }

    pub(super) fn disk(&self) -> Result<&Disk> {
        self.vm().disk(0)
    }

    pub(super) fn now(&self) -> Since {
        Since { mark: self.vm().console().mark(), ms: clock_ms() }
    }

    pub(super) fn power_on(&mut self) -> Result<Since> {
        let since = self.now();
        self.vm_mut().power_on()?;
        Ok(since)
    }

    /// Cuts the power and switches the machine on again.
    pub(super) fn power_cycle(&mut self, seed: u64) -> Result<Since> {
        self.vm_mut().power_cut(seed)?;
        // The tests that cut the power read the console.
        self.vm_mut().set_serial_port(true)?;
        self.power_on()
    }

    pub(super) fn hear(&self, since: Since, words: &str, limit: Duration) -> Result<Line> {
        self.vm().wait_console_after(since.mark, words, limit)
    }

    /// Asks for the status until `done` is true.
    pub(super) fn see(
        &mut self,
        what: &str,
        limit: Duration,
        done: impl Fn(&Status, &Seen) -> bool,
    ) -> Result<Seen> {
        let name = self.vm().name().to_owned();
        self.watch(limit, |answer| Ok(answer.machine(&name).is_some_and(|seen| done(answer, seen))))
            .with_context(|| format!("waiting for: {what}"))?;
        Ok(self.last.machine(&name).cloned().unwrap_or_default())
    }

    /// Waits until the machine runs the system on its own disk. Returns the seconds since its power-on.
    pub(super) fn own_system(&mut self, since: Since) -> Result<f64> {
        let mut limit = AGENT;
        if self.vm().spec().serial_port {
            self.hear(since, SWITCHING, LONG).context("it did not boot the installed system")?;
        } else {
            limit += LONG;
        }
        self.see("the installed system's service", limit, |answer, seen| {
            let state = seen.state.as_deref().unwrap_or_default();
            // The provisioner may still show the boot before. An answer over the LAN is always new.
            let new = answer.source == "lan" || seen.steps_since(since.ms).any(|step| step == "node");
            OWN_SYSTEM.contains(&state) && new
        })?;
        Ok((clock_ms() - since.ms) as f64 / 1000.0)
    }

    /// Installs the machine unless that was done, and leaves it running in its own system.
    pub(super) fn be_installed(&mut self) -> Result<()> {
        if self.vm().is_on() {
            return Ok(());
        }
        let since = self.power_on()?;
        self.own_system(since).map(drop)
    }

    /// Counts the machine's orders in the provisioner's log, which continues after a restart.
    pub(super) fn orders(&self) -> Result<Orders> {
        let text = std::fs::read_to_string(self.provisioner.serve_log())?;
        let of_machine = format!("machine=\"{}\"", self.vm().name());
        let lines = || text.lines().filter(|line| line.contains(&of_machine));
        // In `first-release`, commit e636d78 installs the machine, and logs it in other words.
        let count =
            |new: &str, old: &str| lines().filter(|line| line.contains(new) || line.contains(old)).count();
        Ok(Orders {
            made: count("install ordered on disk ", " to install on disk "),
            done: count("install finished (order ", " is done: installed"),
        })
    }

    /// How often the provisioner has sent a whole boot image, to any machine.
    pub(super) fn boot_image_downloads(&self) -> Result<usize> {
        let text = std::fs::read_to_string(self.provisioner.serve_log())?;
        Ok(text.lines().filter(|line| line.contains("file sent") && line.contains("name=\"boot-")).count())
    }

    /// Checks that one order was made and carried out, by the log and by the store. Returns its number.
    pub(super) fn one_install(&mut self) -> Result<String> {
        let seen = self.see("its order is done", AGENT, |answer, seen| {
            answer.source == "provisioner" && seen.order.as_ref().is_some_and(|order| order.state == "done")
        })?;
        let orders = self.orders()?;
        ensure!(orders == Orders { made: 1, done: 1 }, "expected one install, found {orders:?}");
        Ok(seen.order.unwrap_or_default().number)
    }

    /// Waits until `muster node explain` says these words. Returns its whole text.
    pub(super) fn explained(&self, words: &str, limit: Duration) -> Result<String> {
        let text = poll(limit, || self.explain(), |text| text.contains(words))?;
        ensure!(text.contains(words), "`muster node explain` never printed `{words}`; last output: {text}");
        Ok(text)
    }

    fn explain(&self) -> Result<String> {
        let Output { code, stdout, .. } =
            self.provisioner.run(&["node", "explain", self.vm().name()], Duration::from_secs(20))?;
        match code {
            Some(0 | 6) => Ok(stdout),
            _ => bail!("`muster node explain` exited with {code:?}"),
        }
    }
}

pub(super) fn passed(line: String, figures: Value) -> Result<Passed> {
    Ok(Passed { line, figures })
}
