//! Admits, installs and adopts the machines of `cluster.toml`, and waits until they are ready.

use super::discover::ask_name;
use super::{Up, heading};
use crate::api::admission::{Approve, OpenWindow};
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart, MachineState};
use crate::cli::ask::{has_terminal, question};
use crate::cli::client::Client;
use crate::cli::exit::{Code, Failure};
use crate::cli::interrupt::explain_on_interrupt;
use crate::cli::progress::{AWAY, pause, status_unless_away};
use crate::cli::{adopt, now_unix_ms, print};
use crate::machines::proposal;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::State;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const CONTINUES: &str =
    "the machines continue\nhint: `muster up` follows them again; `muster status` shows them";
/// A machine that has been silent for this long is not just restarting.
const OFF_MS: u64 = 600_000;
/// Most states pass by themselves within this time, and their reasons would only worry the operator.
const PASSING: Duration = Duration::from_secs(60);
/// A machine that is degraded for this long needs the operator, for example for its GPU's driver.
const DEGRADED: Duration = Duration::from_secs(180);

/// The operator's refusals in this run.
#[derive(Default)]
struct Declined {
    keys: BTreeSet<String>,
    machines: BTreeSet<String>,
}

impl Up<'_> {
    /// Returns a line for each machine that is not ready, and will not be without the operator. At least one is ready.
    pub(super) fn follow(&mut self, client: &mut Client) -> Result<Vec<String>, Failure> {
        let _interrupt = explain_on_interrupt(CONTINUES.into());
        let mut declined = Declined::default();
        self.offer_adoption(client, &mut declined)?;
        let is_unknown = |machine: &MachinePart| !machine.is_admitted && !machine.keeps_system;
        let opens = self.args.admit && client.get(routes::STATUS)?.machines.iter().any(is_unknown);
        if opens {
            client.call(routes::OPEN_WINDOW, &OpenWindow { minutes: self.args.timeout.div_ceil(60) })?;
        }
        heading("Waiting until the machines are ready");
        let waited = self.wait(client, &mut declined);
        if opens {
            client.call(routes::CLOSE_WINDOW, &())?;
        }
        waited
    }

    fn wait(&mut self, client: &mut Client, declined: &mut Declined) -> Result<Vec<String>, Failure> {
        let (mut began, mut shown, mut states) =
            (Instant::now(), BTreeMap::new(), BTreeMap::<String, (MachineState, Instant)>::new());
        loop {
            let status = status_unless_away(client)?;
            let mut show = |name: &str, line: String| {
                if shown.insert(name.to_owned(), line.clone()).as_ref() != Some(&line) {
                    print::note(&print::clean(&line));
                }
            };
            let Some(status) = status else {
                show("", AWAY.into());
                self.check_time(began)?;
                pause();
                continue;
            };
            let width = status.machines.iter().map(|machine| machine.name.len()).max().unwrap_or(0);
            let mut stuck = declined.machines.clone();
            for machine in status.machines.iter().filter(|machine| !machine.is_removed()) {
                let (name, state) = (&machine.name, machine.shown_state());
                if states.get(name).is_none_or(|(before, _)| *before != state) {
                    states.insert(name.clone(), (state.clone(), Instant::now()));
                }
                let lasts = states[name].1.elapsed();
                let is_passing = lasts < PASSING && state != MachineState::Unseen;
                show(
                    name,
                    format!(
                        "{name:<width$}  {}",
                        if is_passing { state.to_string() } else { doing(machine) }
                    ),
                );
                stuck.extend(
                    (state == MachineState::Reported(State::Degraded) && lasts > DEGRADED)
                        .then(|| name.clone()),
                );
            }
            if let Some(left) = left_out(&status, &stuck, now_unix_ms()) {
                let left =
                    left.iter().map(|machine| print::clean(&format!("{}: {}", machine.name, doing(machine))));
                let left: Vec<String> = left.collect();
                return if status.machines.iter().any(is_ready) {
                    Ok(left)
                } else {
                    Err(not_ready(Code::Failed, &left))
                };
            }
            if self.ask_what_is_needed(client, &status, declined)? {
                began = Instant::now();
            }
            self.check_time(began)?;
            pause();
        }
    }

    fn check_time(&self, began: Instant) -> Result<(), Failure> {
        let limit = self.args.timeout;
        if began.elapsed().as_secs() < limit {
            return Ok(());
        }
        Err(Code::TimedOut
            .because(format!("not all machines are ready after {limit} s (--timeout); {CONTINUES}")))
    }

    /// Returns whether there was something to decide.
    fn ask_what_is_needed(
        &mut self,
        client: &mut Client,
        status: &ClusterStatus,
        declined: &mut Declined,
    ) -> Result<bool, Failure> {
        let unknown = status.machines.iter().filter(|machine| !machine.is_admitted && !machine.keeps_system);
        for machine in unknown.filter(|_| !status.admission.open) {
            let Some(pending) = machine.pending.iter().rfind(|pending| !declined.keys.contains(&pending.key))
            else {
                continue;
            };
            let (name, key): (NodeName, _) = (machine.name.parse()?, &pending.key);
            let hint = format!(
                "muster node approve {name} {key}; or --admit, which admits every declared machine unchecked"
            );
            if question(&format!("Does the screen of {name} show {key}?"), &hint).yes_or_no(false)? {
                client.call(routes::APPROVE.at(&name), &Approve { key: key.parse()?, replace: false })?;
            } else {
                print::note(&format!(
                    "Not admitted. If it is right after all: muster node approve {name} {key}"
                ));
                declined.keys.insert(key.clone());
            }
            return Ok(true);
        }
        let is_waiting = |machine: &MachinePart| machine.state == MachineState::Reported(State::Waiting);
        if !status.machines.iter().any(is_waiting) {
            return Ok(false);
        }
        let plans = client.get(routes::PLAN)?;
        let Some(plan) =
            plans.iter().find(|plan| plan.needs_order && !declined.machines.contains(&plan.name))
        else {
            return Ok(false);
        };
        if !self.order_install(client, plan)? {
            declined.machines.insert(plan.name.clone());
        }
        Ok(true)
    }

    /// Asks for the declared machines that keep their system, and then for further ones.
    fn offer_adoption(&self, client: &mut Client, declined: &mut Declined) -> Result<(), Failure> {
        let machines = client.get(routes::STATUS)?.machines;
        let is_open =
            |machine: &&MachinePart| machine.keeps_system && !machine.is_admitted && !machine.is_removed();
        let open: Vec<&str> = machines.iter().filter(is_open).map(|machine| &*machine.name).collect();
        if !has_terminal() {
            declined.machines.extend(open.into_iter().map(Into::into));
            return Ok(());
        }
        heading("Adopting machines that keep their OS, such as a DGX Spark or a GPU host");
        for name in open {
            if !self.adopt(client, Some(&name.parse()?))? {
                declined.machines.insert(name.into());
            }
        }
        while self.adopt(client, None)? {}
        Ok(())
    }

    /// Returns false if the operator names no host. After a failure, such as a wrong address, it asks again.
    fn adopt(&self, client: &mut Client, declared: Option<&NodeName>) -> Result<bool, Failure> {
        loop {
            let text = declared.map_or_else(
                || "SSH login (USER@HOST) of a machine".into(),
                |name| format!("SSH login (USER@HOST) of {name}"),
            );
            let target = question(&text, "").value("none", |typed| Ok(typed.to_owned()))?;
            if target == "none" {
                return Ok(false);
            }
            let config = self.config()?;
            let name = |class| {
                declared.cloned().map_or_else(|| ask_name(&config, &proposal::name(&config, class)), Ok)
            };
            match adopt::begin(&self.common, client, (&target, &config), name) {
                Ok(()) => return self.add_missing_artifacts().map(|()| true),
                Err(failure) => drop(failure.say()),
            }
        }
    }
}

