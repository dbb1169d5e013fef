//! The steps of `muster cluster stop`: pods that use volumes, workers, servers, plugs. Time and all I/O are behind [`Lan`].

use super::port::Port;
use crate::api::node::{CommandPart, CommandState};
use crate::api::status::{MachinePart, MachineState};
use crate::cli::clients::provisioner::find_machine;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::State;
use std::time::Duration;

/// An agent reports at least every 5 s, also while it ends pods.
const QUIET: Duration = Duration::from_secs(15);
/// A system goes on for a while after its agent has ended. systemd gives what hangs 90 s.
const UNMOUNT: Duration = Duration::from_secs(90);
/// How long the nodes get to stop k3s, end the pods that use one kind of volume, and flush the volumes.
const VOLUME_USERS: Duration = Duration::from_secs(90);

/// The provisioner, the machines, their plugs and the clock.
pub(crate) trait Lan {
    fn machines(&mut self) -> Result<Vec<MachinePart>, Failure>;
    /// Orders a shutdown, and returns the number of the command.
    fn order(&mut self, name: &str, force: bool, dry_run: bool) -> Result<String, Failure>;
    /// Orders the end of the pods that use volumes, and returns the number of the command.
    fn end_volume_users(&mut self, name: &str, local: bool, force: bool) -> Result<String, Failure>;
    fn outcome(&mut self, command: &str) -> Result<CommandPart, Failure>;
    fn probe(&mut self, machines: &[&MachinePart]) -> Vec<Port>;
    fn has_plugs(&self) -> bool;
    fn cut_power(&mut self, machine: &MachinePart);
    fn pause(&mut self);
    fn now(&self) -> Duration;
}

/// What happens to a machine, in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Worker,
    Server,
    /// Nothing is to be done, for this reason.
    Skipped(&'static str),
    /// It should go off, but cannot be told to, for this reason.
    OutOfReach(String),
}

/// `port` is known for the machines that are not heard.
fn turn(machine: &MachinePart, is_named: bool, port: Option<Port>) -> Turn {
    use State::{Degraded, Installed, Joining, Ready};
    let runs = matches!(machine.state, MachineState::Reported(Installed | Joining | Ready | Degraded));
    match port {
        _ if !machine.is_admitted && is_named => Turn::OutOfReach("it is not in the cluster".into()),
        _ if !machine.is_admitted => Turn::Skipped("it is not in the cluster"),
        _ if machine.keeps_system && !is_named => Turn::Skipped("it is adopted and was not named"),
        Some(Port::Off) => Turn::Skipped("it is off"),
        Some(Port::Closed) => Turn::OutOfReach("it is on, but its agent is not running".into()),
        Some(Port::Unknown) => {
            Turn::OutOfReach("it is silent, and this host cannot tell whether it is off".into())
        }
        None if !runs => Turn::OutOfReach(format!("it is {}", machine.state)),
        Some(Port::Open) | None if machine.has_role(Role::Server) => Turn::Server,
        Some(Port::Open) | None => Turn::Worker,
    }
}

#[derive(Debug)]
pub(crate) struct Plan {
    turns: Vec<(Turn, MachinePart)>,
    force: bool,
}

