//! Tests what an operator can do after servers were lost: recover the cluster on one server, or give it up.

use super::scene::{
    IDENTITY, NEWEST, NOW_MS, NOW_UNIX, OTHER, Scene, address, blank, member, name, outside, voter,
};
use muster::cluster::change::disk_write::may_install;
use muster::cluster::disruption::may_stop;
use muster::cluster::evidence::ClusterView;
use muster::cluster::permit::Disruption;
use muster::cluster::phases::Work;
use muster::cluster::reasons::{Refusal, Wait};
use muster::cluster::record::{Change, Cluster, Record};
use muster::cluster::repair::{abandon, recovered};
use muster_protocol::etcd::{ClusterIdentity, GateRecord};
use muster_protocol::grant::Action;

/// The identity after a snapshot was restored: the same CA, but another cluster ID.
const RESTORED: ClusterIdentity = ClusterIdentity { cluster_id: 77, ..IDENTITY };

impl Scene {
    /// The first server was made the only one. The others are off.
    fn alone() -> Self {
        let mut scene = Self::new();
        *scene.report(1) = voter(1);
        scene.own(1).members = Ok(vec![member(1)]);
        scene.own(1).identity = Some(RESTORED);
        scene.report(1).record =
            GateRecord::Member { identity: RESTORED, name: "mini-pc-1-1a2b3c4d".into(), address: address(1) };
        (2..=3).for_each(|n| scene.latest(n).at_ms = NOW_MS - 60_000);
        scene
    }

