//! Waits for something in `muster status`, and prints a line whenever a machine's state changes.

use super::Site;
use anyhow::{Result, bail};
use netns::stop;
use rig::provisioner::Provisioner;
use rig::status::{Machine, Status};
use rig::wait::{clock_ms, poll};
use std::time::Duration;

impl Site {
    /// Asks until `done` returns true. Fails if that takes too long, or if the provisioner or a machine stops.
    pub(crate) fn watch(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&Status) -> Result<bool>,
    ) -> Result<()> {
        self.watch_with(limit, |status, _| done(status))
    }

    /// The same for a caller that runs commands meanwhile.
    pub(crate) fn watch_with(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&Status, &Provisioner) -> Result<bool>,
    ) -> Result<()> {
        let ask = || {
            self.check_running()?;
            match self.provisioner.try_status() {
                Ok(answer) if self.ignores_lan_answers && answer.source == "lan" => {
                    eprintln!("lab: the provisioner did not report the status in time");
                    return Ok(false);
                }
                Ok(answer) => self.last = answer,
                Err(error) if stop::requested() => return Err(error),
                // One lost answer does not matter.
                Err(error) => {
                    eprintln!("lab: {error:#}");
                    return Ok(false);
                }
            }
            self.show_changes();
            done(&self.last, &self.provisioner)
        };
        if poll(limit, ask, |done| *done)? {
            return Ok(());
        }
        let late = self.declared.iter().filter(|machine| !self.last.is_ready(&machine.name));
        let late: Vec<String> = late.map(|machine| self.why_not_ready(&machine.name)).collect();
        bail!("not ready after {:.0} s: {}", self.seconds(clock_ms()), late.join("; "))
    }

    /// Prints when each stage of a machine began, and how long it took.
    pub(crate) fn print_stages(&self, machine: &Machine) {
        println!("{} ({})", machine.name, machine.doing());
        for stage in &machine.stages {
            let at = stage.at_unix_ms.map_or("?".into(), |at| format!("{:.1} s", self.seconds(at)));
            let took = stage.ms.max(1) as f64 / 1000.0;
            let rate = stage
                .bytes
                .map(|bytes| bytes as f64 / 1e6)
                .map(|mb| format!("  {mb:.0} MB, {:.0} MB/s", mb / took));
            println!("  {at:>10}  {:12} {took:8.1} s{}", stage.step, rate.unwrap_or_default());
        }
    }

    pub(crate) fn seconds(&self, at_ms: u64) -> f64 {
        at_ms.saturating_sub(self.began_ms) as f64 / 1000.0
    }

    fn show_changes(&mut self) {
        for machine in self.last.machines.iter().filter(|machine| machine.state.is_some()) {
            let line =
                format!("{:24} {}", machine.doing(), machine.reasons.first().map_or("", String::as_str));
            // A new percentage or age alone would only fill the screen.
            let words = line.replace(|c: char| !c.is_alphabetic(), "");
            if self.shown.insert(machine.name.clone(), words.clone()) != Some(words) {
                println!("{:>6.1} s  {:12} {}", self.seconds(clock_ms()), machine.name, line.trim_end());
            }
        }
    }

    fn why_not_ready(&self, name: &str) -> String {
        if let Some(machine) = self.last.machine(name).filter(|machine| machine.state.is_some()) {
            let why = machine.reasons.join(", ");
            return format!("{name} is {}{}{why}", machine.doing(), if why.is_empty() { "" } else { ": " });
        }
        let machine = self.guests.iter().find(|machine| machine.name() == name);
        let last = machine.and_then(|machine| machine.console().lines().pop()).map(|line| line.text);
        format!("{name} never reported; its last console line was `{}`", last.unwrap_or_default())
    }
}
