//! Tests through the whole core who uncordons a node, and how a drain is shown and cancelled.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::Sim;
use crate::api::node::NodeAction::{self, Cancel, Drain, Reinstall};
use crate::api::node::{CommandPart, CommandState};
use crate::api::status::MachinePart;
use crate::cluster::phases::{UpgradePhase, Work};
use crate::cluster::record::Change;
use muster_protocol::etcd::RunningDrain;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::ids::Number;
use muster_protocol::manifest::Versions;

struct Scene {
    servers: Servers,
    worker: Sim,
}

impl Scene {
    /// `cordoned` is what s1 says about the worker. An older agent says nothing.
    fn new(cordoned: Option<bool>) -> Self {
        let mut servers = Servers::new();
        let worker = servers.world.installed(4);
        servers.nodes = vec!["s1", "w"];
        servers.cordoned = cordoned.map(|is| Vec::from_iter(is.then_some("w")));
        while servers.does().is_some() {}
        servers.ordered.clear();
        Self { servers, worker }
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.servers.world.pass(1_000);
            self.servers.worker(&self.worker, self.servers.world.now.mono_ms, false);
            self.servers.first_is_well();
        }
    }

    /// Returns the fence of the drain that follows.
    fn start(&mut self, action: NodeAction) -> Number {
        self.servers.order("w", &ask(action)).unwrap();
        self.pass(3);
        self.drain()
    }

    fn drain(&self) -> Number {
        self.servers.world.core.cluster.drain_of(&"w".parse().unwrap()).unwrap().0
    }

    fn answer(&mut self, fence: Number, outcome: Result<&str, &str>) {
        let outcome = outcome.map(Into::into).map_err(Into::into);
        self.servers.first_answers(vec![CommandResult { fence, outcome }]);
    }

    fn restart(mut self) -> Self {
        self.servers.world = self.servers.world.restart();
        self
    }

    fn upgrade_is_at(&mut self, phase: UpgradePhase) {
        let work = Work::Upgrade { phase, to: Versions { k3s: "v1.37.0+k3s1".into(), kata: None } };
        let change = Change::new("w".parse().unwrap(), Number::default(), work);
        self.servers.world.core.cluster.record_mut().workers = vec![change];
    }

    fn uncordons(&mut self) -> bool {
        self.pass(3);
        self.servers.ordered.iter().any(|(_, action)| matches!(action, Action::Uncordon { .. }))
    }

    fn command(&self, fence: Number) -> CommandPart {
        self.servers.world.core.command(fence)
    }

    fn shown(&self) -> MachinePart {
        self.servers.world.part("w")
    }
}

#[test]
fn a_cancel_uncordons_only_what_muster_has_cordoned_also_after_a_restart() {
    for (action, by_operator) in [(Drain, false), (Drain, true), (Reinstall, false), (Reinstall, true)] {
        let mut scene = Scene::new(Some(by_operator));
        scene.start(action);
        scene.servers.cordoned = Some(vec!["w"]);
        let mut scene = scene.restart();
        scene.pass(1);
        assert_eq!(scene.shown().cordoned, Some(true));
        scene.servers.order("w", &ask(Cancel)).unwrap();
        assert_eq!(scene.uncordons(), !by_operator, "{action:?}");
    }
}

#[test]
fn a_cancel_without_a_server_uncordons_later_and_a_finished_drain_stays() {
    let mut scene = Scene::new(Some(false));
    let drain = scene.start(Reinstall);
    scene.answer(drain, Err("no"));
    scene.servers.world.pass(20_000);
    assert_eq!(scene.servers.order("w", &ask(Cancel)).unwrap().command, None);
    assert!(scene.uncordons());

    let mut scene = Scene::new(Some(false));
    let drain = scene.start(Drain);
    scene.answer(drain, Ok("node/w cordoned"));
    assert!(scene.servers.order("w", &ask(Cancel)).is_err() && !scene.uncordons());
}

#[test]
fn an_upgrade_uncordons_only_what_it_has_cordoned() {
    for (cordoned, said, uncordons) in [
        (Some(false), "node/w cordoned", true),
        (Some(true), "node/w already cordoned", false),
        (None, "node/w cordoned", true),
        (None, "node/w already cordoned", false),
    ] {
        let mut scene = Scene::new(cordoned);
        scene.upgrade_is_at(UpgradePhase::Fetch);
        scene.pass(1);
        scene.upgrade_is_at(UpgradePhase::Drain);
        scene.pass(1);
        scene.answer(scene.drain(), Ok(said));
        scene.upgrade_is_at(UpgradePhase::Uncordon);
        assert_eq!(scene.uncordons(), uncordons, "{cordoned:?}, {said}");
        assert_eq!(scene.shown().change.is_some(), uncordons, "it waits only for its own uncordon");
    }
}

#[test]
fn the_cordon_of_an_older_release_is_taken_back() {
    let mut scene = Scene::new(Some(true));
    scene.upgrade_is_at(UpgradePhase::Drain);
    scene.pass(1);
    scene.answer(scene.drain(), Ok("node/w already cordoned"));
    scene.upgrade_is_at(UpgradePhase::Uncordon);
    assert!(scene.uncordons());
}

#[test]
fn a_drain_shows_what_it_waits_for_and_is_pending_until_its_server_has_stopped() {
    for action in [Drain, Reinstall] {
        let mut scene = Scene::new(Some(false));
        let (fence, why) = (scene.start(action), "pod db/a is terminating".to_owned());
        scene.servers.drains = vec![RunningDrain { fence, waits_for: Some(why.clone()) }];
        scene.pass(1);
        assert!(scene.shown().shown_reasons().contains(&why) && scene.command(fence).text == why);
        let plan = scene.servers.order("w", &ask(Cancel)).unwrap();
        assert_eq!(plan.cancelled_drain, Some(fence.to_string()));
        scene.pass(1);
        assert_eq!(scene.command(fence).state, CommandState::Pending);
        scene.servers.drains.clear();
        scene.pass(1);
        assert_eq!(scene.command(fence).text, "the drain of w was cancelled");
    }
}

#[test]
fn an_older_agent_is_said_to_go_on_evicting_and_its_error_has_one_line() {
    let mut scene = Scene::new(None);
    let fence = scene.start(Drain);
    scene.servers.order("w", &ask(Cancel)).unwrap();
    scene.pass(3);
    assert!(scene.command(fence).text.contains("s1 is too old to stop a drain"));
    scene.answer(fence, Err("timeout"));
    assert_eq!(scene.command(fence).state, CommandState::Failed);

    let fence = scene.start(Drain);
    let log = "PodDisruptionBudget a/other allows no eviction: k3s kubectl: pending nodes:\n w\ncannot delete a/bare";
    scene.answer(fence, Err(log));
    assert_eq!(scene.command(fence).text, "kubectl drain: cannot delete a/bare");
}
