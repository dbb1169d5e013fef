//! A restore keeps facts, drops intentions, and listens first.

use crate::site::faults::Fault;
use crate::site::owner::edits::Harm;
use crate::site::owner::file::File;
use crate::site::owner::requests::Request::{self, *};
use crate::site::{Shape, Site};
use muster::api::apply::Overwrite;
use muster::api::node::NodeAction::{Cancel, Rollback};
use muster::api::rollout::RolloutAction::Pause;
use muster::store::events;
use muster::store::resync::list_standings;
use muster_protocol::condition::ConditionCode;

const NEW_KEY: Request = Edit { key: "ssh/authorized_keys", place: 0, removes: false };
const NO_KEY: Request = Edit { key: "ssh/authorized_keys", place: 0, removes: true };

fn finish(site: &mut Site, requests: &[Request]) {
    requests.iter().for_each(|request| site.request(*request).unwrap());
    site.recover();
    assert!(site.witness.violation.is_none(), "{}", site.describe());
}

/// How many nodes have an SSH key, how many have a module, and how many keep their manifest.
fn count(site: &Site) -> [usize; 3] {
    let manifests = || (0..site.places()).filter_map(|place| Some(site.node(place)?.manifest()));
    let machines = site.service.status().unwrap().machines;
    [
        manifests().filter(|it| !it.authorized_keys.is_empty()).count(),
        manifests().filter(|it| !it.settings.modules.is_empty()).count(),
        machines.iter().filter(|it| it.conditions.has(ConditionCode::ManifestKept)).count(),
    ]
}

/// The backup has an SSH key that was revoked, and lacks a module.
fn outdate_backup(site: &mut Site) {
    finish(site, &[NEW_KEY]);
    finish(site, &[SaveBackup, NO_KEY, AddModule, AddArgument]);
}

/// Returns the newest file.
fn go_back(site: &mut Site, how: Request) -> File {
    let newest = site.pull();
    site.witness.stopped.clear();
    site.request(how).unwrap();
    site.run_for(20);
    assert_eq!(site.request(Thaw).is_ok(), how == PutStoreBack);
    site.run_for(60);
    newest
}

#[test]
fn nodes_keep_a_newer_manifest_and_the_newest_file_restarts_nothing() {
    for how in [RestoreProvisioner, PutStoreBack] {
        let mut site = Site::install(Shape::new(1, 1));
        outdate_backup(&mut site);
        let newest = go_back(&mut site, how);
        site.apply(|_| {}).unwrap();
        site.apply_as(Overwrite::Never, |file| file.set_toml("k3s/workers_at_once", "2")).unwrap();
        site.inject(Fault::RestartProvisioner);
        site.run_for(60);
        assert_eq!(count(&site), [0, 2, 2], "{}", site.describe());
        site.apply(|file| *file = newest).unwrap();
        site.run_for(60);
        assert_eq!((count(&site), site.witness.stopped.len()), ([0, 2, 0], 0), "{}", site.describe());
        assert!(list_standings(&site.service.store()).unwrap().is_empty());
    }
}

#[test]
#[ignore = "slow"]
fn the_old_file_takes_a_later_setting_from_one_node_at_a_time() {
    let mut site = Site::install(Shape::new(3, 1));
    outdate_backup(&mut site);
    go_back(&mut site, RestoreProvisioner);
    site.apply_as(Overwrite::Always, |_| {}).unwrap();
    site.run_for(12);
    assert_eq!(count(&site), [4, 3, 0], "{}", site.describe());
    site.must_reach("no node has the module", |site| count(site)[1] == 0);
}

#[test]
#[ignore = "slow"]
fn an_older_agent_keeps_its_manifest_and_gets_the_next_one_on_trial() {
    let mut site = Site::install(Shape::new(1, 1));
    outdate_backup(&mut site);
    site.request(Node(Rollback, 1)).unwrap();
    site.must_reach("the rollback", |site| site.is_quiet() && site.node(1).unwrap().systems.has_old_agent());
    let newest = go_back(&mut site, RestoreProvisioner);
    assert_eq!(count(&site), [0, 2, 2], "{}", site.describe());
    site.apply(|file| *file = newest).unwrap();
    assert!(site.describe().contains("even a revoked SSH key"), "{}", site.describe());
    assert!(!site.run_until(200, |site| count(site) != [0, 2, 0]), "{}", site.describe());
    assert!(list_standings(&site.service.store()).unwrap().is_empty());
}

