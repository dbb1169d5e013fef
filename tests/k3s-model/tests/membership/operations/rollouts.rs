//! Pauses, retries, and repairs during a rollout.

use crate::site::faults::Fault;
use crate::site::owner::edits::Harm;
use crate::site::owner::requests::Request;
use crate::site::{Shape, Site};
use muster::api::change::Phase;
use muster::api::node::NodeAction::{Cancel, CutPower, Reinstall, Remove, Rollback};
use muster::api::rollout::RolloutAction::{Pause, Resume, Retry};
use muster::cluster::permit::Disruption::{OsUpdate, Reboot, Settings, Upgrade};

fn install(servers: usize, workers: usize) -> Site {
    Site::install(Shape::new(servers, workers))
}

fn count_upgraded(site: &Site) -> usize {
    site.objects.values().filter(|it| !it.kubelet_version.starts_with("v1.36.0")).count()
}

fn upgrade_until(site: &mut Site, place: usize, phase: Phase) {
    site.disrupt(Upgrade, 0).unwrap();
    let name = site.name(place);
    assert!(site.run_until(300, |it| {
        it.service.record().change_of(&name).is_some_and(|it| it.work.phase() == phase)
    }));
}

#[track_caller]
fn assert_says(site: &Site, words: &str) {
    assert!(site.describe().contains(words), "{}", site.describe());
}

/// k3s no longer starts there without the argument `cure=1`.
fn break_k3s(site: &mut Site, place: usize) {
    site.node_mut(place).unwrap().needs_argument = Some("cure=1".into());
    site.inject(Fault::KillK3s(place));
}

#[test]
fn a_cancelled_upgrade_stays_paused_through_an_edit_and_a_restart() {
    let mut site = install(3, 0);
    upgrade_until(&mut site, 1, Phase::Drain);
    assert_says(&site, "the permit is held by s1 (upgrade); waiting: s2 (upgrade)");
    site.act(1, Cancel).unwrap();
    site.apply(|file| file.raise_k3s()).unwrap();
    site.service.restart();
    site.run_for(60);
    assert_eq!((count_upgraded(&site), &site.witness.stopped), (1, &vec![0]));
    assert_says(&site, "the rollout is paused: upgrade (hint: muster rollout resume)");
    site.request(Request::Rollout(Resume)).unwrap();
    site.must_reach("the end", |site| count_upgraded(site) == 3);
}

#[test]
fn every_rollout_can_be_paused_and_resumed() {
    let cluster = install(1, 1);
    for kind in [Upgrade, OsUpdate, Settings] {
        let mut site = cluster.fork();
        assert!(
            [Pause, Resume, Retry]
                .iter()
                .all(|it| site.request(Request::Rollout(*it)).unwrap_err().contains("hint: "))
        );
        site.disrupt(kind, 0).unwrap();
        site.must_reach("the first node", |site| !site.witness.stopped.is_empty());
        site.request(Request::Rollout(Pause)).unwrap();
        site.run_for(120);
        assert!(site.witness.stopped.len() == 1 && site.is_quiet(), "{kind}: {}", site.describe());
        site.request(Request::Rollout(Resume)).unwrap();
        site.must_reach("the second node", |site| site.witness.stopped.len() == 2);
    }
}

#[test]
fn an_upgrade_continues_after_a_dead_server_is_replaced_with_or_without_a_cancel() {
    let cluster = install(3, 0);
    for cancels in [true, false] {
        let mut site = cluster.fork();
        upgrade_until(&mut site, 0, Phase::Check);
        site.switch_off(2);
        site.run_for(30);
        if cancels {
            assert!(site.act(0, Cancel).unwrap().concat().contains("continues once s2"));
        }
        site.request(Request::NewPc(2)).unwrap();
        site.must_reach("the end", |site| count_upgraded(site) == 3 && site.is_quiet());
    }
}

#[test]
fn a_cancel_skips_a_worker_only_if_it_is_stuck() {
    let mut site = install(1, 2);
    upgrade_until(&mut site, 1, Phase::Switch);
    assert!(site.fork().act(1, Cancel).unwrap().concat().contains("paused"));
    break_k3s(&mut site, 1);
    site.run_for(60);
    assert!(site.act(1, Cancel).unwrap().concat().contains("continues with the other workers"));
    site.must_reach("the next worker", |site| site.witness.stopped.contains(&2));
}

#[test]
fn an_upgrade_that_is_undone_before_its_switch_drains_and_stops_nothing() {
    let mut site = install(3, 0);
    upgrade_until(&mut site, 0, Phase::Fetch);
    site.apply(|file| file.set_patch(0)).unwrap();
    assert!(!site.run_until(40, |site| site.has_cordons() || !site.witness.stopped.is_empty()));
}