impl Plan {
    /// `also` are the adopted machines that go off, too. All refusals come from here, before the first machine goes off.
    pub(crate) fn new(
        lan: &mut impl Lan,
        machines: Vec<MachinePart>,
        also: &[NodeName],
        force: bool,
    ) -> Result<Self, Failure> {
        for name in also {
            if !find_machine(&machines, name)?.keeps_system {
                return Err(Code::Usage.because(format!(
                    "`{name}` is not an adopted machine, and this command stops the whole cluster\n\
                     hint: leave the name out; to power off only {name}, run poweroff there"
                )));
            }
        }
        let is_unheard = |machine: &MachinePart| machine.is_silent() || machine.state == MachineState::Unseen;
        let is_named = |machine: &MachinePart| also.iter().any(|name| name.as_str() == machine.name);
        let is_probed = |machine: &MachinePart| {
            machine.is_admitted && is_unheard(machine) && (!machine.keeps_system || is_named(machine))
        };
        let probed: Vec<_> = machines.iter().filter(|machine| is_probed(machine)).collect();
        let mut ports = lan.probe(&probed).into_iter();
        let with_turn = |machine: MachinePart| {
            let port = if is_probed(&machine) { ports.next() } else { None };
            (turn(&machine, is_named(&machine), port), machine)
        };
        let mut turns: Vec<_> = machines.into_iter().map(with_turn).collect();
        turns.sort_by(|(one, _), (other, _)| one.cmp(other));
        for (_, machine) in turns.iter().filter(|(turn, _)| *turn <= Turn::Server) {
            match lan.order(&machine.name, force, true) {
                Err(refusal) if !force && lan.order(&machine.name, true, true).is_ok() => {
                    let hint = "hint: --force stops the cluster anyway";
                    return Err(Failure::new(
                        refusal.code,
                        refusal.into_error().context(format!("cannot stop the cluster\n{hint}")),
                    ));
                }
                answer => drop(answer?),
            }
        }
        Ok(Self { turns, force })
    }

    pub(crate) fn stops_any(&self) -> bool {
        self.turns.iter().any(|(turn, _)| *turn <= Turn::Server)
    }

    pub(crate) fn describe(&self) -> String {
        let row = |(turn, machine): &(Turn, MachinePart)| {
            let mut what = match turn {
                Turn::Worker => "first: its pods are stopped, and it is powered off".into(),
                Turn::Server => "then: its pods are stopped, and it is powered off".into(),
                Turn::Skipped(why) => format!("is left alone, because {why}"),
                Turn::OutOfReach(why) => format!("cannot be powered off, because {why}"),
            };
            if *turn <= Turn::Server && machine.cannot_wake.is_some() {
                what.push_str("; Wake-on-LAN cannot start it");
            }
            vec![
                machine.name.clone(),
                machine.role.as_ref().map(ToString::to_string).unwrap_or_default(),
                what,
            ]
        };
        print::table(&["NAME", "ROLE", "WHAT HAPPENS"], self.turns.iter().map(row))
    }

    /// `timeout` holds for the workers, and again for the servers. A machine that stays on does not hold up the others
    /// any longer, because a UPS may run out.
    pub(crate) fn run(&self, lan: &mut impl Lan, timeout: Duration) -> Result<(), Failure> {
        let all = self.turns.iter().filter(|(turn, _)| *turn <= Turn::Server);
        let mut names: Vec<&str> = all.map(|(_, machine)| machine.name.as_str()).collect();
        if !names.is_empty() {
            print::note("stopping the pods that use volumes");
        }
        // A pod with a local volume may serve it to others.
        for local in [false, true] {
            names = end_volume_users(lan, &names, local, self.force, timeout.min(VOLUME_USERS));
        }
        let (mut still_on, mut shut_down) = (Vec::new(), Vec::new());
        for wanted in [Turn::Worker, Turn::Server] {
            let group = self.turns.iter().filter(|(turn, _)| *turn == wanted);
            let mut going: Vec<_> = group.map(|(_, machine)| Shutdown::new(machine)).collect();
            wait_until_off(lan, &mut going, self.force, timeout);
            for Shutdown { machine, end, .. } in going {
                match end {
                    Some(End::ShutDown) => shut_down.push(machine),
                    Some(End::Gone) => {}
                    Some(End::StillOn(_)) | None => still_on.push(machine),
                }
            }
        }
        still_on.extend(cut_plugs(lan, shut_down));
        let out_of_reach = self.turns.iter().filter(|(turn, _)| matches!(turn, Turn::OutOfReach(_)));
        still_on.extend(out_of_reach.map(|(_, machine)| machine));
        if still_on.is_empty() {
            print::note(if self.turns.iter().any(|(_, machine)| machine.is_admitted) {
                "the cluster is stopped. muster cluster start wakes it"
            } else {
                "there is no cluster yet, so nothing was stopped"
            });
            return Ok(());
        }
        let names = still_on.iter().map(|machine| machine.name.as_str()).collect::<Vec<_>>().join(", ");
        Err(Code::Failed
            .because(format!("these machines may still be on: {names}\nhint: run poweroff there, over SSH")))
    }
}