pub(super) fn not_ready(code: Code, lines: &[String]) -> Failure {
    let hint = "hint: run `muster up` again when they can continue";
    code.because(format!("these machines are not ready:\n  {}\n{hint}", lines.join("\n  ")))
}

fn is_ready(machine: &MachinePart) -> bool {
    machine.shown_state() == MachineState::Reported(State::Ready)
}

fn doing(machine: &MachinePart) -> String {
    match (machine.shown_state(), machine.shown_reasons().first()) {
        (MachineState::Unseen, None) => "not seen yet: power it on, and let it boot from the network".into(),
        (state, Some(reason)) if !is_ready(machine) => format!("{state}: {reason}"),
        (state, _) => state.to_string(),
    }
}

/// The machines that are not ready, once it is no use to wait for any of them. `None` until then.
fn left_out<'a>(
    status: &'a ClusterStatus,
    declined: &BTreeSet<String>,
    now_unix_ms: u64,
) -> Option<Vec<&'a MachinePart>> {
    let left: Vec<_> =
        status.machines.iter().filter(|machine| !is_ready(machine) && !machine.is_removed()).collect();
    let is_declined = |machine: &&MachinePart| declined.contains(&machine.name);
    let is_off = |machine: &&MachinePart| {
        machine.is_silent() && machine.last_seen_unix_ms.is_some_and(|seen| seen + OFF_MS < now_unix_ms)
    };
    let runs = status.machines.iter().any(is_ready);
    // No cluster is created before all its servers are there.
    let is_blocked =
        status.cluster.state == "none" && left.iter().any(|it| is_declined(it) && it.has_role(Role::Server));
    (is_blocked || left.iter().all(|machine| is_declined(machine) || (runs && is_off(machine))))
        .then_some(left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::ClusterPart;

    /// Machines are `ROLE:STATE`, and named by their position. Silent ones were last heard at time 0.
    fn left(cluster: &str, machines: &str, declined: &str, now_unix_ms: u64) -> Option<String> {
        let machine = |(at, text): (usize, &str)| {
            let (role, state) = text.split_once(':').unwrap();
            let role = Some(role.parse::<Role>().unwrap().into());
            let (name, last_seen_unix_ms) = (at.to_string(), Some(0));
            MachinePart { name, role, state: state.into(), last_seen_unix_ms, ..MachinePart::default() }
        };
        let status = ClusterStatus {
            cluster: ClusterPart { state: cluster.into(), ..ClusterPart::default() },
            machines: machines.split(' ').enumerate().map(machine).collect(),
            ..ClusterStatus::default()
        };
        let left = left_out(&status, &declined.chars().map(Into::into).collect(), now_unix_ms)?;
        Some(left.iter().map(|machine| &*machine.name).collect())
    }

    #[test]
    fn it_waits_as_long_as_a_machine_can_become_ready_by_itself() {
        for (cluster, machines, declined, now, expected) in [
            ("up", "server:ready worker:ready", "", 0, Some("")),
            ("up", "server:ready worker:joining", "", 0, None),
            ("up", "server:ready worker:waiting", "1", 0, Some("1")),
            ("none", "server:joining worker:waiting", "1", 0, None),
            ("none", "server:waiting worker:joining", "0", 0, Some("01")),
            ("up", "server:ready worker:silent", "", 1_000, None),
            ("up", "server:ready worker:silent", "", 2 * OFF_MS, Some("1")),
            ("up", "server:silent worker:silent", "", 2 * OFF_MS, None),
        ] {
            assert_eq!(left(cluster, machines, declined, now).as_deref(), expected, "{machines} {declined}");
        }
    }
}
