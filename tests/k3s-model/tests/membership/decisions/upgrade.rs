//! Tests upgrades: which node is next, what is done in each phase, and what stops an upgrade.

use super::scene::{FENCE, NUMBERS, Obstacle, Scene, latest, member, name, node_seen};
use muster::cluster::change::upgrade::{Outdated, begin};
use muster::cluster::decision::Decision;
use muster::cluster::evidence::LastReport;
use muster::cluster::membership::decide_workers;
use muster::cluster::phases::{UpgradePhase, Work};
use muster::cluster::reasons::{NotBack, Wait};
use muster::cluster::record::Change;
use muster_protocol::etcd::ServerReport;
use muster_protocol::grant::Action;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::manifest::Versions;
use std::collections::BTreeMap;

fn to() -> Versions {
    Versions { k3s: "v1.37.0+k3s1".into(), kata: None }
}

/// Servers 1 to 3, workers from 4 on.
fn outdated(nodes: &[u8]) -> Vec<Outdated> {
    let role = |n| if n <= 3 { Role::Server } else { Role::Worker };
    nodes.iter().map(|n| Outdated { node: name(*n), role: role(*n), to: to(), force: false }).collect()
}

/// The last report of a worker.
fn worker(n: u8) -> LastReport {
    let report = ServerReport { unit: "active".into(), ..ServerReport::blank() };
    LastReport { wants_grant: false, prepared: Some(to()), ..latest(n, report) }
}

impl Scene {
    /// Three healthy voters, and no change in progress.
    pub(super) fn three_voters() -> Self {
        let mut scene = Self::new();
        scene.also_listed(member(3));
        scene.third_runs(false);
        scene.report(3).unit = "active".into();
        (1..=3).for_each(|n| scene.report(n).nodes = (1..=5).map(|n| node_seen(n, true)).collect());
        scene
    }

    /// The second is being upgraded, and is in this phase.
    fn upgrading(phase: UpgradePhase) -> Self {
        let mut scene = Self::three_voters();
        scene.is_at(phase);
        scene
    }

    fn is_at(&mut self, phase: UpgradePhase) {
        self.record.change = Some(Change::new(name(2), FENCE, Work::Upgrade { phase, to: to() }));
    }

    /// Begins upgrades of these nodes, as far as it is allowed.
    fn begins(&mut self, nodes: &[u8], at_once: usize) -> Decision {
        let (mut record, mut decision) = (self.record.clone(), Decision::default());
        let workers = BTreeMap::from([4, 5].map(|n| (name(n), worker(n).into())));
        self.seen(3, |view| {
            let nodes = outdated(nodes);
            begin(&mut record, view, &workers, &nodes, at_once, &mut NUMBERS.clone(), &mut decision);
        });
        self.record = record;
        decision
    }

    fn under_way(&self) -> Vec<NodeName> {
        self.record.change.iter().chain(&self.record.workers).map(|change| change.node.clone()).collect()
    }

    /// Decides until the phase no longer changes. Returns it, the commands, and why the upgrade waits.
    pub(super) fn goes_on(&mut self) -> (&'static str, Vec<(NodeName, Action)>, Option<Wait>) {
        for _ in 0..12 {
            let decision = self.decide();
            let Some(record) = decision.record else {
                let why = decision.waiting.get(&name(2)).cloned();
                let change = self.record.change.as_ref().unwrap();
                return (change.work.phase().word(), decision.commands, why);
            };
            self.record = record;
        }
        panic!("the phases never end: {:?}", self.record.change)
    }
}

#[test]
fn servers_come_first_and_one_at_a_time() {
    let mut scene = Scene::three_voters();
    scene.begins(&[4, 2, 3], 9);
    assert_eq!(scene.under_way(), [name(2)]);
    scene.begins(&[4, 3], 9);
    scene.begins(&[4], 9);
    assert_eq!(scene.under_way(), [name(2)], "workers wait for the last server");
    scene.record.change = None;
    scene.begins(&[4, 5], 1);
    assert_eq!(scene.under_way(), [name(4)]);
    scene.begins(&[5], 1);
    assert_eq!(scene.under_way(), [name(4)], "the one before is not ready yet");
    scene.record.workers.clear();
    scene.begins(&[4, 5], 2);
    assert_eq!(scene.under_way(), [name(4), name(5)]);
    scene.record.workers.clear();
    scene.begins(&[6, 5], 1);
    assert_eq!(scene.under_way(), [name(5)], "the sixth is off");
}

#[test]
fn no_upgrade_begins_while_a_server_is_unhealthy_or_joins() {
    let obstacles: [Obstacle; 3] = [
        ("unhealthy", |scene| scene.own(3).healthy = false, Wait::EtcdUnhealthy(name(3))),
        ("silent", |scene| scene.latest(3).at_ms = 0, Wait::StaleReport(name(3))),
        ("blank", |scene| scene.latest(3).wants_grant = true, Wait::JoinsFirst(name(3))),
    ];
    for (what, change, why) in obstacles {
        let mut scene = Scene::three_voters();
        change(&mut scene);
        let decision = scene.begins(&[1, 4], 1);
        assert!(scene.under_way().is_empty(), "{what}");
        assert_eq!(decision.waiting[&name(1)], Wait::Upgrade(to().k3s, why.into()), "{what}");
    }
}

