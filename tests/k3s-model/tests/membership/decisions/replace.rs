//! Tests the replacement of a server: what is done in each phase, and what prevents it.

use super::scene::{
    CHANGED_AT, FENCE, NEWEST, NOW_MS, NOW_UNIX, Scene, address, member, name, node_seen, outside,
};
use muster::cluster::controller::{Controller, Event, Moment};
use muster::cluster::disruption::{self, may_stop};
use muster::cluster::evidence::{ClusterView, DeclaredServer};
use muster::cluster::permit::Disruption;
use muster::cluster::phases::LeavePhase::{self, Check, Drain, Leader, Member, Node, Snapshot, Stop};
use muster::cluster::phases::{ReplacePhase, Work};
use muster::cluster::reasons::{Refusal, Wait};
use muster::cluster::record::{Change, Record};
use muster::store::rows::CommandRow;
use muster_protocol::etcd::{OtherMember, SnapshotTaken};
use muster_protocol::grant::Action;
use muster_protocol::manifest::Versions;

/// A replaced server that has come so far.
fn leaves(phase: LeavePhase) -> Work {
    Work::replace(false).back_to(phase)
}

impl Scene {
    /// Three voters. The third is being replaced, and is in this phase.
    fn replacing(work: Work) -> Self {
        let mut scene = Self::new();
        scene.also_listed(member(3));
        scene.third_runs(false);
        (1..=3).for_each(|n| scene.report(n).nodes = (1..=3).map(|n| node_seen(n, true)).collect());
        scene.record.change = Some(Change::new(name(3), FENCE, work));
        scene
    }

    fn third_is_held(&mut self) {
        self.latest(3).held = true;
        self.report(3).own = None;
    }

    /// The third does not report, and none of its ports answers the others.
    fn third_is_dead(&mut self) {
        self.latest(3).at_ms = NOW_MS - 60_000;
        for n in 1..=2 {
            let closed = OtherMember { peer_port: false, ca: None, ..outside(3, super::OTHER.ca, &[]) };
            self.report(n).outside = vec![closed];
        }
    }

    /// Decides until the phase no longer changes. Returns it and the commands.
    fn does(&mut self) -> (Work, Vec<Action>) {
        for _ in 0..9 {
            let decision = self.decide();
            let Some(record) = decision.record else {
                let actions = decision.commands.into_iter().map(|(_, action)| action).collect();
                return (self.record.change.clone().unwrap().work, actions);
            };
            self.record = record;
        }
        panic!("the phases never end: {:?}", self.record.change)
    }

