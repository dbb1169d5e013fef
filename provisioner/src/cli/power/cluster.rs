//! `muster cluster stop` and `muster cluster start`.

use super::plug::{Plug, Switch};
use super::wake;
use crate::api::node::{ActOnNode, CommandPart, CommandState, NodeAction};
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart, MachineState, StatusSource};
use crate::cli::client::{Client, not_declared};
use crate::cli::confirm::confirm;
use crate::cli::credential::Credential;
use crate::cli::exit::{Code, Failure};
use crate::cli::interrupt::explain_on_interrupt;
use crate::cli::progress::pause;
use crate::cli::status::Watcher;
use crate::cli::{Common, duration, print};
use clap::Args;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::State;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// An agent reports at least every 5 s, also while it ends pods.
const QUIET: Duration = Duration::from_secs(15);
/// k3s may take 90 s to stop, and pods 30 s.
const SHUTDOWN: Duration = Duration::from_secs(200);
/// A system goes on for a while after its agent has ended. systemd gives what hangs 90 s.
const UNMOUNT_S: u32 = 90;
/// A switch may drop the first packets.
const WAKE_AGAIN: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(in crate::cli) struct StopArgs {
    /// Adopted machines that are switched off, too; the others stay on
    #[arg(value_name = "ADOPTED")]
    also: Vec<NodeName>,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct StartArgs {
    /// How long to wait for the nodes: 90s, 10m
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_timeout)]
    timeout: u64,
}

/// What `stop` does with a machine, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Worker,
    Server,
    Adopted,
    NotRunning,
}

fn turn(machine: &MachinePart, also: &[NodeName]) -> Turn {
    use State::{Degraded, Installed, Joining, Ready};
    if !matches!(machine.state, MachineState::Reported(Installed | Joining | Ready | Degraded)) {
        Turn::NotRunning
    } else if machine.keeps_system && !also.iter().any(|name| name.as_str() == machine.name) {
        Turn::Adopted
    } else if machine.has_role(Role::Server) {
        Turn::Server
    } else {
        Turn::Worker
    }
}

fn describe(machines: &[MachinePart], also: &[NodeName]) -> String {
    let mut all: Vec<(Turn, &MachinePart)> =
        machines.iter().map(|machine| (turn(machine, also), machine)).collect();
    all.sort_by_key(|(turn, _)| *turn);
    let row = |(turn, machine): &(Turn, &MachinePart)| {
        let mut what = match turn {
            Turn::Worker => "first: its pods end, and it is switched off".into(),
            Turn::Server => "then: its pods end, and it is switched off".into(),
            Turn::Adopted => "stays on with its pods, because it is adopted and was not named".into(),
            Turn::NotRunning => format!("is left alone, because it is {}", machine.state),
        };
        if *turn <= Turn::Server && machine.cannot_wake.is_some() {
            what.push_str("; Wake-on-LAN cannot start it");
        }
        vec![machine.name.clone(), machine.role.as_ref().map(ToString::to_string).unwrap_or_default(), what]
    };
    print::table(&["NAME", "ROLE", "WHAT HAPPENS"], &all.iter().map(row).collect::<Vec<_>>())
}

pub(in crate::cli) fn stop(common: &Common, args: &StopArgs) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let plug = plug(client.credential());
    let status = client.get(routes::STATUS)?;
    // `cluster start` may have to do without the provisioner.
    client.credential().remember_status(&status);
    let machines = status.machines;
    if let Some(name) = args.also.iter().find(|name| machines.iter().all(|known| known.name != name.as_str()))
    {
        return Err(not_declared(name));
    }
    let group = |wanted| machines.iter().filter(move |machine| turn(machine, &args.also) == wanted);
    let all = || group(Turn::Worker).chain(group(Turn::Server));
    // A refusal comes before the first machine goes off.
    all().try_for_each(|machine| order(&mut client, machine, true).map(drop))?;
    print::note(&describe(&machines, &args.also));
    if all().next().is_none() {
        return Ok(());
    }
    confirm(args.yes)?;
    let mut still_on = shut_down(&mut client, group(Turn::Worker))?;
    still_on.extend(shut_down(&mut client, group(Turn::Server))?);
    // Only a machine that has lost its power starts when the plug is switched on.
    let needs_plug =
        |machine: &&MachinePart| machine.cannot_wake.is_some() && !still_on.contains(&machine.name);
    if let Some(plug) = plug.filter(|_| all().any(|machine| needs_plug(&machine))) {
        print::note(&format!("in {UNMOUNT_S} s, the plugs of machines without Wake-on-LAN are switched off"));
        (0..UNMOUNT_S).for_each(|_| pause());
        for machine in all().filter(needs_plug) {
            switch(&plug, Switch::Off, machine);
        }
    }
    if still_on.is_empty() {
        print::note("the cluster is stopped. muster cluster start wakes it");
        return Ok(());
    }
    let names = still_on.join(", ");
    Err(Code::Failed
        .because(format!("these machines are still on: {names}\nhint: run poweroff there, over SSH")))
}

