//! The upgrade of k3s from Kubernetes 1.33 to 1.34, and `muster cluster stop`.

use super::{Cluster, OLD, SERVERS, WORKER};
use crate::{downloads, programs};
use std::time::Duration;
use system_tests::site::FULL_K3S as NEW;

const ALL: [&str; 4] = [SERVERS[0], SERVERS[1], SERVERS[2], WORKER];

pub(super) fn an_upgrade_keeps_the_application_answering(cluster: &Cluster) {
    let provisioner = &cluster.site.provisioner;
    let version = |name: &&str| cluster.get(&["node", name])["status"]["nodeInfo"]["kubeletVersion"].take();
    provisioner.edit(OLD, NEW);
    downloads::register_full_k3s(
        provisioner,
        &programs::etcd().unwrap(),
        &cluster.folder.path().join(NEW),
        NEW,
    );
    // No pod of the application may be evicted.
    let allow = |pods: u8| {
        cluster.site.kubectl(&[
            "patch",
            "pdb",
            "web",
            "-p",
            &format!(r#"{{"spec": {{"maxUnavailable": {pods}}}}}"#),
        ])
    };
    allow(0);
    let client = cluster.client();
    provisioner.must(&["apply", "--yes"]);
    cluster.wait("the first server is cordoned", || {
        cluster.get(&["node", SERVERS[0]])["spec"]["unschedulable"] == true
    });
    assert!(ALL.iter().all(|name| version(name) == OLD), "the budget holds the upgrade");
    allow(3);

    for name in &ALL {
        cluster.wait(&format!("{name} is upgraded"), || {
            cluster.status(name)["evidence"]["k3s"]["version"] == NEW && version(name) == NEW
        });
    }
    cluster.settle(&ALL);
    let calls = client.end();
    assert!(calls.longest_gap < Duration::from_secs(30), "{calls:?}");
    for name in ALL {
        assert!(cluster.get(&["node", name])["spec"]["unschedulable"].is_null(), "{name} is uncordoned");
    }
    assert!(cluster.site.kubectl(&["get", "--raw", "/version"]).contains(NEW));
    cluster.note(&format!("upgraded: {calls:?}"));
}

pub(super) fn a_stopped_cluster_stays_off_and_starts_with_its_data(cluster: &mut Cluster) {
    let script =
        "echo start >>/data/log; trap 'sleep 1; echo saved >>/data/log; exit 0' TERM; sleep inf & wait";
    cluster.run_pod("keeper", SERVERS[1], script);
    cluster.site.provisioner.must(&["cluster", "stop", "--yes", WORKER]);
    cluster.wait("the servers are off", || cluster.site.blank.iter().all(|(_, one)| !one.machine.goes_on()));

    cluster.site.blank.iter().for_each(|(_, container)| container.power_off());
    cluster.site.kept.iter_mut().for_each(|(_, kept, _)| kept.power_off());
    cluster.site.power_on();
    cluster.wait("the pod had time to save, and has started again", || {
        let log =
            cluster.site.kubectl_command(&["exec", "keeper", "--", "cat", "/data/log"]).output().unwrap();
        log.stdout == b"start\nsaved\nstart\n"
    });
    cluster.settle(&ALL);
}