#[test]
fn a_node_that_was_off_gets_no_key_from_the_backup() {
    let mut site = Site::install(Shape::new(1, 1));
    site.switch_off(1);
    for request in [NEW_KEY, SaveBackup, NO_KEY, RestoreProvisioner] {
        site.request(request).unwrap();
        site.run_for(10);
    }
    site.switch_on(1);
    site.run_for(90);
    assert_eq!(count(&site), [0, 0, 2], "{}", site.describe());
}

#[test]
#[ignore = "slow"]
fn each_change_in_a_backup_is_stopped_and_named_but_a_restart_resumes_it() {
    for (request, command) in [
        (Reinstall(1), "muster node reinstall"),
        (RemoveAndErase(1), "--erase"),
        (Node(Rollback, 1), "muster node rollback"),
        (UpdateOs { is_bad: false }, "muster apply --system"),
        (Upgrade, "muster rollout resume"),
    ] {
        let mut site = Site::install(Shape::new(1, 1));
        site.request(request).unwrap();
        assert!(site.run_until(60, |site| site.service.record().changes().count() == 1));
        let mut restarted = site.fork();
        restarted.must_reach("a node stops", |site| !site.witness.stopped.is_empty());
        [SaveBackup, RestoreProvisioner].into_iter().for_each(|it| site.request(it).unwrap());
        site.inject(Fault::RestartProvisioner);
        site.run_for(120);
        let events = events::of(&site.service.store(), events::CLUSTER).unwrap();
        assert_eq!(events.iter().filter(|it| it.what.contains(command)).count(), 1, "{events:#?}");
        assert!(site.witness.stopped.is_empty() && site.is_quiet(), "{request:?}: {}", site.describe());
    }
}

#[test]
fn a_server_exposes_a_copy_from_before_a_cancel() {
    let mut site = Site::install(Shape::new(1, 1));
    site.switch_off(1);
    for request in [Reinstall(1), SaveBackup, Node(Cancel, 1)] {
        site.run_for(90);
        site.request(request).unwrap();
    }
    site.switch_on(1);
    site.must_reach("the worker is back", |site| site.works(1));
    site.request(PutStoreBack).unwrap();
    site.run_for(120);
    assert!(site.service.status().unwrap().cluster.frozen.is_some(), "{}", site.describe());
    finish(&mut site, &[Thaw]);
    assert_eq!(site.nodes.len(), 2, "{}", site.describe());
}

#[test]
#[ignore = "slow"]
fn a_value_that_has_failed_since_the_backup_reaches_no_other_node() {
    let mut site = Site::install(Shape::new(1, 2));
    site.request(AddFatal(Harm::StopsK3s)).unwrap();
    site.run_for(400);
    let (newest, stopped) = (site.pull(), site.witness.stopped.clone());
    site.request(RestoreProvisioner).unwrap();
    site.apply(|file| *file = newest).unwrap();
    site.run_for(400);
    assert!(!stopped.is_empty() && site.witness.stopped == stopped, "{}", site.describe());
}

#[test]
#[ignore = "slow"]
fn a_saved_restore_of_the_cluster_waits_for_every_server() {
    let mut site = Site::install(Shape::new(3, 0));
    site.request(RestoreCluster).unwrap();
    site.inject(Fault::RestartProvisioner);
    site.run_for(400);
    assert!(site.describe().contains("--without") && (0..3).all(|it| !site.works(it)), "{}", site.describe());
    for place in 0..3 {
        if site.service.record().restore_order().unwrap().first != site.name(place) {
            site.request(Without(place)).unwrap();
        }
    }
    site.must_reach("the first server works", |site| (0..3).any(|it| site.works(it)));
}

#[test]
#[ignore = "slow"]
fn a_pause_outlasts_a_restore_and_keeps_its_value_from_a_new_node() {
    let mut site = Site::install(Shape::new(1, 0));
    for request in [AddModule, Rollout(Pause), SaveBackup, RestoreProvisioner, AddWorker { has_data: false }]
    {
        site.request(request).unwrap();
    }
    site.run_for(20);
    site.request(Approve(1)).unwrap();
    site.run_for(20);
    site.request(Install(1)).unwrap();
    site.must_reach("the worker works", |site| site.works(1));
    assert_eq!(count(&site), [0, 0, 0], "{}", site.describe());
}