/// Returns the number of the command.
fn order(client: &mut Client, machine: &MachinePart, dry_run: bool) -> Result<String, Failure> {
    let ask = ActOnNode { action: NodeAction::ShutDown, key: None, force: false, dry_run };
    let plan = client.call(routes::ACT.at(&machine.name), &ask)?;
    Ok(plan.command.unwrap_or_default())
}

/// Shuts these machines down at the same time, and waits until their agents are gone: the result of the command may not
/// leave the machine any more. Returns those that are still on. They do not hold up the others, because a UPS may run out.
fn shut_down<'a>(
    client: &mut Client,
    machines: impl Iterator<Item = &'a MachinePart>,
) -> Result<Vec<String>, Failure> {
    let (began, mut going, mut still_on) = (Instant::now(), BTreeMap::new(), Vec::new());
    for machine in machines {
        going.insert(machine.name.clone(), (order(client, machine, false)?, None, began));
        print::note(&format!("{}: shuts down", machine.name));
    }
    while !going.is_empty() {
        pause();
        for machine in client.get(routes::STATUS)?.machines {
            let Some((command, heard, since)) = going.get_mut(&machine.name) else { continue };
            if std::mem::replace(heard, machine.last_seen_unix_ms) != machine.last_seen_unix_ms {
                *since = Instant::now();
            }
            let CommandPart { state, text } = client.get(routes::COMMAND.at(&*command))?;
            let failure = match state {
                CommandState::Failed => Some(text),
                _ if since.elapsed() > QUIET => None,
                _ if began.elapsed() > SHUTDOWN => Some("it does not go off".into()),
                _ => continue,
            };
            print::note(&format!("{}: {}", machine.name, failure.as_deref().unwrap_or("is off")));
            going.remove(&machine.name);
            still_on.extend(failure.map(|_| machine.name));
        }
        if began.elapsed() > SHUTDOWN + QUIET {
            still_on.extend(std::mem::take(&mut going).into_keys());
        }
    }
    Ok(still_on)
}

pub(in crate::cli) fn start(common: &Common, args: &StartArgs) -> Result<(), Failure> {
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
        "the machines that were woken continue to start\nhint: muster status --watch shows the progress; muster cluster stop switches them off again".into(),
    );
    for machine in &missing {
        match wake::send(machine) {
            Ok(()) => print::note(&format!("{}: Wake-on-LAN was sent", machine.name)),
            Err(error) => drop(Failure::from(error).say()),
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
            print::note(&format!("all {} nodes are ready", before.len()));
            return Ok(());
        }
        if woken.elapsed() > WAKE_AGAIN {
            woken = Instant::now();
            // An error was shown the first time.
            missing.iter().filter(|machine| !is_heard(machine)).for_each(|machine| drop(wake::send(machine)));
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
    match (is_heard, &machine.cannot_wake, machine.reasons.first()) {
        (true, _, Some(reason)) => format!("{}: {reason}", machine.state),
        (true, _, None) => machine.state.to_string(),
        (false, Some(why), _) => format!("missing; press its power button. Wake-on-LAN cannot work: {why}"),
        (false, None, _) => "missing; press its power button, and allow Wake-on-LAN in its firmware".into(),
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
        Err(failure) => drop(failure.say()),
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

    #[test]
    fn workers_go_first_and_adopted_machines_only_if_they_are_named() {
        let machine = |name: &str, role: &'static str, state: &str| MachinePart {
            name: name.into(),
            role: Some(role.into()),
            state: state.into(),
            keeps_system: name.starts_with("spark"),
            cannot_wake: (name == "spark-2").then(String::new),
            ..MachinePart::default()
        };
        let machines = [
            machine("pc-1", "server", "ready"),
            machine("pc-2", "server", "silent"),
            machine("pc-3", "worker", "installing"),
            machine("pc-4", "worker", "degraded"),
            machine("spark-1", "worker", "ready"),
            machine("spark-2", "worker", "ready"),
        ];
        let expected = "\
NAME     ROLE    WHAT HAPPENS
pc-4     worker  first: its pods end, and it is switched off
spark-2  worker  first: its pods end, and it is switched off; Wake-on-LAN cannot start it
pc-1     server  then: its pods end, and it is switched off
spark-1  worker  stays on with its pods, because it is adopted and was not named
pc-2     server  is left alone, because it is silent
pc-3     worker  is left alone, because it is installing
";
        assert_eq!(describe(&machines, &["spark-2".parse().unwrap()]), expected);
    }
}
