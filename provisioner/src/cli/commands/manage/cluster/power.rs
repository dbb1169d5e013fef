//! `muster cluster stop` and `muster cluster start`.

use crate::api::node::{ActOnNode, CommandPart, NodeAction};
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart, MachineState, StatusSource};
use crate::cli::clients::credential::Credential;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::pause;
use crate::cli::operations::power::plug::{Plug, Switch};
use crate::cli::operations::power::port::{self, Port};
use crate::cli::operations::power::stop::{self, Lan};
use crate::cli::operations::power::wake;
use crate::cli::operations::read_status::Watcher;
use crate::cli::options::{Common, duration};
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use clap::Args;
use muster_protocol::ids::NodeName;
use muster_protocol::status::State;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A switch may drop the first packets.
const WAKE_AGAIN: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Adopted machines to power off as well; other adopted machines stay on
    #[arg(value_name = "ADOPTED")]
    also: Vec<NodeName>,
    /// Stop even during a reinstall, removal, upgrade or join, or while the provisioner is frozen
    #[arg(long)]
    force: bool,
    /// How long to wait for the workers, and then for the servers
    // k3s may take 90 s to stop, and pods 30 s.
    #[arg(long, value_name = "TIME", default_value = "200s", value_parser = duration::parse_timeout)]
    timeout: u64,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// How long to wait for the nodes: 90s, 10m
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_timeout)]
    timeout: u64,
}

pub(crate) fn stop(common: &Common, args: &StopArgs) -> Result<(), Failure> {
    let client = Client::new(common)?;
    let plug = plug(client.credential());
    let mut lan = RealLan { client, plug, began: Instant::now() };
    let gather = || {
        let status = lan.client.get(routes::STATUS)?;
        // `cluster start` may have to do without the provisioner.
        lan.client.credential().remember_status(&status);
        let plan = stop::Plan::new(&mut lan, status.machines, &args.also, args.force)?;
        let mut terms = Terms::default();
        terms.state(&plan.describe());
        Ok((plan, terms))
    };
    let plan = confirm_current(gather, |plan, terms| {
        terms.print();
        confirm(args.yes || !plan.stops_any())
    })?;
    // A UPS may run out.
    lan.client.waits_for_return = false;
    let _interrupt = explain_on_interrupt(
        "shutdowns that have begun continue, and cannot be cancelled; the other machines stay on, and \
         start their pods that use volumes again within 15 minutes\n\
         hint: the same command stops the rest; muster cluster start wakes those that are off"
            .into(),
    );
    plan.run(&mut lan, Duration::from_secs(args.timeout))
}

struct RealLan {
    client: Client,
    plug: Option<Plug>,
    began: Instant,
}

impl Lan for RealLan {
    fn machines(&mut self) -> Result<Vec<MachinePart>, Failure> {
        Ok(self.client.get(routes::STATUS)?.machines)
    }

    fn order(&mut self, name: &str, force: bool, dry_run: bool) -> Result<String, Failure> {
        let ask = ActOnNode { action: NodeAction::ShutDown, key: None, force, dry_run };
        Ok(self.client.call(routes::ACT.at(name), &ask)?.command.unwrap_or_default())
    }

    fn end_volume_users(&mut self, name: &str, local: bool, force: bool) -> Result<String, Failure> {
        let ask =
            ActOnNode { action: NodeAction::EndVolumeUsers { local }, key: None, force, dry_run: false };
        Ok(self.client.call(routes::ACT.at(name), &ask)?.command.unwrap_or_default())
    }

    fn outcome(&mut self, command: &str) -> Result<CommandPart, Failure> {
        self.client.get(routes::COMMAND.at(command))
    }

    fn probe(&mut self, machines: &[&MachinePart]) -> Vec<Port> {
        port::probe_all(machines)
    }

    fn has_plugs(&self) -> bool {
        self.plug.is_some()
    }

    fn cut_power(&mut self, machine: &MachinePart) {
        self.plug.iter().for_each(|plug| switch(plug, Switch::Off, machine));
    }

    fn pause(&mut self) {
        pause();
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }
}

