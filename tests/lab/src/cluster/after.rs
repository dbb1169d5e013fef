//! Checks the ready cluster: who started the kernels, a power cut, and the cluster without a provisioner.

use super::Run;
use crate::say;
use anyhow::Result;
use rig::config::Declared;
use rig::guest::Guest;
use rig::status::Status;
use rig::wait::{clock_ms, poll};
use std::time::{Duration, Instant};

/// Steps that only an install has.
const INSTALL: &[&str] =
    &["claim", "choose", "wipe", "partition", "write", "verify", "esp", "seed", "bootentry", "mark"];
/// More than a node writes in a few minutes, and much less than a node image.
const NO_IMAGE: u64 = 200 << 20;
/// How long all agents may take to say over the LAN that they are ready.
const LAN_LIMIT: Duration = Duration::from_secs(60);

/// So many, because `make bench` computes their 95th percentile.
const LAN_QUERIES: usize = 20;

/// Chooses the machine whose firmware always tries the network first, and that loses its power. It is a worker, so that
/// only the boot is tested and not etcd. It is not an arm64 one if possible, whose firmware takes minutes longer.
pub(super) fn network_first(declared: &[Declared]) -> Option<&str> {
    let workers = || declared.iter().filter(|machine| machine.role == "worker");
    workers()
        .find(|machine| machine.class != "dgx-spark")
        .or_else(|| workers().next())
        .map(|machine| &*machine.name)
}

/// One of these is on the console if systemd-boot ran: its countdown, which needs a `timeout` of at least 1 in
/// loader.conf, or its name, which the agent reads from the variable `LoaderInfo`.
const LOADER: &[&str] = &["Boot in ", "systemd-boot"];

/// All machines except `cycled` must have started with the boot loader on their own disk.
pub(super) fn loaders(machines: &[Guest], cycled: Option<&str>) -> Vec<String> {
    let others = machines.iter().filter(|machine| Some(machine.name()) != cycled);
    let silent = others.filter(|machine| {
        let text = machine.console().text();
        !LOADER.iter().any(|words| text.contains(words))
    });
    silent.map(|machine| format!("{}: its console shows no sign of systemd-boot", machine.name())).collect()
}

impl Run<'_> {
    /// Cuts the power and switches the machine on again. It netboots, and must start the system on its disk.
    pub(super) fn power_cycle(&mut self, name: &str) -> Result<Vec<String>> {
        let machine = self.site.guest(name)?;
        let cut = machine.power_cut(0x6d75_7374)?;
        let mark = machine.console().mark();
        let written = machine.disk(0)?.counters()?.bytes_written;
        let at = clock_ms();
        machine.power_on()?;
        say(&format!(
            "cut the power to {name} and turned it back on ({} unflushed writes kept, torn or lost)",
            cut.iter().map(|cut| cut.unflushed).sum::<usize>()
        ));

        self.site.watch(self.patience(Duration::from_secs(300)), |answer| {
            let machine = answer.machine(name);
            Ok(machine.is_some_and(|machine| machine.is_ready() && machine.steps_since(at).count() > 0))
        })?;
        let mut complaints = Vec::new();
        let Some(machine) = self.site.guests.iter().find(|machine| machine.name() == name) else {
            return Ok(complaints);
        };
        if machine.console().said_after(mark, machine.spec().netboot_words()).is_none() {
            complaints.push(format!("{name} did not try a network boot first"));
        }
        let again = self.site.last.machine(name).into_iter().flat_map(|machine| machine.steps_since(at));
        let installed: Vec<&str> = again.filter(|step| INSTALL.contains(step)).collect();
        if !installed.is_empty() {
            complaints.push(format!("{name} was reinstalled: {}", installed.join(", ")));
        }
        let wrote = machine.disk(0)?.counters()?.bytes_written - written;
        if self.real_k3s {
            let why = "k3s may unpack its images again";
            self.left_out.push(format!("how much {name} writes after its power cycle: {why}"));
        } else if wrote > NO_IMAGE {
            complaints.push(format!("{name} wrote {} MB after its power cycle", wrote >> 20));
        }
        Ok(complaints)
    }

    /// Keeps what Muster's commands print, as text and as JSON. The files are also searched for secrets.
    pub(super) fn keep_answers(&self) -> Result<()> {
        let mut questions: Vec<Vec<&str>> = [
            &["status", "--verbose"][..],
            &["plan"],
            &["node", "list"],
            &["node", "list", "--seen"],
            &["cluster", "status"],
        ]
        .map(<[&str]>::to_vec)
        .into();
        for machine in &self.site.declared {
            questions.push(vec!["node", "show", &machine.name, "--verbose"]);
            questions.push(vec!["node", "explain", &machine.name]);
        }
        for question in questions {
            self.site.keep_answer("provisioner", &question)?;
            self.site.keep_answer("provisioner", &[&question[..], &["-o", "json"]].concat())?;
        }
        self.site.keep_bundle()
    }

    /// Stops the provisioner. Now the agents must answer.
    pub(super) fn without_provisioner(&mut self) -> Result<Vec<String>> {
        let mut complaints = Vec::new();
        complaints.extend(self.site.provisioner.try_stop().err().map(|error| error.to_string()));
        say("stopped the provisioner");
        // On a busy host, an answer may come too late, or an agent may find k3s not ready for a moment.
        let all_ready =
            |answer: &Status| self.site.declared.iter().all(|machine| answer.is_ready(&machine.name));
        let answer = poll(self.patience(LAN_LIMIT), || self.site.provisioner.try_status(), all_ready)?;
        self.site.keep_answer("lan", &["status"])?;
        self.site.keep_answer("lan", &["status", "-o", "json"])?;
        for machine in &self.site.declared {
            let code = self.site.keep_answer("lan", &["node", "metrics", &machine.name])?;
            if code != Some(0) {
                complaints.push(format!("{} returned no metrics; see answers/", machine.name));
            }
        }
        complaints.extend(self.clocks()?);
        if answer.source != "lan" {
            complaints.push(format!("without a provisioner the status came from `{}`", answer.source));
        }
        for machine in &self.site.declared {
            match answer.machine(&machine.name) {
                Some(heard) if heard.is_ready() => {}
                Some(heard) => {
                    complaints.push(format!("over the LAN, {} reports {}", machine.name, heard.doing()))
                }
                None => complaints.push(format!("{} did not answer on the LAN", machine.name)),
            }
        }
        let heard = answer.machines.iter().filter(|machine| machine.state.is_some()).count();
        say(&format!("{heard} agents answered over the LAN"));
        self.time_lan_answers()?;
        Ok(complaints)
    }

    /// Measures how long `muster status` takes when only the agents can answer.
    fn time_lan_answers(&mut self) -> Result<()> {
        for _ in 0..LAN_QUERIES {
            let began = Instant::now();
            self.site.provisioner.run(&["status", "--lan"], Duration::from_secs(20))?;
            self.lan_ms.push(began.elapsed().as_secs_f64() * 1000.0);
        }
        let all: Vec<String> = self.lan_ms.iter().map(|ms| format!("{ms:.0}")).collect();
        say(&format!("`muster status --lan` took {} ms", all.join(", ")));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_power_cycled_machine_is_a_worker_if_there_is_one() {
        let fleet = [
            Declared::new("a", "mini-pc", "server"),
            Declared::new("g", "dgx-spark", "worker"),
            Declared::new("w", "mini-pc", "worker"),
        ];
        assert_eq!(network_first(&fleet), Some("w"));
        assert_eq!(network_first(&fleet[..2]), Some("g"));
        assert_eq!(network_first(&fleet[..1]), None);
    }
}