/// Returns the machines that have done it. The others only get a warning: the cluster must go off all the same.
fn end_volume_users<'a>(
    lan: &mut impl Lan,
    names: &[&'a str],
    local: bool,
    force: bool,
    limit: Duration,
) -> Vec<&'a str> {
    let warn = |name: &str, why: &str| {
        print::note(&format!(
            "warning: pods on {name} may lose their volumes before they stop: {}",
            print::clean(why)
        ));
    };
    let mut waiting: Vec<(&str, Option<String>)> = names.iter().map(|name| (*name, None)).collect();
    let (until, mut done) = (lan.now() + limit, Vec::new());
    loop {
        waiting.retain_mut(|(name, command)| {
            let ordered = command.clone().map_or_else(|| lan.end_volume_users(name, local, force), Ok);
            match ordered.and_then(|number| lan.outcome(command.insert(number))) {
                Ok(CommandPart { state: CommandState::Pending, .. }) => return true,
                Err(failure) if failure.is_transient() => return true,
                Ok(CommandPart { state: CommandState::Done, .. }) => done.push(*name),
                Ok(CommandPart { state: CommandState::Failed, text }) => warn(name, &text),
                Ok(CommandPart { state: CommandState::Unanswered, .. }) => warn(name, "no answer"),
                Err(failure) => warn(name, &Hinted::of_error(failure.into_error().as_ref()).message),
            }
            false
        });
        if waiting.is_empty() || lan.now() >= until {
            waiting.iter().for_each(|(name, _)| warn(name, "no answer in time"));
            return done;
        }
        lan.pause();
    }
}

/// How the shutdown of one machine has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    /// It has received the command, and its agent has ended.
    ShutDown,
    /// It does not answer any more, but has not received the command. So its plug stays on.
    Gone,
    StillOn(String),
}

/// What is known about the shutdown of one machine.
struct Shutdown<'a> {
    machine: &'a MachinePart,
    command: Option<String>,
    /// Each report after the order is answered with the command. Its result may not leave the machine any more.
    has_command: bool,
    last_seen_unix_ms: Option<u64>,
    quiet_since: Duration,
    /// Why the order has failed last.
    refusal: Option<String>,
    end: Option<End>,
}

impl<'a> Shutdown<'a> {
    fn new(machine: &'a MachinePart) -> Self {
        Self {
            machine,
            command: None,
            has_command: false,
            last_seen_unix_ms: None,
            quiet_since: Duration::ZERO,
            refusal: None,
            end: None,
        }
    }

    /// Orders the shutdown or looks at its result. `status` is from just before.
    fn follow(&mut self, lan: &mut impl Lan, status: &[MachinePart], force: bool) {
        let name = &self.machine.name;
        let seen =
            status.iter().find(|machine| machine.name == *name).and_then(|machine| machine.last_seen_unix_ms);
        // A provisioner that has restarted shows an older time.
        if seen > self.last_seen_unix_ms || self.command.is_none() {
            (self.last_seen_unix_ms, self.quiet_since) = (seen, lan.now());
            self.has_command = self.command.is_some();
        }
        match &self.command {
            None => match lan.order(name, force, false) {
                Ok(command) => {
                    print::note(&format!("{name}: shutting down"));
                    (self.command, self.refusal) = (Some(command), None);
                }
                Err(failure) => {
                    let why = Hinted::of_error(failure.into_error().as_ref()).one_line();
                    if self.refusal.replace(why.clone()).is_none() {
                        print::note(&format!("{name}: {why}; retrying"));
                    }
                }
            },
            Some(command) => {
                if let Ok(CommandPart { state: CommandState::Failed, text }) = lan.outcome(command) {
                    self.finish(End::StillOn(text));
                }
            }
        }
    }