    fn with_servers<R>(&self, count: u8, look: impl FnOnce(&Record, &ClusterView<'_>) -> R) -> R {
        self.seen(count, |view| look(&self.record, view))
    }

    fn recovered(&self) -> Result<Record, Refusal> {
        self.with_servers(3, |record, view| recovered(record, view, &name(1)))
    }
}

#[test]
fn a_recovered_cluster_replaces_the_old_one_in_the_record() {
    let mut scene = Scene::alone();
    scene.record.change = Some(Change::new(name(3), NEWEST, Work::JOIN));
    let record = scene.recovered().unwrap();
    assert_eq!(record.cluster, Cluster::Up { identity: RESTORED });
    assert_eq!(
        (&record.change, record.changed_at),
        (&None, NOW_UNIX),
        "no lock, and a new snapshot is needed"
    );
    assert_eq!(record.lost, [name(2), name(3)]);
    // The same when it is asked again, or when a reset kept the cluster's ID.
    scene.record = record.clone();
    assert_eq!(scene.recovered().unwrap(), record);
}

#[test]
fn a_recovery_is_refused_if_the_old_cluster_may_still_run() {
    let refused = |change: fn(&mut Scene)| {
        let mut scene = Scene::alone();
        change(&mut scene);
        scene.recovered().unwrap_err()
    };
    let not_healthy = Refusal::NotHealthy(name(1));
    assert_eq!(refused(|scene| scene.report(1).own = None), not_healthy);
    assert_eq!(refused(|scene| scene.own(1).members = Err("no leader".into())), not_healthy);
    assert_eq!(refused(|scene| scene.latest(1).at_ms -= 6_000), not_healthy);
    let both = |scene: &mut Scene| scene.own(1).members = Ok(vec![member(1), member(2)]);
    assert_eq!(refused(both), Refusal::NotAlone(name(1)));
    assert_eq!(refused(|scene| scene.own(1).members = Ok(Vec::new())), Refusal::NotAlone(name(1)));
    let old = |scene: &mut Scene| scene.latest(2).at_ms = NOW_MS;
    assert_eq!(refused(old), Refusal::OldQuorum("mini-pc-2".into()));
    let seen = |scene: &mut Scene| scene.report(1).outside = vec![outside(3, IDENTITY.ca, &[member(3)])];
    assert_eq!(refused(seen), Refusal::OldQuorum("mini-pc-3".into()));
}

/// With a snapshot, the recovered cluster has a new id. Without one, it keeps the old one.
#[test]
fn an_old_majority_that_comes_back_is_stopped_and_stays_stopped() {
    for identity in [RESTORED, IDENTITY] {
        let mut scene = Scene::alone();
        scene.own(1).identity = Some(identity);
        an_old_majority_comes_back(scene);
    }
}

fn an_old_majority_comes_back(mut scene: Scene) {
    scene.record = scene.recovered().unwrap();
    for n in 2..=3 {
        *scene.report(n) = voter(n);
        scene.own(n).members = Ok((1..=3).map(member).collect());
        (scene.latest(n).at_ms, scene.latest(n).wants_grant) = (NOW_MS, false);
    }
    let stop = |n| (name(n), Action::StopK3s);
    let decision = scene.decide();
    assert_eq!(decision.commands, [stop(2), stop(3)]);
    assert_eq!(decision.waiting[&name(2)], Wait::HasOldData(name(2)));
    for n in 2..=3 {
        scene.with_servers(3, |record, view| {
            let is_needed = may_stop(record, view, &name(n), Disruption::Reinstall).is_err();
            assert!(!is_needed, "the command is handed out");
        });
    }
    for n in 2..=3 {
        scene.latest(n).held = true;
        scene.report(n).own = None;
    }
    assert_eq!(scene.decide().commands, []);
    // A blank disk may start again, and is no longer lost when it joins.
    *scene.report(2) = blank();
    assert_eq!(scene.decide().commands, [(name(2), Action::StartK3s)]);
    scene.record.change = Some(Change::new(name(2), NEWEST, Work::JOIN));
    assert_eq!(scene.decide().record.unwrap().lost, [name(3)]);
}

/// The server that was recovered first is lost, too.
#[test]
fn a_lost_server_that_is_recovered_later_runs_until_a_person_confirms_it() {
    let mut scene = Scene::alone();
    scene.record = scene.recovered().unwrap();
    *scene.report(2) = voter(2);
    scene.own(2).members = Ok(vec![member(2)]);
    scene.latest(2).at_ms = NOW_MS;
    assert_eq!(scene.decide().commands, [(name(2), Action::StopK3s)], "the first one still runs");
    scene.latest(1).at_ms = NOW_MS - 60_000;
    let decision = scene.decide();
    assert_eq!(decision.commands, []);
    assert_eq!(decision.waiting[&name(2)], Wait::RecoveryUnconfirmed(name(2)));
    let record = scene.with_servers(3, |record, view| recovered(record, view, &name(2))).unwrap();
    assert_eq!(record.lost, [name(1), name(3)]);
}

#[test]
fn a_cluster_of_one_is_given_up_when_its_disk_is_lost() {
    let mut scene = Scene::alone();
    scene.record.applied.insert("addon".into(), OTHER.ca);
    let ask =
        |scene: &Scene, count| scene.with_servers(count, |record, view| abandon(record, view, &name(1)));
    assert_eq!(ask(&scene, 1), Err(Refusal::StillHasData(name(1))));
    scene.latest(1).at_ms = NOW_MS - 10_000;
    assert_eq!(ask(&scene, 1), Err(Refusal::StillHasData(name(1))), "it may only restart");
    let lost: [fn(&mut Scene); 3] = [
        |scene| *scene.report(1) = blank(),
        |scene| scene.latest(1).at_ms = NOW_MS - 20_000,
        |scene| scene.reports.clear(),
    ];
    for change in lost {
        let mut scene = Scene { record: scene.record.clone(), reports: scene.reports.clone() };
        change(&mut scene);
        assert_eq!(ask(&scene, 1), Ok(Record::default()), "add-ons are applied again");
        assert_eq!(ask(&scene, 3), Err(Refusal::AlreadyUp(name(1))), "others may have the data");
    }
    // The machine with the new disk waits, and says how to give up the cluster.
    let why = scene.with_servers(1, |record, view| may_install(record, view, &view.declared[0]).unwrap_err());
    assert_eq!(why, Wait::OnlyServer(name(1)));
}
