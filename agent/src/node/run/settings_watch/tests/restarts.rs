//! When a trial or its revert restarts k3s or the machine.

use super::*;
use crate::node::k3s::gate::testing::{identity, saved};
use crate::node::k3s::gate::tests::{receive, write_wal};
use crate::node::k3s::gate::{config, run_once};
use crate::testing::a_voter;
use muster_protocol::etcd::{GateRecord, OwnMember};
use muster_protocol::sealed::Secret;
use muster_protocol::staged::StagedSettings;
use muster_protocol::staged::TrialVerdict::{self, Failed, Passed, Trying};

const NEW_K3S: &str = "v1.37.0+k3s1";

fn add_option(manifest: &mut Manifest) {
    manifest.k3s.shared.push(("kubelet-arg".into(), vec!["v=2".into()]));
}

/// Server 1 or worker 4, with k3s running.
async fn working_node(n: u8) -> (Scratch, Booted) {
    let root = running_node(n, |_| ()).await;
    receive(&root, Secret::AgentToken, &"a".repeat(64));
    if n == 1 {
        write_wal(&root, "mini-pc-1-1a2b3c4d");
        saved(
            0,
            GateRecord::Member {
                identity: identity(),
                name: "mini-pc-1-1a2b3c4d".into(),
                address: Cluster::address(1),
            },
        )
        .save(&root)
        .unwrap();
        receive(&root, Secret::ServerToken, &"b".repeat(64));
    }
    let mut booted = boot(&root, 1).await;
    booted.start_k3s();
    booted.node.seen.installed_k3s = Some(booted.node.local.manifest.get().k3s.version.clone());
    booted.run(10, true, true).await;
    (root, booted)
}

/// A working node whose k3s has just started with this edit.
async fn trying(n: u8, edit: fn(&mut Manifest)) -> (Scratch, Booted) {
    let (root, mut booted) = working_node(n).await;
    store_manifest(&root, n, 11, edit);
    booted.run(5, true, true).await;
    booted.start_k3s();
    (root, booted)
}

impl Booted {
    fn start_k3s(&mut self) {
        let root = &self.node.root;
        let yaml = config::worker(self.node.local.manifest.get(), None, &config::TokenFiles::below(root));
        root.write(config::CONFIG, yaml.as_bytes(), 0o600).unwrap();
        self.node.seen.unit.active = "active".into();
        self.node.seen.unit.since_ms = Some(self.now_ms);
    }

    /// Its etcd works as one of three voters, and reaches these.
    fn connect_to(&mut self, others: &[u64]) {
        self.node.seen.own = Some(OwnMember { connected: others.into(), ..a_voter(1, &[1, 2, 3]) });
    }

    /// How often k3s was restarted, and the last verdict.
    fn outcome(&self) -> (usize, TrialVerdict) {
        (count_calls(&self.node.root, "restart"), self.seen.trial.as_ref().unwrap().as_str().parse().unwrap())
    }

    fn has_option(&self) -> bool {
        self.node.local.manifest.get().k3s.shared.iter().any(|(_, values)| values == &["v=2"])
    }
}

#[tokio::test]
async fn a_voter_that_the_quorum_needs_is_not_restarted_to_revert_an_option() {
    let (root, mut server) = trying(1, add_option).await;
    // Its Node is NotReady, but its etcd and API work. Server 3 has died.
    server.connect_to(&[2]);
    server.run(1000, false, true).await;
    assert_eq!(server.outcome(), (0, Trying));
    assert!(server.seen.failures.concat().contains("no quorum without this server"), "{:?}", server.seen);

    // The node service restarts, and server 3 returns.
    let mut server = boot(&root, 1).await;
    server.connect_to(&[2, 3]);
    server.is_permitted = true;
    server.run(20, false, true).await;
    assert_eq!(server.outcome(), (1, Failed));
}

#[tokio::test]
async fn the_provisioner_can_delay_a_voter_s_revert_but_not_for_ever() {
    let (_root, mut server) = trying(1, add_option).await;
    server.connect_to(&[2, 3]);
    // No ping is answered here, so the trial fails only after 15 minutes.
    server.run(1150, false, true).await;
    assert_eq!(server.outcome(), (0, Trying));
    server.run(100, false, true).await;
    assert_eq!(server.outcome(), (1, Failed));
}

#[tokio::test]
async fn without_a_provisioner_a_bad_proxy_is_reverted_only_with_a_quorum() {
    let (_root, mut server) =
        trying(1, |it| it.settings.image_pulls.proxy = Some("http://proxy:3128".into())).await;
    server.watch.proxy.is_unreachable = true;
    server.connect_to(&[2]);
    server.run(1000, true, false).await;
    assert_eq!(server.outcome(), (0, Trying));
    server.connect_to(&[2, 3]);
    server.run(5, true, false).await;
    assert_eq!(server.outcome(), (1, Failed));
}

#[tokio::test]
async fn a_revert_stops_no_working_k3s_that_could_not_start_again() {
    let (root, mut server) =
        trying(1, |it| it.settings.image_pulls.proxy = Some("http://proxy:3128".into())).await;
    server.watch.proxy.is_unreachable = true;
    server.connect_to(&[2, 3]);
    root.write("/etc/rancher/k3s/config.yaml.d/own.yaml", b"server: https://elsewhere\n", 0o600).unwrap();
    server.run(1000, true, false).await;
    assert_eq!(server.outcome(), (0, Trying));
}

#[tokio::test]
async fn a_server_without_etcd_reverts_without_a_permit() {
    let (_root, mut server) = trying(1, add_option).await;
    server.run(1000, false, true).await;
    assert_eq!(server.outcome(), (1, Failed));
}