    fn finish(&mut self, end: End) {
        let what = match &end {
            End::ShutDown => "has shut down",
            End::Gone => "is off or disconnected, and did not receive the command",
            End::StillOn(why) => why,
        };
        print::note(&format!("{}: {what}", self.machine.name));
        self.end = Some(end);
    }
}

/// What the silence of a machine means. `None`: it is too early to say.
fn end_of_silent(has_command: bool, port: Port) -> Option<End> {
    match (has_command, port) {
        (true, Port::Closed | Port::Off | Port::Unknown) => Some(End::ShutDown),
        (false, Port::Off) => Some(End::Gone),
        (_, Port::Open) | (false, Port::Closed | Port::Unknown) => None,
    }
}

/// Shuts these machines down at the same time. Each has an end afterwards.
fn wait_until_off(lan: &mut impl Lan, all: &mut [Shutdown<'_>], force: bool, timeout: Duration) {
    let until = lan.now() + timeout;
    while lan.now() < until && all.iter().any(|shutdown| shutdown.end.is_none()) {
        let mut going: Vec<_> = all.iter_mut().filter(|shutdown| shutdown.end.is_none()).collect();
        match lan.machines() {
            Ok(status) => going.iter_mut().for_each(|shutdown| shutdown.follow(lan, &status, force)),
            // Nobody listens to the agents, so their silence means nothing.
            Err(_) => going.iter_mut().for_each(|shutdown| shutdown.quiet_since = lan.now()),
        }
        let is_quiet = |shutdown: &Shutdown<'_>| lan.now().saturating_sub(shutdown.quiet_since) > QUIET;
        going.retain(|shutdown| shutdown.end.is_none() && shutdown.command.is_some() && is_quiet(shutdown));
        let ports = lan.probe(&going.iter().map(|shutdown| shutdown.machine).collect::<Vec<_>>());
        for (shutdown, port) in going.into_iter().zip(ports) {
            if let Some(end) = end_of_silent(shutdown.has_command, port) {
                shutdown.finish(end);
            }
        }
        lan.pause();
    }
    for shutdown in all.iter_mut().filter(|shutdown| shutdown.end.is_none()) {
        let why = match (shutdown.refusal.take(), &shutdown.command) {
            (Some(why), _) => why,
            (None, None) => "the provisioner does not answer".into(),
            (None, Some(_)) if shutdown.has_command => "it did not power off".into(),
            (None, Some(_)) => "it cannot reach the provisioner, so it did not receive the command".into(),
        };
        shutdown.finish(End::StillOn(why));
    }
}

/// Switches off the plugs of the machines without Wake-on-LAN: only one that has lost its power starts when its plug is
/// switched on. Returns those that still answer. They may be writing to their disks, and keep their power.
fn cut_plugs<'a>(lan: &mut impl Lan, mut machines: Vec<&'a MachinePart>) -> Vec<&'a MachinePart> {
    machines.retain(|machine| machine.cannot_wake.is_some());
    if machines.is_empty() || !lan.has_plugs() {
        return Vec::new();
    }
    let seconds = UNMOUNT.as_secs();
    print::note(&format!("in {seconds} s, the plugs of machines without Wake-on-LAN are switched off"));
    let until = lan.now() + UNMOUNT;
    while lan.now() < until {
        lan.pause();
    }
    let (ports, mut still_on) = (lan.probe(&machines), Vec::new());
    for (machine, port) in machines.into_iter().zip(ports) {
        match port {
            Port::Off | Port::Unknown => lan.cut_power(machine),
            Port::Open | Port::Closed => {
                print::note(&format!("{}: it still answers, so its plug stays on", machine.name));
                still_on.push(machine);
            }
        }
    }
    still_on
}

#[cfg(test)]
mod tests;
