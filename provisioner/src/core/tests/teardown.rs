//! The whole cluster is destroyed.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, World};
use crate::api::node::NodeAction;
use crate::api::teardown::TeardownState::{Done, Failed, Unconfirmed, Unreachable, Working};
use crate::api::teardown::{TeardownPhase, TeardownPlan, TeardownRequest, TeardownState, TeardownWork};
use crate::boot::table::System;
use crate::config::checked::Os;
use crate::core::operator::OperatorError;
use crate::recovery::renumber::renumber;
use muster_protocol::capability::Capabilities;
use muster_protocol::grant::{Action, Command, CommandResult};
use muster_protocol::hello::{Answer, wait};
use muster_protocol::removal::{EraseProgress, EraseReport};
use muster_protocol::sync::ClaimAnswer;

impl World {
    fn plan_teardown(&self) -> TeardownPlan {
        self.core.sources().plan_teardown(self.now).unwrap()
    }

    fn list_states(&self) -> Vec<TeardownState> {
        self.plan_teardown().machines.iter().map(|machine| machine.state).collect()
    }

    fn tear_down(&mut self, request: &TeardownRequest) -> Result<(), OperatorError> {
        self.core.tear_down(self.now, self.person(), request).map(drop)
    }

    fn confirm_teardown(&mut self) {
        let targets = self.plan_teardown().list_targets();
        self.tear_down(&TeardownRequest::Confirm { cluster: "lab".into(), targets }).unwrap();
    }

    fn finishes_without(&mut self, abandoned: &[&Sim]) -> bool {
        self.tear_down(&TeardownRequest::Finish {
            abandoned: abandoned.iter().map(|it| it.fingerprint()).collect(),
        })
        .is_ok()
    }

    fn fetch_command(&mut self, machine: &Sim, result: Option<CommandResult>) -> Option<Command> {
        let mut request = machine.request("w", self.now.mono_ms);
        request.status.capabilities = Some(Capabilities::current());
        request.results.extend(result);
        self.sync(machine, &request).commands.pop().map(|command| self.verified(&command))
    }

    fn gets_erase_order(&mut self, machine: &Sim) -> bool {
        matches!(
            self.hello(&Sim { capabilities: Some(Capabilities::current()), ..machine.clone() }),
            Answer::Erase(_)
        )
    }

    fn erase_machine(&mut self, machine: &Sim) {
        assert_eq!(self.fetch_command(machine, None).unwrap().action, Action::Reboot { reinstall: true });
        assert!(self.gets_erase_order(machine));
        let report = EraseReport { install: machine.marker.unwrap().order, progress: EraseProgress::Done };
        assert!(self.core.report_erase(self.now, &machine.requester(), &report).unwrap().is_accepted);
    }
}

fn lone_worker() -> (World, Sim) {
    let mut world = World::ready();
    let worker = world.installed(4);
    (world, worker)
}

#[test]
fn a_teardown_ends_other_changes_survives_a_restart_and_waits_for_a_machine_that_is_off() {
    let (mut servers, worker) = Servers::with_worker();
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    let Servers { mut world, sims, .. } = servers;
    world.confirm_teardown();
    assert_eq!(world.part("w").change, None);
    assert!(!world.finishes_without(&[&sims[0], &sims[1], &sims[2], &worker]), "they may still report");
    let mut world = world.restart();
    sims.iter().for_each(|server| world.erase_machine(server));
    assert_eq!(
        world.wait_code(&Sim::new(9, 1)),
        wait::NOT_DECLARED,
        "an erased machine is not installed again"
    );
    world.tick_after(31_000);
    assert_eq!(world.list_states(), [Done, Done, Done, Unreachable]);
    assert!(!world.finishes_without(&[]) && !world.finishes_without(&[&sims[0]]));

    world.confirm_teardown();
    assert_eq!(world.list_states(), [Done, Done, Done, Working]);
    world.erase_machine(&worker);
    assert!(world.finishes_without(&[]));
    assert!(matches!(world.tear_down(&TeardownRequest::Cancel), Err(OperatorError::Destroyed)));
}

#[test]
fn an_abandoned_machine_gets_no_order() {
    let (mut world, worker) = lone_worker();
    world.confirm_teardown();
    world.tick_after(31_000);
    assert!(world.finishes_without(&[&worker]) && !world.gets_erase_order(&worker));
}

#[test]
fn only_the_listed_installs_and_partitions_are_erased() {
    let (mut world, mut worker) = lone_worker();
    let outdated = world.plan_teardown().list_targets();
    let mut server = world.installed(1);
    for (cluster, targets) in [("lab", outdated), ("other", world.plan_teardown().list_targets())] {
        assert!(world.tear_down(&TeardownRequest::Confirm { cluster: cluster.into(), targets }).is_err());
    }
    world.confirm_teardown();
    server.install(&world.trust, Default::default());
    worker.inventory.disks[0].changed_partitions = vec!["added partition 5".into()];
    assert!(!world.gets_erase_order(&server) && !world.gets_erase_order(&worker));
    assert_eq!(world.list_states(), [Failed, Failed]);
    world.confirm_teardown();
    assert!(!world.gets_erase_order(&server) && world.gets_erase_order(&worker));
}