#[test]
fn a_server_changes_its_version_after_its_files_are_downloaded_and_its_pods_are_moved() {
    let mut scene = Scene::upgrading(UpgradePhase::Check);
    (1..=3).for_each(|n| scene.own(n).leader = Some(2));
    assert_eq!(scene.goes_on(), ("fetch", vec![], Some(Wait::Downloads(to()))));
    scene.latest(2).prepared = Some(to());
    let drain = Action::Drain { node: name(2), force: false, skips_stuck_pods: false };
    assert_eq!(scene.goes_on().1, [(name(1), drain)]);
    scene.is_at(UpgradePhase::Leader);
    assert_eq!(scene.goes_on().1, [(name(2), Action::MoveLeader { to: 1 })]);
    (1..=3).for_each(|n| scene.own(n).leader = Some(1));
    assert_eq!(scene.goes_on().1, [(name(2), Action::SwitchVersions { to: to() })]);
}

#[test]
fn a_server_is_not_restarted_while_the_others_need_it() {
    let mut scene = Scene::upgrading(UpgradePhase::Switch);
    scene.own(3).healthy = false;
    assert_eq!(scene.goes_on(), ("switch", vec![], Some(Wait::TooFewVoters(vec![name(1)], 3, 2))));
}

#[test]
fn an_unhealthy_server_is_upgraded_too() {
    let mut scene = Scene::upgrading(UpgradePhase::Fetch);
    scene.latest(2).prepared = Some(to());
    scene.own(2).healthy = false;
    (1..=3).for_each(|n| scene.report(n).nodes[1].ready = false);
    assert_eq!(scene.goes_on().1, [(name(2), Action::SwitchVersions { to: to() })]);
}

#[test]
fn a_server_that_is_no_member_joins_before_it_is_upgraded() {
    let mut scene = Scene::three_voters();
    scene.all_list(&[member(1), member(2)]);
    scene.own(3).members = Ok(vec![member(1), member(2)]);
    let decision = scene.begins(&[3], 1);
    assert!(scene.under_way().is_empty());
    assert_eq!(decision.waiting[&name(3)], Wait::Upgrade(to().k3s, Wait::NotJoined.into()));
    // Someone removes the member during the upgrade.
    let mut scene = Scene::upgrading(UpgradePhase::Ready);
    (1..=3).for_each(|n| scene.own(n).members = Ok(vec![member(1), member(3)]));
    let decision = scene.decide();
    assert_eq!(decision.record.unwrap().change, None, "the lock is free for its join");
}

#[test]
fn a_server_that_does_not_become_ready_holds_up_all_others_and_says_why() {
    let mut scene = Scene::upgrading(UpgradePhase::Ready);
    let shows = |scene: &mut Scene, version: &str, ready: bool| {
        for n in 1..=3 {
            scene.report(n).nodes[1].kubelet_version = version.into();
            scene.report(n).nodes[1].ready = ready;
        }
    };
    shows(&mut scene, "v1.36.3+k3s1", true);
    let waits = |why| Some(Wait::Upgraded(name(2), to().k3s, why));
    assert_eq!(scene.goes_on().2, waits(NotBack::OldKubelet("v1.36.3+k3s1".into())));
    shows(&mut scene, "v1.37.0+k3s1", false);
    assert_eq!(scene.goes_on().2, waits(NotBack::NodeNotReady));
    scene.report(2).unit = "activating".into();
    assert_eq!(scene.goes_on().2, waits(NotBack::Unit("activating".into())));
    scene.begins(&[3, 4], 1);
    assert_eq!(scene.under_way(), [name(2)]);

    scene.report(2).unit = "active".into();
    shows(&mut scene, "v1.37.0+k3s1", true);
    let uncordon = Action::Uncordon { node: name(2) };
    assert_eq!(scene.goes_on().1, [(name(1), uncordon)]);
    scene.is_at(UpgradePhase::Settle);
    let decision = scene.decide();
    assert_eq!(decision.events, ["mini-pc-2 runs k3s v1.37.0+k3s1"]);
    assert_eq!(decision.record.unwrap().change, None);
}

#[test]
fn a_worker_is_upgraded_without_the_steps_for_etcd() {
    let mut scene = Scene::three_voters();
    scene.begins(&[4], 1);
    let reports = BTreeMap::from([(name(4), worker(4).into())]);
    let mut sent = Vec::new();
    for _ in 0..20 {
        let mut decision = Decision::default();
        let mut record = scene.record.clone();
        scene.seen(3, |view| decide_workers(&mut record, view, &reports, &mut decision));
        scene.record = record;
        for (to, action) in decision.commands {
            if matches!(action, Action::SwitchVersions { .. }) {
                (1..=3).for_each(|n| scene.report(n).nodes[3].kubelet_version = "v1.37.0+k3s1".into());
            }
            muster::cluster::change::answers::answered(&mut scene.record, &to, &action, &Ok(String::new()));
            sent.push(action);
        }
    }
    let node = name(4);
    let drain = Action::Drain { node: node.clone(), force: false, skips_stuck_pods: false };
    assert_eq!(sent, [drain, Action::SwitchVersions { to: to() }, Action::Uncordon { node }]);
    assert!(scene.record.workers.is_empty(), "{:?}", scene.record.workers);
}