#[test]
fn a_broken_server_gets_its_setting_while_a_rollout_waits_for_it() {
    let cluster = install(3, 0);
    for kind in [Upgrade, Settings] {
        let mut site = cluster.fork();
        site.disrupt(kind, 0).unwrap();
        site.must_reach("a holder", |site| site.is_disrupted(0) || site.service.record().change.is_some());
        break_k3s(&mut site, 2);
        site.run_for(10);
        site.apply(|file| file.add_argument("cure=1")).unwrap();
        site.must_reach(&format!("the repair beside {kind}"), |site| site.works(2));
    }
}

#[test]
fn a_silent_holder_can_be_restarted_replaced_or_removed() {
    let cluster = install(3, 0);
    for kind in [Upgrade, OsUpdate, Settings, Reboot] {
        let mut site = cluster.fork();
        site.disrupt(kind, 0).unwrap();
        site.must_reach("a holder", |site| !site.witness.stopped.is_empty());
        let holder = site.witness.stopped[0];
        site.switch_off(holder);
        site.run_for(40);
        for repair in [CutPower, Reinstall, Remove] {
            assert!(site.fork().act((holder + 1) % 3, repair).is_err(), "{kind}, {repair:?}");
            site.fork().act(holder, repair).unwrap_or_else(|refusal| panic!("{kind}, {repair:?}: {refusal}"));
        }
    }
}

#[test]
fn a_failed_value_reaches_no_new_machine_until_the_operator_retries_it() {
    let mut site = install(1, 2);
    site.request(Request::AddFatal(Harm::CrashesKernel)).unwrap();
    site.run_for(60);
    let [failed] = site.witness.stopped[..] else { panic!("{}", site.describe()) };
    site.request(Request::Rollout(Retry)).unwrap();
    site.run_for(200);
    assert_eq!(site.witness.stopped.len(), 2, "{}", site.describe());
    for place in [failed, 3 - failed] {
        site.switch_off(place);
        site.run_for(60);
        site.request(Request::NewPc(place)).unwrap();
        site.must_reach("the new PC", |site| site.works(place) && site.is_quiet());
    }
    site.run_for(30);
    assert_eq!(site.witness.stopped.len(), 2, "{}", site.describe());
    assert_says(&site, "it keeps its earlier settings, because a change of the module fatal_");
    site.request(Request::Rollout(Retry)).unwrap();
    site.must_reach("another trial", |site| site.witness.stopped.len() == 3);
}

#[test]
fn a_server_that_is_reinstalled_with_the_old_k3s_gets_the_old_options() {
    let mut site = install(3, 0);
    site.apply(|file| {
        file.raise_k3s();
        file.add_argument("new=1");
    })
    .unwrap();
    site.must_reach("the first switch", |site| count_upgraded(site) == 1);
    site.act(0, Reinstall).unwrap();
    site.must_reach("the install", |site| site.nodes.len() == 4);
    assert!(!site.nodes[3].has_argument("new=1"));
}

#[test]
fn a_rollback_does_not_keep_its_server_from_joining() {
    let mut site = Site::install(Shape { servers: 5, voters: 3, workers: 0, adopted: 0 });
    site.inject(Fault::CutFromPeers(2));
    site.switch_on(3);
    site.run_for(20);
    site.act(3, Rollback).unwrap();
    site.recover();
    assert_eq!(site.witness.violation, None, "{}", site.describe());
}

#[test]
fn a_new_pc_that_does_not_become_ready_can_be_installed_again() {
    let mut site = install(1, 1);
    let installation = |site: &Site| site.node(1).map(|node| node.local.installation);
    site.switch_off(1);
    site.run_for(60);
    site.request(Request::NewPc(1)).unwrap();
    site.must_reach("the install", |site| site.node(1).is_some());
    let first = installation(&site);
    break_k3s(&mut site, 1);
    site.run_for(30);
    site.act(1, Reinstall).unwrap();
    site.must_reach("a second install", |site| installation(site) > first);
}

#[test]
fn an_option_that_is_applied_just_after_a_switch_gets_its_own_restart() {
    let mut site = install(1, 0);
    site.disrupt(Upgrade, 0).unwrap();
    site.must_reach("the switch", |site| site.is_disrupted(0));
    site.run_for(1);
    site.disrupt(Settings, 0).unwrap();
    site.must_reach("its trial", |site| site.witness.stopped.len() == 2 && site.is_quiet());
}

#[test]
fn a_server_that_a_cancelled_upgrade_has_broken_gets_the_next_version() {
    let mut site = install(3, 0);
    upgrade_until(&mut site, 0, Phase::Ready);
    break_k3s(&mut site, 0);
    site.run_for(60);
    site.act(0, Cancel).unwrap();
    site.disrupt(Upgrade, 0).unwrap();
    site.request(Request::Rollout(Resume)).unwrap();
    site.must_reach("its second switch", |site| site.witness.stopped == [0, 0]);
}

#[test]
fn an_upgrade_that_waits_for_a_broken_server_makes_way_for_its_rollback() {
    let mut site = install(3, 0);
    upgrade_until(&mut site, 0, Phase::Check);
    break_k3s(&mut site, 2);
    site.run_for(60);
    site.act(2, Rollback).unwrap();
    site.must_reach("the rollback", |site| site.witness.stopped == [2]);
}