#[tokio::test]
async fn a_needed_voter_reboots_for_a_module_only_once_it_is_cut_off() {
    let (root, mut server) = trying(1, |it| it.settings.modules.push("nbd".into())).await;
    server.connect_to(&[2]);
    server.run(600, false, false).await;
    server.node.seen.own = None;
    server.run(5, false, false).await;
    assert_eq!(count_calls(&root, "reboot"), 0, "one failed probe");
    server.run(60, false, false).await;
    assert_eq!(count_calls(&root, "reboot"), 1);
}

#[tokio::test]
async fn a_failed_restart_for_a_revert_is_repeated() {
    let (root, mut worker) = trying(4, add_option).await;
    root.write("/bin/systemctl.fails", b"", 0o644).unwrap();
    worker.run(1000, false, true).await;
    root.remove("/bin/systemctl.fails").unwrap();
    worker.run(60, false, true).await;
    assert_eq!(worker.outcome(), (1, Failed));
}

#[tokio::test]
async fn a_k3s_that_starts_by_itself_completes_the_revert() {
    let (root, mut worker) = trying(4, add_option).await;
    root.write("/bin/systemctl.fails", b"", 0o644).unwrap();
    worker.run(1000, false, true).await;
    assert_eq!(worker.outcome(), (0, Trying));
    run_once(&root).await.unwrap();
    worker.run(5, true, true).await;
    assert_eq!(worker.outcome(), (0, Failed));
}

#[tokio::test]
async fn one_failed_probe_before_a_trial_does_not_excuse_a_fatal_option() {
    let (root, mut server) = working_node(1).await;
    server.run(5, false, true).await;
    store_manifest(&root, 1, 11, add_option);
    server.run(5, false, true).await;
    server.start_k3s();
    server.run(1000, false, true).await;
    assert!(!server.has_option());
}

#[tokio::test]
async fn a_node_that_recovers_while_its_trial_waits_reverts_a_fatal_option() {
    let (root, mut server) = working_node(1).await;
    server.run(100, false, true).await;
    store_manifest(&root, 1, 11, add_option);
    server.run(100, true, true).await;
    server.start_k3s();
    server.run(1000, false, true).await;
    assert!(!server.has_option());
}

#[tokio::test]
async fn a_trial_waits_for_hours_and_uses_no_old_permit() {
    let (root, mut worker) = working_node(4).await;
    store_manifest(&root, 4, 11, add_option);
    worker.node.seen.is_in_command = true;
    worker.is_permitted = true;
    worker.run(5, true, true).await;
    // The next request hangs.
    worker.is_permitted = false;
    worker.run(10, true, true).await;
    worker.node.seen.is_in_command = false;
    worker.run(7200, true, true).await;
    assert_eq!(worker.outcome(), (0, Trying));
    worker.is_permitted = true;
    worker.run(20, true, true).await;
    assert_eq!(worker.outcome(), (1, Trying));
}

#[tokio::test]
async fn failed_values_are_tried_again_after_a_manifest_without_them() {
    fn edit(manifest: &mut Manifest) {
        add_option(manifest);
        manifest.settings.modules.push("nbd".into());
    }
    let (root, mut worker) = trying(4, edit).await;
    worker.run(1000, false, true).await;
    worker.start_k3s();
    assert_eq!(worker.outcome(), (1, Failed));

    worker.is_permitted = true;
    store_manifest(&root, 4, 12, |_| ());
    worker.run(5, true, true).await;
    assert_eq!(worker.outcome(), (1, Passed));
    store_manifest(&root, 4, 13, edit);
    worker.run(5, true, true).await;
    assert_eq!(worker.outcome(), (2, Trying));
    assert!(worker.has_option() && worker.node.local.manifest.get().settings.modules == ["nbd"]);
    worker.start_k3s();
    worker.run(100, true, true).await;
    assert_eq!(worker.outcome(), (2, Passed));
}

/// A worker that has the manifest of an upgrade with a new option, and has not switched yet.
async fn upgrading() -> (Scratch, Booted) {
    let (root, mut worker) = working_node(4).await;
    worker.is_permitted = true;
    store_manifest(&root, 4, 11, |it| {
        add_option(it);
        it.k3s.version = NEW_K3S.into();
    });
    worker.run(100, true, true).await;
    (root, worker)
}

#[tokio::test]
async fn a_cancelled_upgrade_leaves_the_old_options_proven_without_a_restart() {
    let (root, mut worker) = upgrading().await;
    store_manifest(&root, 4, 12, |_| ());
    worker.run(100, true, true).await;
    assert_eq!(worker.outcome(), (0, Passed));
    assert_eq!(root.settings_trials().unwrap().proven, StagedSettings::of(&Cluster::new().manifest(4)));
}

#[tokio::test]
async fn the_options_of_an_upgrade_are_never_reverted_after_the_switch() {
    let (root, mut worker) = upgrading().await;
    worker.node.seen.installed_k3s = Some(NEW_K3S.into());
    worker.start_k3s();
    worker.run(1000, false, true).await;
    assert_eq!(worker.outcome(), (0, Passed));
    assert!(worker.has_option());
    assert_eq!(root.settings_trials().unwrap().proven, StagedSettings::of(worker.node.local.manifest.get()));
}

#[tokio::test]
async fn a_revert_that_cannot_be_saved_is_not_called_done() {
    let (root, mut worker) = trying(4, add_option).await;
    worker.run(10, false, true).await;
    root.remove(SETTINGS_TRIALS).unwrap();
    std::fs::create_dir(root.path(SETTINGS_TRIALS)).unwrap();
    worker.run(1000, false, true).await;
    assert!(worker.seen.failures.concat().contains("stays in effect"), "{:?}", worker.seen);
}