pub(crate) fn start(common: &Common, args: &StartArgs) -> Result<(), Failure> {
    let (plug, mut watcher) = (plug(&Credential::load(common)?), Watcher::default());
    let (mut missing, lost) = nodes_to_wake(watcher.look(common)?);
    for MachinePart { name, .. } in lost {
        print::note(&format!(
            "{name}: not woken, because the cluster was recovered without it, and its old data could form a second cluster \
             (hint: when the cluster is up, muster node reinstall {name})"
        ));
    }
    if missing.is_empty() {
        return Err(
            Code::NotFound.because("there are no nodes yet\nhint: muster node wake NAME wakes a new machine")
        );
    }
    // A machine that went off a moment ago is still shown as it was. So only what is heard from now on counts.
    let before: BTreeMap<_, _> =
        missing.iter().map(|machine| (machine.name.clone(), machine.last_seen_unix_ms)).collect();
    let is_heard = |machine: &MachinePart| before.get(&machine.name) != Some(&machine.last_seen_unix_ms);
    let _interrupt = explain_on_interrupt(
        "the machines that were woken are still starting\nhint: muster status --watch shows the progress; muster cluster stop powers them off again".into(),
    );
    for machine in &missing {
        match wake::send(common, machine) {
            Ok(()) => print::note(&format!("{}: Wake-on-LAN was sent", machine.name)),
            Err(error) => Failure::from(error).say(),
        }
        plug.iter().for_each(|plug| switch(plug, Switch::On, machine));
    }
    let (began, mut woken) = (Instant::now(), Instant::now());
    while began.elapsed().as_secs() < args.timeout {
        pause();
        // The provisioner may be starting, too.
        let now = watcher.look(common).map(|status| status.machines).unwrap_or_default();
        for machine in now {
            missing.iter_mut().filter(|old| old.name == machine.name).for_each(|old| *old = machine.clone());
        }
        let is_ready = |machine: &mut MachinePart| {
            is_heard(machine) && machine.state == MachineState::Reported(State::Ready)
        };
        missing.extract_if(.., is_ready).for_each(|machine| print::note(&format!("{}: ready", machine.name)));
        if missing.is_empty() {
            print::note("all nodes are ready");
            return Ok(());
        }
        if woken.elapsed() > WAKE_AGAIN {
            woken = Instant::now();
            // An error was shown the first time.
            missing
                .iter()
                .filter(|machine| !is_heard(machine))
                .for_each(|machine| drop(wake::send(common, machine)));
        }
    }
    for machine in &missing {
        print::note(&print::clean(&format!("{}: {}", machine.name, why_missing(machine, is_heard(machine)))));
    }
    let names: Vec<&str> = missing.iter().map(|machine| machine.name.as_str()).collect();
    let (names, seconds) = (names.join(", "), args.timeout);
    Err(Code::TimedOut.because(format!("not ready after {seconds} s: {names}\nhint: muster status --watch")))
}

/// The nodes to wake, and the lost servers, which must stay off.
fn nodes_to_wake(status: ClusterStatus) -> (Vec<MachinePart>, Vec<MachinePart>) {
    // A removed machine may still show a key. The LAN's status lists only admitted ones.
    let is_node = |machine: &MachinePart| machine.is_admitted || status.source == StatusSource::Lan;
    status.machines.into_iter().filter(is_node).partition(|machine| !machine.lost)
}

fn why_missing(machine: &MachinePart, is_heard: bool) -> String {
    match (is_heard, &machine.cannot_wake, machine.conditions.most_relevant()) {
        (true, _, Some(reason)) => print::state_and_reason(&machine.state, reason),
        (true, _, None) => machine.state.to_string(),
        (false, Some(why), _) => format!("missing; press its power button. Wake-on-LAN cannot work: {why}"),
        (false, None, _) => "missing; press its power button, and enable Wake-on-LAN in its firmware".into(),
    }
}

/// A mistake in the settings is shown, but must not keep a cluster from stopping or starting.
fn plug(credential: &Credential) -> Option<Plug> {
    Plug::load(&credential.trust.cluster_name).map_err(|error| Failure::from(error).say()).ok()?
}

/// Not every machine needs to have a plug, so a failure is only shown.
fn switch(plug: &Plug, switch: Switch, machine: &MachinePart) {
    match plug.run(switch, &machine.name) {
        Ok(()) => print::note(&format!("{}: power {}", machine.name, switch.word())),
        Err(failure) => failure.say(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_servers_and_removed_machines_are_not_woken_with_or_without_the_provisioner() {
        let machine = |name: &str, is_admitted, lost| MachinePart {
            name: name.into(),
            key: Some("key".into()),
            is_admitted,
            lost,
            ..MachinePart::default()
        };
        let machines =
            vec![machine("kept", true, false), machine("lost", true, true), machine("removed", false, false)];
        let known = ClusterStatus { machines, ..ClusterStatus::default() };
        let machines = vec![machine("kept", false, false), machine("lost", false, false)];
        let mut on_lan = ClusterStatus { source: StatusSource::Lan, machines, ..ClusterStatus::default() };
        on_lan.complete(known.clone());
        for status in [known, on_lan] {
            let (woken, lost) = nodes_to_wake(status);
            let names =
                |all: Vec<MachinePart>| all.into_iter().map(|it| it.name).collect::<Vec<_>>().join(" ");
            assert_eq!([woken, lost].map(names), ["kept", "lost"]);
        }
    }
}