#[test]
fn an_install_that_has_begun_is_erased_and_no_other_begins() {
    let mut world = World::ready();
    let mut begun = Sim::new(4, 4);
    let waiting = Sim::new(1, 1);
    let orders = [world.order(&begun), world.order(&waiting)];
    world.claim(&begun, &orders[0]);
    world.confirm_teardown();
    assert!(matches!(world.claim(&waiting, &orders[1]), ClaimAnswer::Refused { .. }));
    assert_eq!(world.wait_code(&waiting), wait::FROZEN);
    begun.install(&world.trust, orders[0].number);
    world.erase_machine(&begun);
    assert_eq!(world.list_states(), [Done]);
}

#[test]
fn an_adopted_machine_is_restored_and_a_failure_is_repeated_only_on_request() {
    let mut world = World::ready();
    world.core.cx.config.machines[3].os = Os::Keep;
    let host = Sim { adopted: true, ..Sim::new(4, 4) };
    world.hello(&host);
    for (outcome, state) in [(Err(String::from("busy").into()), Failed), (Ok(String::new()), Done)] {
        world.confirm_teardown();
        // A network boot changes nothing for it.
        assert!(!world.gets_erase_order(&Sim { adopted: false, ..host.clone() }));
        let Command { fence, action, .. } = world.fetch_command(&host, None).unwrap();
        assert_eq!(action, Action::Leave);
        assert_eq!(world.fetch_command(&host, Some(CommandResult { fence, outcome })), None);
        assert_eq!(world.list_states(), [state]);
    }
}

#[test]
fn after_a_cancel_not_even_an_old_copy_of_the_store_erases_a_node() {
    let (mut world, mut worker) = lone_worker();
    world.fetch_command(&worker, None);
    world.confirm_teardown();
    assert!(world.fetch_command(&worker, None).is_some());
    let old_copy = world.killed_now("old");
    world.tear_down(&TeardownRequest::Cancel).unwrap();
    assert_eq!(world.core.cluster.record().stops.len(), 1, "its restart cannot be recalled");
    assert!(!world.gets_erase_order(&worker));
    let manifest = world.sync(&worker, &worker.request("w", 1)).manifest.unwrap();
    worker.seen.manifest = world.verified(&manifest).number;

    world.core = old_copy;
    assert!(world.fetch_command(&worker, None).is_none() && !world.gets_erase_order(&worker));
    assert_eq!(world.list_states(), [Failed]);
}

#[test]
fn a_restored_teardown_needs_a_new_confirmation() {
    let (mut world, worker) = lone_worker();
    world.core.cx.config.machines[0].os = Os::Keep;
    let host = Sim { adopted: true, ..Sim::new(1, 1) };
    world.hello(&host);
    world.confirm_teardown();
    world.core.cx.store.write(|tx| renumber(tx, 1)).unwrap();
    assert_eq!(world.plan_teardown().phase, Some(TeardownPhase::Suspended));
    assert!(!world.gets_erase_order(&worker) && world.fetch_command(&host, None).is_none());
    assert_eq!(world.list_states(), [Unconfirmed; 2]);
    world.confirm_teardown();
    assert!(world.gets_erase_order(&worker) && world.fetch_command(&host, None).is_some());
}

#[test]
fn an_old_agent_is_named_and_its_machine_is_erased_after_a_network_boot() {
    let (Servers { mut world, .. }, worker) = Servers::with_worker();
    world.sync(&worker, &worker.request("w", 1));
    assert!(world.plan_teardown().machines[3].detail.contains("too old"));
    world.confirm_teardown();
    assert_eq!(world.sync(&worker, &worker.request("w", 2)).commands, []);
    assert_eq!((world.list_states()[3], world.system_of_worker()), (Failed, System::Muster { image: None }));
    assert!(world.gets_erase_order(&worker));
}

#[test]
fn disks_that_are_missing_or_belong_to_removed_nodes_are_named_and_not_erased() {
    let (mut servers, worker) = Servers::with_worker();
    servers.order("w", &ask(NodeAction::Remove)).unwrap();
    servers.loses("w");
    servers.drops_the_worker();
    let Servers { mut world, sims, .. } = servers;
    let new_disk = Sim { key: sims[2].key.clone(), ..Sim::new(9, 3) };
    world.hello(&new_disk);
    world.confirm_teardown();
    let plan = world.plan_teardown();
    assert!(matches!(plan.machines[2].target.work, TeardownWork::Impossible { .. }));
    assert!(plan.former_disks.contains(&format!("w: disk {}", worker.inventory.disks[0].id.label())));
    assert!(!world.gets_erase_order(&worker) && !world.gets_erase_order(&new_disk));
}
