//! Tests the replacement of nodes through the whole core: what the operator, the servers
//! and the machine itself get.

use super::cluster::Servers;
use super::sim::{Sim, TOML};
use crate::api::artifacts::ArtifactKind;
use crate::api::node::{ActOnNode, CommandState, NodeAction, NodePlan};
use crate::cluster::phases::{ReplacePhase, UpgradePhase, Work};
use crate::cluster::record::Change;
use crate::config::checked::Replace;
use crate::core::operator::OperatorError;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::hello::{Answer, wait};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::manifest::Versions;
use muster_protocol::order::Wipe;
use muster_protocol::status::LocalVolume;

pub(super) fn ask(action: NodeAction) -> ActOnNode {
    ActOnNode { action, key: None, force: false, dry_run: false }
}

impl Servers {
    pub(super) fn order(&mut self, name: &str, ask: &ActOnNode) -> Result<NodePlan, OperatorError> {
        self.world.core.act_on_node(self.world.now, self.world.person(), &name.parse().unwrap(), ask)
    }

    /// Runs the command in this text: `muster node WORD NAME [--key KEY]`.
    pub(super) fn follow_hint(&mut self, told: &str) -> Result<NodePlan, OperatorError> {
        let (_, command) = told.split_once("muster node ").unwrap();
        let words: Vec<&str> = command.split([' ', ',', ')', '\n']).collect();
        let action = serde_json::from_value(words[0].into()).unwrap();
        let key = (words.get(2) == Some(&"--key")).then(|| words[3].parse().unwrap());
        self.order(words[1], &ActOnNode { key, ..ask(action) })
    }

    /// The worker has been silent for a while, and Kubernetes shows it as not ready.
    pub(super) fn loses(&mut self, name: &'static str) {
        self.world.pass(40_000);
        self.lost = vec![name];
        self.first_is_well();
    }

    pub(super) fn deletes_a_node(&mut self) -> bool {
        (0..5).filter_map(|_| self.does()).any(|action| matches!(action, Action::DeleteNode { .. }))
    }

    /// s1 deletes the worker's Node, and then has nothing left to do.
    pub(super) fn drops_the_worker(&mut self) {
        assert!(self.deletes_a_node());
        self.nodes = vec!["s1"];
        assert_eq!(self.does(), None);
    }

    /// The running worker is drained and stopped, and its Node is deleted. Returns the commands that it gets then.
    pub(super) fn worker_leaves(&mut self, sim: &Sim) -> Vec<(Number, Action)> {
        let reports_twice = |servers: &mut Self, sequence: u64, held: bool| {
            servers.worker(sim, sequence, held);
            servers.world.tick_after(100);
            servers.world.tick_after(0);
            servers.worker(sim, sequence + 1, held)
        };
        self.worker(sim, 2, false);
        assert!(matches!(self.does(), Some(Action::Drain { .. })));
        let told = reports_twice(self, 3, false);
        assert!(matches!(told[..], [(_, Action::StopK3s)]), "{told:?}");
        self.worker(sim, 5, true);
        assert!(matches!(self.does(), Some(Action::DeleteNode { .. })));
        self.nodes = vec!["s1"];
        self.first_is_well();
        reports_twice(self, 6, true)
    }

    /// Carries out s1's next command, and returns it.
    pub(super) fn does(&mut self) -> Option<Action> {
        let known = self.ordered.len();
        for _ in 0..3 {
            self.world.tick_after(1_000);
            self.first_is_well();
        }
        let (fence, action) = self.ordered.get(known).cloned()?;
        self.first_answers(vec![CommandResult { fence, outcome: Ok("done".into()) }]);
        Some(action)
    }

    /// The worker reports. Returns the commands that it gets.
    pub(super) fn worker(&mut self, sim: &Sim, sequence: u64, held: bool) -> Vec<(Number, Action)> {
        let mut request = sim.request("w", sequence);
        request.held = held;
        let reply = self.world.sync(sim, &request);
        let commands = reply.commands.iter().map(|command| self.world.verified(command));
        commands.map(|command| (command.fence, command.action)).collect()
    }
}