    fn view<R>(&self, look: impl FnOnce(&Record, &ClusterView<'_>, &DeclaredServer) -> R) -> R {
        self.seen(3, |view| look(&self.record, view, &view.declared[2]))
    }
}

#[test]
fn a_running_server_is_drained_stopped_and_removed_in_this_order() {
    let mut scene = Scene::replacing(leaves(Check));
    assert_eq!(
        scene.does(),
        (leaves(Drain), vec![Action::Drain { node: name(3), force: false, skips_stuck_pods: true }])
    );
    scene.record.change.as_mut().unwrap().work = leaves(Leader);
    assert_eq!(scene.does(), (leaves(Stop), vec![Action::StopK3s]));
    scene.third_is_held();
    let remove = Action::RemoveMember { id: 3, name: member(3).name, peer: Some(address(3)) };
    assert_eq!(scene.does(), (leaves(Member), vec![remove]));
    scene.all_list(&[member(1), member(2)]);
    assert_eq!(scene.does(), (leaves(Node), vec![Action::DeleteNode { node: name(3) }]));
    (1..=2).for_each(|n| scene.report(n).nodes = vec![node_seen(1, true), node_seen(2, true)]);
    assert_eq!(scene.does(), (leaves(Node), vec![]), "it waits for a while after the removal");
    scene.record.changed_at = CHANGED_AT;
    let restarts = Work::Replace { phase: ReplacePhase::Restart, by_itself: false };
    assert_eq!(scene.does(), (restarts, vec![Action::Reboot { reinstall: true }]));
}

#[test]
fn a_leader_gives_up_the_leadership_before_it_is_stopped() {
    let mut scene = Scene::replacing(leaves(Leader));
    (1..=3).for_each(|n| scene.own(n).leader = Some(3));
    assert_eq!(scene.does(), (leaves(Leader), vec![Action::MoveLeader { to: 1 }]));
}

#[test]
fn a_dead_server_is_removed_without_its_help() {
    let mut scene = Scene::replacing(leaves(Check));
    scene.third_is_dead();
    let (work, actions) = scene.does();
    assert!(work == leaves(Member) && matches!(actions[..], [Action::RemoveMember { .. }]), "{actions:?}");
    // It does not report, but its k3s still answers the others. So it does not count as dead.
    let mut cut = Scene::replacing(leaves(Drain));
    cut.third_is_dead();
    cut.report(2).outside[0].peer_port = true;
    assert_eq!(cut.does(), (leaves(Drain), vec![]));
}

#[test]
fn a_dead_member_stays_until_the_leader_has_lost_it_but_only_for_a_minute() {
    for (silent_ms, connected, is_removed) in
        [(20_000, vec![2, 3], false), (20_000, vec![2], true), (60_000, vec![2, 3], true)]
    {
        let mut scene = Scene::replacing(leaves(Member));
        scene.third_is_dead();
        scene.latest(3).at_ms = NOW_MS - silent_ms;
        scene.own(1).connected = connected;
        // A follower sends so little that it notices only after minutes.
        scene.own(2).connected = vec![1, 3];
        assert_eq!(matches!(scene.does().1[..], [Action::RemoveMember { .. }]), is_removed, "{silent_ms}");
    }
}

/// Two of three are needed. If the second fails, the third must stay or start again.
#[test]
fn a_server_that_the_others_need_is_not_stopped_and_a_stopped_one_starts_again() {
    for phase in [Check, Stop, Member] {
        let mut scene = Scene::replacing(leaves(phase));
        scene.own(2).healthy = false;
        assert_eq!(scene.does(), (leaves(phase), vec![]));
        assert_eq!(scene.decide().waiting[&name(3)], Wait::TooFewVoters(vec![name(1)], 3, 2));
        assert!(scene.view(|record, view, server| {
            may_stop(record, view, &server.name, Disruption::Reinstall).is_err()
        }));
    }
    for phase in [Stop, Member] {
        let mut scene = Scene::replacing(leaves(phase));
        scene.third_is_held();
        scene.own(1).healthy = false;
        scene.latest(2).at_ms = NOW_MS - 60_000;
        assert_eq!(scene.does(), (leaves(Check), vec![Action::StartK3s]));
    }
    // It is no longer a member, so starting it would not help.
    let mut left = Scene::replacing(leaves(Node));
    left.third_is_held();
    left.all_list(&[member(1), member(2)]);
    (1..=2).for_each(|n| left.own(n).healthy = false);
    assert_eq!(left.does(), (leaves(Node), vec![Action::DeleteNode { node: name(3) }]));
}

/// The second fails after the command was given.
#[test]
fn what_takes_a_server_away_is_held_back_while_the_others_need_it() {
    let config = muster::config::parse("cluster.toml", include_str!("cluster.toml")).unwrap();
    let moment = Moment { now_ms: NOW_MS, now_unix: NOW_UNIX, config: &config, newest: FENCE };
    let stop = CommandRow { node: name(3), action: Action::StopK3s, expires_at: u64::MAX, boot: None };
    let remove = Action::RemoveMember { id: 3, name: member(3).name, peer: Some(address(3)) };
    let remove = CommandRow { node: name(1), action: remove, expires_at: u64::MAX, boot: None };
    let gets = |scene: &Scene| {
        let commands = [(FENCE, stop.clone()), (NEWEST, remove.clone())];
        let mut controller = Controller::new(scene.record.clone(), commands.into());
        for (node, latest) in &scene.reports {
            let (latest, facts) = (Some(latest.clone()), None);
            let unsaved = controller
                .handle(&moment, Event::Report { node, results: &[], latest, facts, reaches_server: false });
            unsaved.saved(&mut controller);
        }
        [1, 3].map(|n| controller.answer(&moment, &name(n)).commands)
    };
    let mut scene = Scene::replacing(leaves(Stop));
    assert_eq!(gets(&scene), [vec![(NEWEST, remove.clone())], vec![(FENCE, stop.clone())]]);
    scene.own(2).healthy = false;
    assert_eq!(gets(&scene), [vec![], vec![]]);
}

/// A joining server without a network counts as off. Once it has its network again, it continues to join.
#[test]
fn a_server_that_joins_after_it_was_removed_is_removed_again() {
    let later = [ReplacePhase::Restart, ReplacePhase::Install];
    let later = later.map(|phase| Work::Replace { phase, by_itself: false });
    for work in later.into_iter().chain([leaves(Node)]) {
        let mut scene = Scene::replacing(work);
        assert_eq!(scene.does(), (leaves(Stop), vec![Action::StopK3s]));
        scene.third_is_held();
        let (work, actions) = scene.does();
        assert!(
            work == leaves(Member) && matches!(actions[..], [Action::RemoveMember { .. }]),
            "{actions:?}"
        );
    }
}

/// Its data is that of the old cluster.
#[test]
fn a_server_that_was_lost_before_a_recovery_stays_stopped_when_the_recovered_one_restarts() {
    let mut scene = Scene::replacing(leaves(Stop));
    scene.third_is_held();
    scene.record.lost = vec![name(3)];
    scene.own(1).healthy = false;
    scene.latest(2).at_ms = NOW_MS - 60_000;
    assert_eq!(scene.does().1, []);
}

#[test]
fn a_snapshot_is_new_enough_although_the_clock_was_ahead_at_the_last_change() {
    let mut scene = Scene::replacing(leaves(Snapshot));
    scene.record.changed_at = NOW_UNIX + 86_400;
    let (work, actions) = scene.does();
    assert!(work == leaves(Snapshot) && matches!(actions[..], [Action::Snapshot { .. }]), "{actions:?}");
    scene.report(1).newest_snapshot = Some(SnapshotTaken { name: "s".into(), unix: NOW_UNIX });
    assert_eq!(scene.does().0, leaves(Drain));
}

/// Its last report must not prevent its removal.
#[test]
fn a_dead_server_that_saw_another_cluster_is_removed() {
    let mut scene = Scene::replacing(leaves(Check));
    let foreign = outside(4, super::OTHER.ca, &[]);
    scene.report(3).outside = vec![foreign];
    assert_eq!(scene.does(), (leaves(Check), vec![]));
    scene.third_is_dead();
    assert_eq!(scene.does().0, leaves(Member));
}

#[test]
fn a_refused_replacement_says_what_is_in_the_way() {
    fn may_begin(record: &Record, view: &ClusterView<'_>, server: &DeclaredServer) -> Result<(), Refusal> {
        Ok(disruption::may_begin(record, view, &server.name, Disruption::Reinstall)?)
    }
    let refused = |scene: &Scene| scene.view(may_begin).unwrap_err();
    for work in [leaves(Drain), Work::upgrade(Versions { k3s: String::new(), kata: None }), Work::JOIN] {
        let mut scene = Scene::replacing(work.clone());
        scene.record.change.as_mut().unwrap().node = name(2);
        assert_eq!(refused(&scene), Refusal::Locked(name(2), work));
    }
    let mut failed = Scene::replacing(Work::JOIN);
    assert_eq!(refused(&failed), Refusal::Changing(name(3), Work::JOIN));
    failed.third_is_dead();
    assert_eq!(failed.view(may_begin), Ok(()), "a server whose disk dies while it joins can be replaced");
    let mut scene = Scene::replacing(Work::JOIN);
    scene.record.change = None;
    assert_eq!(scene.view(may_begin), Ok(()));
    scene.own(2).healthy = false;
    assert_eq!(refused(&scene), Refusal::OthersUnhealthy(Wait::TooFewVoters(vec![name(1)], 3, 2)));
}
