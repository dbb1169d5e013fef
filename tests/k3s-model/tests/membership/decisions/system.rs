//! Tests the rollout of a system: which node is next, what the node's reports lead to, and what stops it.

use super::scene::{FENCE, NUMBERS, Obstacle, Scene, name};
use crate::site::node::systems::system_id;
use muster::cluster::change::system::{begin, tidy};
use muster::cluster::decision::Decision;
use muster::cluster::evidence::Reports;
use muster::cluster::permit::Disruption;
use muster::cluster::phases::{NewSystem, UpgradePhase, Work};
use muster::cluster::reasons::Wait;
use muster::cluster::record::{Change, Queued, Rollout};
use muster_protocol::grant::Action;
use muster_protocol::system::{OtherState, OtherSystem, SystemSeen, SystemsSeen};

const OLD: u8 = 0;
const NEW: u8 = 2;

fn systems(running: u8, other: Option<(u8, OtherState)>) -> SystemsSeen {
    let seen = |n| SystemSeen { id: new_system(n).id, version: None, built_at: None };
    let other = other.map(|(n, state)| OtherSystem { system: seen(n), state, failure: None });
    SystemsSeen { running: seen(running), on_trial: false, other, keeps_boot_image: None }
}

impl Scene {
    /// All servers run the old system. The second and the third are to get the new one.
    fn rolling_out() -> Self {
        let mut scene = Self::three_voters();
        (1..=3).for_each(|n| scene.latest(n).systems = Some(systems(OLD, None)));
        scene.record.rollout.queue =
            [2, 3].map(|n| Queued { node: name(n), to: new_system(NEW), force: false }).into();
        scene
    }

    fn changing_system(phase: UpgradePhase, has: Option<SystemsSeen>) -> Self {
        let mut scene = Self::rolling_out();
        let work = Work::System { phase, to: new_system(NEW), fell_back: false };
        scene.record.change = Some(Change::new(name(2), FENCE, work));
        scene.latest(2).systems = has;
        scene
    }

    /// Returns why the second waits.
    fn rolls_on(&mut self) -> Option<Wait> {
        let (mut record, mut decision) = (self.record.clone(), Decision::default());
        self.seen(3, |view| {
            tidy(&mut record, view, &Reports::new(), |_| true);
            begin(&mut record, view, &Reports::new(), &mut NUMBERS.clone(), &mut decision);
        });
        self.record = record;
        decision.waiting.remove(&name(2))
    }
}

#[test]
fn a_server_gets_a_system_only_while_all_others_are_well_and_keep_theirs() {
    let obstacles: [Obstacle; 3] = [
        ("a sick server", |scene| scene.own(3).healthy = false, Wait::EtcdUnhealthy(name(3))),
        ("an old agent", |scene| scene.latest(2).systems = None, Wait::OldAgent),
        (
            "a trial that a person has left alone",
            |scene| scene.latest(1).systems.as_mut().unwrap().on_trial = true,
            Wait::Busy(name(1), Disruption::OsUpdate),
        ),
    ];
    for (what, change, why) in obstacles {
        let mut scene = Scene::rolling_out();
        change(&mut scene);
        assert_eq!(scene.rolls_on(), Some(Wait::System(NEW.to_string(), Box::new(why))), "{what}");
        assert_eq!(scene.record.change, None, "{what}");
    }
}

#[test]
fn a_sick_server_may_go_back_if_the_others_have_a_quorum() {
    for (others_are_well, holder) in [(true, Some(name(2))), (false, None)] {
        let mut scene = Scene::rolling_out();
        scene.record.rollout.queue[0].to = NewSystem { uki_bytes: None, ..new_system(NEW) };
        (scene.own(2).healthy, scene.own(3).healthy) = (false, others_are_well);
        scene.rolls_on();
        assert_eq!(scene.record.change.map(|change| change.node), holder);
    }
}

#[test]
fn a_system_is_written_before_pods_move_also_if_it_has_failed_before() {
    let write = Action::WriteSystem { to: new_system(NEW).id, uki_bytes: 1 };
    for other in [None, Some((NEW, OtherState::Failed)), Some((4, OtherState::Written))] {
        let mut scene = Scene::changing_system(UpgradePhase::Fetch, Some(systems(OLD, other)));
        assert_eq!(scene.goes_on().1, [(name(2), write.clone())], "{other:?}");
    }
    let written = systems(OLD, Some((NEW, OtherState::Written)));
    assert_eq!(Scene::changing_system(UpgradePhase::Fetch, Some(written)).goes_on().0, "drain");
}

#[test]
fn the_next_node_begins_only_when_this_one_has_decided_to_keep_its_system() {
    let kept = systems(NEW, Some((OLD, OtherState::Previous)));
    let mut scene =
        Scene::changing_system(UpgradePhase::Switch, Some(SystemsSeen { on_trial: true, ..kept.clone() }));
    assert_eq!(scene.goes_on(), ("ready", Vec::new(), Some(Wait::OnTrial)));
    scene.rolls_on();
    assert_eq!(scene.record.rollout.queue.len(), 2);
    scene.latest(2).systems = Some(kept);
    assert_eq!(scene.goes_on().0, "uncordon");
    scene.record.change = None;
    scene.rolls_on();
    assert_eq!(scene.record.change.unwrap().node, name(3));
}

#[test]
fn a_node_that_has_gone_back_gets_pods_again_and_stops_the_roll_out() {
    let failed = Some(systems(OLD, Some((NEW, OtherState::Failed))));
    // The provisioner may have missed the trial, and the old boot image may have an agent that knows no systems.
    for (phase, has) in
        [(UpgradePhase::Ready, failed.clone()), (UpgradePhase::Switch, failed), (UpgradePhase::Switch, None)]
    {
        let mut scene = Scene::changing_system(phase, has);
        assert_eq!(scene.goes_on().1, [(name(1), Action::Uncordon { node: name(2) })]);
        scene.rolls_on();
        assert_eq!(
            (scene.record.rollout.queue, scene.record.rollout.stopped.unwrap().node),
            (Vec::new(), name(2))
        );
    }
}

#[test]
fn a_rollback_to_an_agent_that_knows_no_systems_ends_well() {
    let mut scene = Scene::changing_system(UpgradePhase::Switch, None);
    let to = NewSystem { uki_bytes: None, ..new_system(OLD) };
    scene.record.rollout.queue = vec![Queued { node: name(2), to: to.clone(), force: false }];
    scene.record.change.as_mut().unwrap().work =
        Work::System { phase: UpgradePhase::Switch, to, fell_back: false };
    assert_eq!(scene.goes_on().0, "uncordon");
    scene.rolls_on();
    assert_eq!(scene.record.rollout, Rollout::default());
}

fn new_system(n: u8) -> NewSystem {
    NewSystem { id: system_id(n), version: n.to_string(), uki_bytes: Some(1), ready_within_s: 30 }
}