#[test]
fn a_worker_leaves_the_cluster_in_order_and_is_installed_once() {
    let mut servers = Servers::new();
    let mut worker = servers.world.installed(4);
    servers.nodes = vec!["s1", "w"];
    servers.first_is_well();
    while servers.does().is_some() {}
    assert!(servers.worker(&worker, 1, false).is_empty());

    let dry = ActOnNode { dry_run: true, ..ask(NodeAction::Reinstall) };
    let plan = servers.order("w", &dry).unwrap();
    assert_eq!((plan.steps.len(), plan.disk), (5, Some(worker.inventory.disks[0].to_string())));
    let other = ActOnNode { key: Some(Sim::new(9, 4).fingerprint()), ..dry.clone() };
    assert!(servers.order("w", &other).is_err(), "this key has never asked");
    assert!(servers.world.core.cluster.record().workers.is_empty(), "it was only asked what would happen");
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    assert!(servers.order("w", &ask(NodeAction::Drain)).is_err(), "it is in the middle of a change");
    assert_eq!(servers.world.hello(&worker), Answer::Boot, "it has not left the cluster yet");

    let told = servers.worker_leaves(&worker);
    assert!(told.iter().any(|(_, action)| *action == Action::Reboot { reinstall: true }), "{told:?}");

    // It restarts into its boot image, which finds the installed disk, but has not looked at its content.
    let before = worker.marker.unwrap().order;
    worker.inventory.disks[0].contents = None;
    let order = servers.world.order(&worker);
    assert_eq!((order.replaces, order.wipe), (Some(before), Wipe::OnlyEmpty));
    assert!(order.number > before);
    assert!(servers.worker(&worker, 8, true).is_empty(), "what its old system was told is forgotten");
    worker.install(&servers.world.trust, order.number);
    assert_eq!(servers.world.hello(&worker), Answer::Boot, "once");
    servers.worker(&worker, 9, false);
    servers.nodes = vec!["s1", "w"];
    servers.first_is_well();
    servers.world.tick_after(0);
    assert_eq!(servers.world.core.cluster.record().workers, []);
}

#[test]
fn pods_that_lose_an_empty_dir_are_named_before_they_are_moved_away() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let mut request = worker.request("w", 1);
    request.status.empty_dirs =
        vec![LocalVolume { claim: "shop/queue-0".into(), bytes: 5, is_partial: false }];
    servers.world.sync(&worker, &request);
    for (action, is_named) in [
        (NodeAction::Drain, true),
        (NodeAction::Reinstall, true),
        (NodeAction::Remove, true),
        (NodeAction::Reboot, false),
    ] {
        let plan = servers.order("w", &ActOnNode { dry_run: true, ..ask(action) }).unwrap();
        assert_eq!(plan.empty_dirs == request.status.empty_dirs, is_named, "{action:?}");
    }
    servers.world.register(ArtifactKind::K3s, "v1.37.0+k3s1");
    let upgrade = servers.world.apply(&TOML.replace("v1.36.3", "v1.37.0"), true).unwrap();
    assert_eq!(upgrade.empty_dirs, request.status.empty_dirs);
    let label = TOML.replace("role = \"worker\"", "role = \"worker\"\nlabels = { zone = \"a\" }");
    assert_eq!(servers.world.apply(&label, true).unwrap().empty_dirs, []);
    let machines = servers.world.status().machines;
    let reported = machines.into_iter().find_map(|machine| machine.pod_data).unwrap();
    assert_eq!(reported.empty_dirs, request.status.empty_dirs);
}

#[test]
fn a_new_system_that_does_not_become_ready_is_replaced_as_well() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let work = Work::Replace { phase: ReplacePhase::Install, by_itself: false };
    let change = Change::new("w".parse().unwrap(), Number::default(), work);
    servers.world.core.cluster.record_mut().workers = vec![change];
    assert_eq!(servers.world.hello(&worker), Answer::Boot);
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    assert_eq!(servers.world.order(&worker).replaces, Some(worker.marker.unwrap().order));
}

