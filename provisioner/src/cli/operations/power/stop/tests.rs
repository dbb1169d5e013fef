//! Stops simulated machines. A pause is one second.

use super::*;
use std::collections::BTreeMap;
use std::ops::Range;

struct Simulated {
    part: MachinePart,
    /// It reaches the provisioner until it has shut down.
    reports: bool,
    /// Its port before and after its shutdown.
    ports: (Port, Port),
}

/// Its name says what it is. It cannot be woken by Wake-on-LAN.
fn healthy(name: &str) -> Simulated {
    let part = MachinePart {
        name: name.into(),
        role: Some(if name.starts_with("server") { "server" } else { "worker" }.into()),
        state: "ready".into(),
        is_admitted: true,
        keeps_system: name.starts_with("adopted"),
        cannot_wake: Some(String::new()),
        last_seen_unix_ms: Some(0),
        ..MachinePart::default()
    };
    Simulated { part, reports: true, ports: (Port::Open, Port::Off) }
}

/// It never reaches the provisioner.
fn unheard(name: &str, state: &str, port: Port) -> Simulated {
    let part = MachinePart { state: state.into(), ..healthy(name).part };
    Simulated { part, reports: false, ports: (port, port) }
}

#[derive(Default)]
struct Simulation {
    machines: Vec<Simulated>,
    second: u64,
    /// When the provisioner does not answer.
    away: Range<u64>,
    lost_orders: u32,
    is_changing: bool,
    /// The seconds of the orders and of the power cuts.
    ordered: BTreeMap<String, u64>,
    cut: BTreeMap<String, u64>,
    /// How long each machine needs to end its pods that use volumes, and when that was ordered last.
    users_need: BTreeMap<String, u64>,
    users_ordered: BTreeMap<(bool, String), u64>,
}

impl Simulation {
    fn of(machines: impl Into<Vec<Simulated>>) -> Self {
        Self { machines: machines.into(), ..Self::default() }
    }

    fn plan(&mut self, also: &[&str], force: bool) -> Result<Plan, Failure> {
        let also: Vec<NodeName> = also.iter().map(|name| name.parse().unwrap()).collect();
        let machines = self.machines.iter().map(|machine| machine.part.clone()).collect();
        Plan::new(self, machines, &also, force)
    }

    /// Returns the names of the machines that may still be on.
    fn stop(&mut self) -> Result<(), String> {
        self.plan(&[], false).unwrap().run(self, Duration::from_secs(200)).map_err(|failure| {
            assert_eq!(failure.code, Code::Failed);
            let message = Hinted::of_error(failure.into_error().as_ref()).message;
            message.split_once(": ").unwrap().1.into()
        })
    }

    /// A shutdown takes 5 s.
    fn has_shut_down(&self, name: &str) -> bool {
        self.ordered.get(name).is_some_and(|at| self.second > at + 5)
    }

    fn answers(&self) -> Result<(), Failure> {
        if self.away.contains(&self.second) { Err(Code::Failed.because("no answer")) } else { Ok(()) }
    }
}

impl Lan for Simulation {
    fn machines(&mut self) -> Result<Vec<MachinePart>, Failure> {
        self.answers()?;
        Ok(self.machines.iter().map(|machine| machine.part.clone()).collect())
    }

    fn order(&mut self, name: &str, force: bool, dry_run: bool) -> Result<String, Failure> {
        self.answers()?;
        if self.is_changing && !force {
            return Err(Code::Failed.because("a node is in the middle of a change"));
        }
        if !dry_run && self.lost_orders > 0 {
            self.lost_orders -= 1;
            return Err(Code::TimedOut.because("no answer"));
        }
        assert!(dry_run || self.ordered.insert(name.into(), self.second).is_none());
        Ok(name.into())
    }

    /// The number of this command is the second at which it is done.
    fn end_volume_users(&mut self, name: &str, local: bool, _force: bool) -> Result<String, Failure> {
        self.users_ordered.insert((local, name.into()), self.second);
        let done = self.second + self.users_need.get(name).unwrap_or(&0);
        Ok(if name == "old-agent" { name.into() } else { done.to_string() })
    }

    fn outcome(&mut self, command: &str) -> Result<CommandPart, Failure> {
        let state = match command.parse::<u64>() {
            Ok(done) if self.second >= done => CommandState::Done,
            _ if command == "old-agent" => CommandState::Failed,
            _ => CommandState::Pending,
        };
        self.answers().map(|()| CommandPart { state, text: String::new() })
    }

    fn probe(&mut self, machines: &[&MachinePart]) -> Vec<Port> {
        let port = |machine: &&MachinePart| {
            let name = &machine.name;
            let (before, after) = self.machines.iter().find(|it| it.part.name == *name).unwrap().ports;
            if self.has_shut_down(name) { after } else { before }
        };
        machines.iter().map(port).collect()
    }

    fn has_plugs(&self) -> bool {
        true
    }

    fn cut_power(&mut self, machine: &MachinePart) {
        self.cut.insert(machine.name.clone(), self.second);
    }

    fn pause(&mut self) {
        self.second += 1;
        for at in 0..self.machines.len() {
            if self.machines[at].reports && !self.has_shut_down(&self.machines[at].part.name) {
                self.machines[at].part.last_seen_unix_ms = Some(self.second * 1000);
            }
        }
    }

