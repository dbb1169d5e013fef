//! Admits, installs and adopts the machines of `cluster.toml`, and waits until they are ready.

use super::access::has_only_api;
use super::boot_problems::{SILENCE_HINT, SILENCE_HINT_DELAY, describe_boot_failure};
use super::workloads::find_workload_condition;
use super::{Up, heading};
use crate::api::admission::OpenWindow;
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart, MachineState};
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::pause;
use crate::cli::operations::first_install::{admit_key, order_install};
use crate::cli::operations::image_build::gpu_drivers::warn_of_missing_drivers;
use crate::cli::operations::progress::{AWAY, status_unless_away};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use muster_protocol::condition::ConditionCode;
use muster_protocol::condition::Severity;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::State;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const CONTINUES: &str =
    "the machines continue\nhint: `muster up` follows them again; `muster status` shows them";
/// Most states pass by themselves within this time, and their reasons would only worry the operator.
const PASSING: Duration = Duration::from_secs(60);
/// A machine that makes no progress for this long needs the operator, for example for its GPU's driver.
const STUCK: Duration = Duration::from_secs(180);

/// The operator's refusals in this run.
#[derive(Default)]
struct Declined {
    keys: BTreeSet<String>,
    machines: BTreeSet<String>,
}

impl Up<'_> {
    /// Returns a line for each machine that is not ready, and will not be without the operator. At least one is ready.
    pub(super) fn follow(&self, client: &mut Client) -> Result<Vec<String>, Failure> {
        let _interrupt = explain_on_interrupt(CONTINUES.into());
        let mut declined = Declined::default();
        declined.machines.extend(self.adopt_declared(client)?);
        heading("Waiting until the machines are ready");
        let status = client.get(routes::STATUS)?;
        let opens = self.args.admit && status.machines.iter().any(needs_admission);
        if opens {
            warn_of_missing_drivers(client, needs_admission)?;
            client.call(routes::OPEN_WINDOW, &OpenWindow { minutes: self.args.timeout.div_ceil(60) })?;
        }
        let _window = (opens || status.admission.open).then(|| {
            print::note("The admission window is open: declared machines are admitted unchecked.");
            explain_on_interrupt(format!(
                "{CONTINUES}\nhint: the admission window stays open until `muster admission close`"
            ))
        });
        let waited = self.wait(client, &mut declined);
        // It may have expired.
        if opens && status_unless_away(client)?.is_some_and(|status| status.admission.open) {
            client.call(routes::CLOSE_WINDOW, &())?;
        }
        waited
    }

    fn wait(&self, client: &mut Client, declined: &mut Declined) -> Result<Vec<String>, Failure> {
        let (mut began, mut shown, mut states) =
            (Instant::now(), BTreeMap::new(), BTreeMap::<String, (MachineState, Instant)>::new());
        let mut archs = BTreeSet::new();
        let mut needs_cni = self.uses_own_cni()?;
        let mut silence_hint = Some(SILENCE_HINT);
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
            // The nodes may be waiting for their CNI plugin.
            if let Some(problem) =
                find_workload_condition(&status).filter(|it| it.severity == Severity::Warning)
            {
                show("", problem.to_string());
            }
            let width = status.machines.iter().map(|machine| machine.name.len()).max().unwrap_or(0);
            let mut stuck = BTreeSet::new();
            for machine in status.machines.iter().filter(|machine| !machine.is_removed()) {
                let (name, state) = (&machine.name, machine.shown_state());
                if states.get(name).is_none_or(|(before, _)| *before != state) {
                    states.insert(name.clone(), (state.clone(), Instant::now()));
                }
                let lasts = states[name].1.elapsed();
                let is_passing =
                    lasts < PASSING && state != MachineState::Unseen && machine.boot_failure.is_none();
                // It was added a moment ago, and has not asked under its name yet.
                if state == MachineState::Unseen && machine.is_admitted && lasts < PASSING {
                    continue;
                }
                show(
                    name,
                    format!(
                        "{name:<width$}  {}",
                        if is_passing { state.to_string() } else { doing(machine) }
                    ),
                );
                let has_sent_nothing = machine.conditions.has(ConditionCode::Unseen);
                if let Some(hint) = silence_hint.take_if(|_| has_sent_nothing && lasts >= SILENCE_HINT_DELAY)
                {
                    print::note(hint);
                }
                stuck.extend((lasts > STUCK && is_standing_still(&state)).then(|| name.clone()));
            }
            // A machine of the class `generic` tells its architecture only now.
            if status.machines.iter().filter_map(|it| it.architecture.clone()).any(|arch| archs.insert(arch))
            {
                self.add_missing_artifacts()?;
                states.clear();
            }
            if needs_cni && has_only_api(&status) {
                needs_cni = false;
                self.ask_to_install_cni(client);
            }
            if let Some(left) = left_out(&status, &declined.machines, &stuck) {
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
                // No machine is stuck because the operator took long to answer.
                states.clear();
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
        &self,
        client: &mut Client,
        status: &ClusterStatus,
        declined: &mut Declined,
    ) -> Result<bool, Failure> {
        let unknown = status.machines.iter().filter(|machine| needs_admission(machine));
        for machine in unknown.filter(|_| !status.admission.open) {
            let Some(pending) = machine.pending.iter().rfind(|pending| !declined.keys.contains(&pending.key))
            else {
                continue;
            };
            let (name, key): (NodeName, _) = (machine.name.parse()?, &pending.key);
            let hint = format!(
                "muster node approve {name} {key}; or --admit, which admits every declared machine unchecked"
            );
            if !admit_key(client, &name, key, &hint)? {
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
        if !order_install(client, plan)? {
            declined.machines.insert(plan.name.clone());
        }
        Ok(true)
    }
}

fn needs_admission(machine: &MachinePart) -> bool {
    !machine.is_admitted && !machine.keeps_system && !machine.is_removed()
}

fn is_standing_still(state: &MachineState) -> bool {
    use MachineState::{Reported, Silent, Unseen};
    matches!(state, Unseen | Silent | Reported(State::Waiting | State::Degraded | State::Failed))
}

pub(super) fn not_ready(code: Code, lines: &[String]) -> Failure {
    let hint = "hint: run `muster up` again when they can continue";
    code.because(format!("these machines are not ready:\n  {}\n{hint}", lines.join("\n  ")))
}

fn is_ready(machine: &MachinePart) -> bool {
    machine.shown_state() == MachineState::Reported(State::Ready)
}

fn doing(machine: &MachinePart) -> String {
    if let Some(failure) = describe_boot_failure(machine) {
        return failure;
    }
    match (machine.shown_state(), machine.conditions.most_relevant()) {
        (MachineState::Unseen, Some(reason)) => reason.to_string(),
        (state, Some(reason)) if !is_ready(machine) => print::state_and_reason(&state, reason),
        (state, _) => state.to_string(),
    }
}

/// The machines that are not ready, once it is no use to wait for any of them. `None` until then.
/// `stuck` machines are given up only if the cluster runs without them.
fn left_out<'a>(
    status: &'a ClusterStatus,
    declined: &BTreeSet<String>,
    stuck: &BTreeSet<String>,
) -> Option<Vec<&'a MachinePart>> {
    let left: Vec<_> =
        status.machines.iter().filter(|machine| !is_ready(machine) && !machine.is_removed()).collect();
    let is_declined = |machine: &&MachinePart| declined.contains(&machine.name);
    let runs = status.machines.iter().any(is_ready);
    // No cluster is created before all its servers are there.
    let is_blocked =
        status.cluster.state == "none" && left.iter().any(|it| is_declined(it) && it.has_role(Role::Server));
    (is_blocked || left.iter().all(|machine| is_declined(machine) || (runs && stuck.contains(&machine.name))))
        .then_some(left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::ClusterPart;

    /// Machines are `ROLE:STATE`, and named by their position.
    fn left(cluster: &str, machines: &str, declined: &str, stuck: &str) -> Option<String> {
        let machine = |(at, text): (usize, &str)| {
            let (role, state) = text.split_once(':').unwrap();
            let role = Some(role.parse::<Role>().unwrap().into());
            MachinePart { name: at.to_string(), role, state: state.into(), ..MachinePart::default() }
        };
        let status = ClusterStatus {
            cluster: ClusterPart { state: cluster.into(), ..ClusterPart::default() },
            machines: machines.split(' ').enumerate().map(machine).collect(),
            ..ClusterStatus::default()
        };
        let names = |names: &str| names.chars().map(String::from).collect();
        let left = left_out(&status, &names(declined), &names(stuck))?;
        Some(left.iter().map(|machine| &*machine.name).collect())
    }

    #[test]
    fn it_waits_as_long_as_a_machine_can_become_ready_by_itself() {
        for (cluster, machines, declined, stuck, expected) in [
            ("up", "server:ready worker:ready", "", "", Some("")),
            ("up", "server:ready worker:joining", "", "", None),
            ("up", "server:ready worker:waiting", "1", "", Some("1")),
            ("none", "server:joining worker:waiting", "1", "", None),
            ("none", "server:waiting worker:joining", "0", "", Some("01")),
            ("up", "server:ready worker:silent", "", "", None),
            ("up", "server:ready worker:silent", "", "1", Some("1")),
            ("up", "server:silent worker:silent", "", "01", None),
        ] {
            assert_eq!(
                left(cluster, machines, declined, stuck).as_deref(),
                expected,
                "{machines} {declined}"
            );
        }
    }
}