#[test]
fn a_worker_that_only_the_provisioner_has_lost_is_not_taken_out() {
    let (mut servers, worker) = Servers::with_worker();
    servers.worker(&worker, 1, false);
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    servers.world.pass(60_000);
    let told: Vec<Action> = (0..5).filter_map(|_| servers.does()).collect();
    assert!(told.iter().all(|action| matches!(action, Action::Label { .. })), "{told:?}");
    let name: NodeName = "w".parse().unwrap();
    let why = servers.world.core.cluster.waiting()[&name].to_string();
    assert!(why.contains("may still be running (hint: "), "{why}");
    servers.worker(&worker, 2, false);
    assert!((0..2).filter_map(|_| servers.does()).any(|action| matches!(action, Action::Drain { .. })));
}

#[test]
fn a_worker_that_lost_its_key_comes_back_as_the_hint_says() {
    let (mut servers, old) = Servers::with_worker();
    servers.worker(&old, 1, false);
    servers.loses("w");

    let new = Sim::new(9, 4);
    assert_eq!(servers.world.wait_code(&new), wait::OTHER_KEY);
    let refused = servers.world.approve("w", &new, false).unwrap_err().to_string();
    let replaced = servers.world.approve("w", &new, true).unwrap_err().to_string();
    assert_eq!(replaced, refused, "k3s would refuse its password for ever");
    servers.follow_hint(&refused).unwrap();
    servers.drops_the_worker();
    servers.world.order(&new);
}

#[test]
fn a_node_whose_disk_another_system_took_is_erased_only_with_a_plan_id() {
    let (mut servers, mut worker) = Servers::with_worker();
    servers.worker(&worker, 1, false);
    servers.loses("w");

    // It boots over the network. Its agent does not report the old marker, but what is on the disk.
    worker.marker = None;
    let contents = worker.inventory.disks[0].contents.as_mut().unwrap();
    (contents.empty, contents.found) = (false, vec!["GPT with 1 partition".into()]);
    let disk = worker.inventory.disks[0].to_string();
    let reason = |servers: &mut Servers| match servers.world.hello(&worker) {
        Answer::Wait(wait) => wait.reason,
        other => panic!("{other:?}"),
    };
    let lost = reason(&mut servers);
    assert!(lost.contains(&disk) && lost.contains("GPT with 1 partition"), "{lost}");
    assert_eq!(servers.follow_hint(&lost).unwrap().disk, Some(disk.clone()));
    servers.drops_the_worker();

    let full = reason(&mut servers);
    let plan = crate::machines::disks::plan_of(&worker.inventory.disks[0]).unwrap();
    assert!(full.contains(&disk) && full.contains(&format!("muster node install w --wipe {plan}")), "{full}");
    servers.world.install("w", Some(plan)).unwrap();
    let order = servers.world.order(&worker);
    assert_eq!((order.wipe, order.replaces), (Wipe::Plan(plan), None));
}

#[test]
fn a_change_survives_a_killed_provisioner() {
    let mut servers = Servers::new();
    let _worker = servers.world.installed(4);
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    let before = servers.world.core.cluster.record().clone();
    assert_eq!(servers.world.killed_now("copy").cluster.record().clone(), before);
}

#[test]
fn a_server_is_refused_while_too_few_others_are_well() {
    let mut servers = Servers::new();
    let told = servers.order("s1", &ask(NodeAction::Reinstall)).unwrap_err().to_string();
    assert!(told.contains("hint: "), "{told}");
    assert_eq!(servers.world.core.cluster.record().change, None);
    assert!(servers.order("s1", &ask(NodeAction::Reboot)).is_err());
}

