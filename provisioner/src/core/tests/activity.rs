//! Tests that planned changes and removed machines do not look like outages.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, TOML};
use crate::api::artifacts::ArtifactKind;
use crate::api::history::Explanation;
use crate::api::node::NodeAction;
use crate::api::status::MachinePart;
use muster_protocol::hello::wait;
use muster_protocol::status::{LocalVolume, State};

const SYMPTOM: &str = "k3s was stopped";

/// A cluster with a worker that reports as degraded.
fn scene() -> (Servers, Sim) {
    let (mut servers, worker) = Servers::with_worker();
    reports_degraded(&mut servers, &worker, 1);
    (servers, worker)
}

fn reports_degraded(servers: &mut Servers, worker: &Sim, sequence: u64) {
    let mut request = worker.request("w", sequence);
    (request.status.state, request.status.reasons) = (State::Degraded.into(), vec![SYMPTOM.into()]);
    servers.world.sync(worker, &request);
}

fn shown(servers: &Servers) -> (MachinePart, Explanation) {
    (servers.world.part("w"), servers.world.explain("w"))
}

/// The worker dies, and is removed.
fn remove(servers: &mut Servers) {
    servers.loses("w");
    servers.order("w", &ask(NodeAction::Remove)).unwrap();
    servers.drops_the_worker();
}

#[test]
fn a_reinstall_shows_its_step_and_what_holds_it_up() {
    let (mut servers, _worker) = scene();
    let plan = servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    servers.first_is_well();
    let (part, explained) = shown(&servers);
    assert_eq!(explained.verdict, format!("reinstalling, step 1 of {}: evicting pods", plan.steps.len()));
    assert_eq!(part.shown_state().to_string(), "reinstalling");
    assert!(part.shown_reasons().is_empty(), "{part:?}");
    assert_eq!(explained.next, ["wait until this operation has finished"], "so it does not exit with 0");
    assert!(part.state == "degraded".into() && part.reasons.contains(&SYMPTOM.into()), "scripts read these");

    servers.world.pass(60_000);
    servers.does();
    let (part, explained) = shown(&servers);
    let [held_up, silent] = part.shown_reasons() else { panic!("{part:?}") };
    assert!(held_up.contains("may still be running") && silent.starts_with("not seen for"), "{part:?}");
    assert!(explained.has_findings());
}

#[test]
fn a_machine_with_a_new_disk_does_not_repeat_the_step_that_it_waits_for() {
    let (mut servers, mut worker) = Servers::with_worker();
    worker.marker = None;
    servers.order("w", &ask(NodeAction::Reinstall)).unwrap();
    servers.first_is_well();
    assert_eq!(servers.world.wait_code(&worker), wait::MEMBER_STILL_LISTED);
    let is_repeated = |reasons: &[String]| reasons.iter().any(|why| why.contains("has not left the cluster"));
    let (part, explained) = shown(&servers);
    assert!(!is_repeated(&part.conditions.to_lines()), "{part:?}");
    assert!(explained.verdict.starts_with("reinstalling, step "), "{explained:?}");
}

#[test]
fn a_removed_node_is_shown_as_removed_until_it_asks_again() {
    let (mut servers, worker) = scene();
    remove(&mut servers);
    reports_degraded(&mut servers, &worker, 2);
    for _ in 0..2 {
        let (part, explained) = shown(&servers);
        assert_eq!((&*part.shown_state().to_string(), &*explained.verdict), ("removed", "it was removed"));
        let [why] = part.shown_reasons() else { panic!("{part:?}") };
        assert!(why.contains("delete it from cluster.toml") && explained.next[0] == *why, "{why}");
        servers.world = servers.world.restart();
    }
    let (now, person) = (servers.world.now, servers.world.person());
    let _was_open = servers.world.core.close_window(now, person);
    assert_eq!(servers.world.wait_code(&Sim::new(9, 4)), wait::NOT_ADMITTED);
    assert_eq!(shown(&servers).0.activity, None);
}

#[test]
fn the_pods_of_a_removed_node_are_not_listed() {
    let (mut servers, worker) = scene();
    let mut request = worker.request("w", 2);
    request.status.empty_dirs =
        vec![LocalVolume { claim: "shop/queue-0".into(), bytes: 5, is_partial: false }];
    servers.world.sync(&worker, &request);
    remove(&mut servers);
    servers.world.register(ArtifactKind::K3s, "v1.37.0+k3s1");
    assert_eq!(servers.world.apply(&TOML.replace("v1.36.3", "v1.37.0"), true).unwrap().empty_dirs, []);
    assert_eq!(shown(&servers).0.pod_data, None);
}

#[test]
fn a_machine_that_is_not_in_the_cluster_cannot_be_removed_drained_or_restarted() {
    let (mut servers, _worker) = scene();
    remove(&mut servers);
    for action in [NodeAction::Remove, NodeAction::Drain, NodeAction::Uncordon, NodeAction::Reboot] {
        let refused = servers.order("w", &ask(action)).unwrap_err().to_string();
        assert!(refused.starts_with("`w` is not in the cluster\nhint: "), "{refused}");
    }
    // Kubernetes has a Node of this name, although no key is admitted for it.
    servers.nodes = vec!["s1", "w"];
    servers.first_is_well();
    servers.order("w", &ask(NodeAction::Remove)).unwrap();
}

#[test]
fn no_replacement_is_advised_before_a_node_could_report_to_a_restarted_provisioner() {
    let mut world = scene().0.world.restart();
    world.now.mono_ms = 0;
    assert!(!world.part("w").conditions.to_lines().concat().contains("replace"));
    world.pass(31_000);
    assert!(world.part("w").conditions.to_lines().concat().contains("replace"));
}