    fn now(&self) -> Duration {
        Duration::from_secs(self.second)
    }
}

#[test]
fn workers_go_first_and_adopted_machines_only_if_they_are_named() {
    let mut removed = unheard("adopted-3", "degraded", Port::Closed);
    removed.part.is_admitted = false;
    let mut lan = Simulation::of([
        healthy("server-1"),
        unheard("server-2", "silent", Port::Off),
        unheard("worker", "installing", Port::Closed),
        healthy("adopted-1"),
        healthy("adopted-2"),
        removed,
    ]);
    lan.machines[0].part.cannot_wake = None;
    let expected = "\
NAME       ROLE    WHAT HAPPENS
adopted-2  worker  first: its pods are stopped, and it is powered off; Wake-on-LAN cannot start it
server-1   server  then: its pods are stopped, and it is powered off
adopted-1  worker  is left alone, because it is adopted and was not named
adopted-3  worker  is left alone, because it is not in the cluster
server-2   server  is left alone, because it is off
worker     worker  cannot be powered off, because it is installing
";
    assert_eq!(lan.plan(&["adopted-2"], false).unwrap().describe(), expected);
}

#[test]
fn no_machine_shuts_down_before_the_users_of_volumes_have_ended_on_all() {
    for (need, local_at, shutdown_at) in [(20, 20, 40), (999, 90, 90)] {
        let mut lan = Simulation::of([healthy("worker"), healthy("server")]);
        lan.users_need.insert("server".into(), need);
        assert_eq!(lan.stop(), Ok(()));
        assert_eq!(
            (lan.users_ordered[&(true, "worker".into())], lan.ordered["worker"]),
            (local_at, shutdown_at)
        );
    }
}

#[test]
fn a_name_that_is_not_adopted_is_refused() {
    let mut lan = Simulation::of([healthy("server")]);
    assert_eq!(lan.plan(&["server"], false).unwrap_err().code, Code::Usage);
    assert_eq!(lan.plan(&["other"], false).unwrap_err().code, Code::NotFound);
}

#[test]
fn a_silent_node_that_runs_is_shut_down_and_one_that_cannot_be_is_named() {
    // The provisioner has just started.
    let mut lan = Simulation::of([healthy("server"), unheard("off", "silent", Port::Off)]);
    lan.machines[0].part.state = MachineState::Silent;
    assert_eq!(lan.stop(), Ok(()));
    assert!(lan.ordered.keys().eq(["server"]));

    for port in [Port::Open, Port::Closed, Port::Unknown] {
        let mut lan = Simulation::of([unheard("worker", "silent", port), healthy("server")]);
        assert_eq!(lan.stop(), Err("worker".into()), "{port:?}");
        assert!(lan.cut.keys().eq(["server"]), "{port:?}");
    }
}

#[test]
fn silence_after_the_order_is_not_enough_to_count_as_off() {
    let deaf = Simulated { ports: (Port::Open, Port::Open), ..healthy("deaf") };
    let mut lan = Simulation::of([deaf, unheard("crashed", "ready", Port::Closed), healthy("server")]);
    assert_eq!(lan.stop(), Err("deaf, crashed".into()));
    assert_eq!(lan.ordered["server"], 200, "they hold up the servers until the timeout");
    assert!(lan.cut.keys().eq(["server"]));
}

#[test]
fn a_plug_is_cut_only_after_a_shutdown_and_when_the_machine_answers_no_more() {
    let hangs = Simulated { ports: (Port::Open, Port::Closed), ..healthy("hangs") };
    let mut wakes = Simulated { ports: (Port::Open, Port::Closed), ..healthy("wakes") };
    wakes.part.cannot_wake = None;
    let disconnected = unheard("disconnected", "ready", Port::Off);
    let mut lan = Simulation::of([
        healthy("worker"),
        hangs,
        wakes,
        disconnected,
        healthy("old-agent"),
        healthy("server"),
    ]);
    assert_eq!(lan.stop(), Err("old-agent, hangs".into()));
    assert!(lan.cut.keys().eq(["server", "worker"]), "{:?}", lan.cut);
    assert!(lan.ordered["server"] > lan.ordered["worker"] + 5 + QUIET.as_secs());
    assert!(lan.cut.values().all(|at| *at > lan.ordered["server"] + 5 + QUIET.as_secs() + 90));
}

#[test]
fn failed_requests_do_not_end_the_stop() {
    let machines = [healthy("worker-1"), healthy("worker-2"), healthy("server")];
    let mut lan = Simulation { lost_orders: 3, away: 4..60, ..Simulation::of(machines) };
    assert_eq!(lan.stop(), Ok(()));
    assert_eq!(lan.cut.len(), 3);
    assert!(lan.ordered["server"] > 60);
}

#[test]
fn a_refusal_names_force_which_then_stops_the_cluster() {
    let mut lan = Simulation { is_changing: true, ..Simulation::of([healthy("server")]) };
    let refusal = format!("{:#}", lan.plan(&[], false).unwrap_err().into_error());
    assert!(refusal.contains("middle of a change") && refusal.contains("--force"), "{refusal}");
    lan.plan(&[], true).unwrap().run(&mut lan, Duration::from_secs(200)).unwrap();
}