#[test]
fn a_refusal_is_temporary_while_reports_are_late_and_final_when_the_servers_are_silent() {
    for (name, action) in [("s2", NodeAction::Reinstall), ("w", NodeAction::Drain)] {
        let (mut servers, _worker) = Servers::with_worker();
        for (pause_ms, is_temporary) in [(6_000, true), (10_000, false)] {
            servers.world.pass(pause_ms);
            let error = servers.order(name, &ask(action)).unwrap_err();
            let error = servers.world.core.mark_temporary(servers.world.now, &name.parse().unwrap(), error);
            assert_eq!(matches!(error, OperatorError::Temporary(_)), is_temporary, "{error}");
        }
    }
}

#[test]
fn a_server_that_dies_during_the_upgrade_of_another_one_is_replaced_as_the_hint_says() {
    let mut servers = Servers::new();
    servers.world.register(ArtifactKind::K3s, "v1.37.0+k3s1");
    servers.world.apply(&TOML.replace("v1.36.3", "v1.37.0"), false).unwrap();
    let s2: NodeName = "s2".parse().unwrap();
    let to = Versions { k3s: "v1.37.0+k3s1".into(), kata: Some("4.1.0".into()) };
    let work = Work::Upgrade { phase: UpgradePhase::Ready, to: to.clone() };
    let upgrade = Change::new(s2.clone(), Number::default(), work);
    // s2 is no member here, so the next decision would end the upgrade.
    // s3 has only just fallen silent. Later, its reinstall would not wait for the upgrade.
    servers.world.pass(6_000);
    servers.first_is_well();
    servers.world.core.cluster.record_mut().change = Some(upgrade);

    let refused = servers.order("s3", &ask(NodeAction::Reinstall)).unwrap_err().to_string();
    assert!(refused.contains("muster node cancel s2"), "{refused}");
    let uncordon: Number = servers.follow_hint(&refused).unwrap().command.unwrap().parse().unwrap();
    assert_eq!(servers.world.core.cluster.record().change, None);
    let row = crate::machines::known::machine_row(&servers.world.view(), &s2).unwrap();
    assert_eq!(row.versions, Some(to), "its k3s has started with them");
    for _ in 0..30 {
        servers.world.pass(3_000);
        servers.first_is_well();
    }
    let command = servers.world.core.command(uncordon);
    assert_eq!(command.state, CommandState::Pending, "s1 may still evict the pods of s2");
    servers.order("s3", &ask(NodeAction::Reinstall)).unwrap();
    assert_eq!(servers.world.core.cluster.record().change.as_ref().unwrap().node.as_str(), "s3");
}

#[test]
fn the_result_of_a_command_is_kept_for_whoever_gave_it() {
    let mut servers = Servers::new();
    let _worker = servers.world.installed(4);
    while servers.does().is_some() {}
    let number: Number =
        servers.order("w", &ask(NodeAction::Uncordon)).unwrap().command.unwrap().parse().unwrap();
    assert_eq!(servers.world.core.command(number).state, CommandState::Pending);
    assert!(matches!(servers.does(), Some(Action::Uncordon { .. })));
    assert_eq!(servers.world.core.command(number).state, CommandState::Done);
}

#[test]
fn a_worker_with_a_new_empty_disk_needs_no_command_if_its_entry_says_so() {
    let (mut servers, mut worker) = Servers::with_worker();
    let installed = worker.marker.take().unwrap();
    assert_eq!(servers.world.wait_code(&worker), wait::INSTALL_BY_HAND);
    servers.world.core.cx.config.machines.iter_mut().for_each(|machine| machine.replace = Replace::Auto);
    assert_eq!(servers.world.wait_code(&worker), wait::MEMBER_STILL_LISTED, "its Node is there");
    // Its own disk was only slow to appear, and another one is empty.
    let blank = worker.marker.replace(installed);
    assert_eq!(servers.world.hello(&worker), Answer::Boot);
    assert_eq!(servers.world.core.cluster.record().workers, []);
    worker.marker = blank;
    assert_eq!(servers.world.wait_code(&worker), wait::MEMBER_STILL_LISTED);
    servers.loses("w");
    servers.drops_the_worker();
    assert_eq!(servers.world.order(&worker).replaces, None);
}
