//! Opens what earlier releases wrote (`tests/samples`).

use super::restore::order;
use crate::api::status::ClusterStatus;
use crate::cluster::controller::Request;
use crate::cluster::life::SILENCE_MS;
use crate::context::{Context, Now, OperatorId};
use crate::core::Core;
use crate::core::apply::in_force;
use crate::recovery::backup::{Content, find, restore};
use crate::recovery::snapshot::{self, FoundSnapshot};
use crate::store::Store;
use crate::store::keys::{read_online, read_trust};
use crate::store::state_dir::StateDir;
use muster_protocol::ids::Digest;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Operator;
use muster_protocol::snapshot::SnapshotKeys;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// Each release's commit, and how many machines its cluster has.
const RELEASES: [(&str, usize); 5] =
    [("e636d78", 4), ("1d96fe6c", 7), ("d9ec3ee4", 6), ("de19932f", 4), ("5f63e8dc", 5)];
const NOW: Now = Now { mono_ms: 1_000, unix_ms: 2_000_000_000_000, clock: true };

/// A copy of one release's samples.
struct Samples(TempDir);

impl Samples {
    fn of(commit: &str) -> Self {
        let copy = tempfile::tempdir().unwrap();
        let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/samples").join(commit);
        assert!(Command::new("cp").arg("-rT").arg(from).arg(copy.path()).status().unwrap().success());
        assert!(Command::new("chmod").args(["-R", "go="]).arg(copy.path()).status().unwrap().success());
        Self(copy)
    }

    fn state(&self) -> StateDir {
        StateDir::new(self.0.path().join("muster/state"))
    }

    fn of_server(&self, file: &str) -> std::path::PathBuf {
        self.0.path().join("nodes/mini-pc-1/var/lib/muster").join(file)
    }

    fn recovery_key(&self) -> SecretKey {
        crate::store::keys::read_key(&self.state().key("recovery")).unwrap()
    }

    /// As `muster serve` opens it.
    fn open(&self, state: &StateDir) -> Core {
        let (store, trust) = (Store::open(&state.store()).unwrap(), read_trust(&state.trust()).unwrap());
        let text = std::fs::read_to_string(self.0.path().join("muster/cluster.toml")).unwrap();
        let file = crate::config::parse("cluster.toml", &text).unwrap();
        let config = in_force(&store, &trust.cluster_name, Ok(file), NOW.unix_ms).unwrap();
        let online = read_online(state, &trust).unwrap();
        Core::open(Context { store, config, trust, online, artifacts: state.artifacts() }).unwrap()
    }
}

fn assert_knows_its_cluster(mut core: Core, machines: usize) {
    core.tick(NOW).unwrap();
    core.boot_table().unwrap();
    let status = core.sources().status(NOW).unwrap();
    let admitted = status.machines.iter().filter(|machine| machine.is_admitted).count();
    assert_eq!((admitted, &*status.cluster.state, status.cluster.frozen), (machines, "up", None));
}

#[test]
fn the_store_of_each_release_opens() {
    for (commit, machines) in RELEASES {
        let samples = Samples::of(commit);
        assert_knows_its_cluster(samples.open(&samples.state()), machines);
    }
}

#[test]
fn the_cluster_of_each_release_can_be_restored() {
    for (commit, _) in RELEASES {
        let samples = Samples::of(commit);
        let mut core = samples.open(&samples.state());
        let by = OperatorId { key: samples.recovery_key().public().fingerprint() };
        let now = Now { mono_ms: SILENCE_MS, ..NOW };
        core.request(now, by, &Request::Restore(&order("mini-pc-1", "v1.36.3+k3s1"))).unwrap();
        assert_eq!(core.sources().status(now).unwrap().cluster.state, "none");
    }
}

#[test]
fn the_backup_of_an_earlier_release_makes_a_new_provisioner() {
    for &(commit, machines) in &RELEASES[1..] {
        let samples = Samples::of(commit);
        let backup = std::fs::read(samples.of_server("backup")).unwrap();
        let backup = find::open(&backup, &samples.recovery_key()).unwrap();
        let state = StateDir::new(samples.0.path().join("restored"));
        let bob = Operator { name: "bob".into(), key: SecretKey::from_seed([0xb0; 32]).public() };
        let (content, generation) = (Content::read(&backup.content).unwrap(), backup.number.generation + 1);
        restore::restore(&state, &backup, &content, &bob, generation, NOW.unix_ms).unwrap();
        assert_knows_its_cluster(samples.open(&state), machines);
    }
}

#[test]
fn the_snapshot_of_an_earlier_release_opens_with_the_recovery_key() {
    for commit in ["1d96fe6c", "d9ec3ee4"] {
        let samples = Samples::of(commit);
        let (path, cluster) =
            (samples.of_server("snapshot"), read_trust(&samples.state().trust()).unwrap().cluster);
        assert_eq!(FoundSnapshot::in_file(&path, cluster).unwrap().snapshot.k3s, "v1.36.3+k3s1");
        let server = SecretKey::from_seed([2; 32]);
        let from = snapshot::for_server(&path, cluster, &samples.recovery_key(), &server.public()).unwrap();
        assert!(SnapshotKeys::open(&from.keys, cluster, &server).unwrap().server_token.starts_with("K10"));
    }
}

#[test]
fn the_status_that_1d96fe6c_left_with_an_operator_is_read() {
    let text = include_str!("../../../../tests/samples/1d96fe6c/muster/xdg/muster/sharpi/status.json");
    assert_eq!(serde_json::from_str::<ClusterStatus>(text).unwrap().machines.len(), 7);
}

#[test]
fn the_status_that_d9ec3ee4_left_with_an_operator_is_read() {
    let text = include_str!("../../../../tests/samples/d9ec3ee4/muster/xdg/muster/home/status.json");
    assert_eq!(serde_json::from_str::<ClusterStatus>(text).unwrap().machines.len(), 6);
}

#[test]
fn the_status_that_de19932f_left_with_an_operator_is_read() {
    let text = include_str!("../../../../tests/samples/de19932f/muster/xdg/muster/home/status.json");
    assert_eq!(serde_json::from_str::<ClusterStatus>(text).unwrap().machines.len(), 4);
}

/// The core only queues messages, so nothing is sent to the sample's webhook.
#[test]
fn the_cluster_of_de19932f_keeps_its_alerts_virtual_ip_and_timers() {
    let samples = Samples::of("de19932f");
    let core = samples.open(&samples.state());
    assert!(core.notifier().settings().unwrap().webhook.is_some());
    assert_eq!(core.status(NOW).unwrap().cluster.vip.as_deref(), Some("10.77.0.10"));
    assert!(core.cx.config.k3s.fast_failover);
}

#[test]
fn the_cluster_of_5f63e8dc_keeps_its_manifests() {
    let samples = Samples::of("5f63e8dc");
    let core = samples.open(&samples.state());
    let files = Vec::from_iter(core.describe_workloads().unwrap().listings.into_values().flatten());
    assert_eq!(Vec::from_iter(files.iter().map(|file| &file.name)), ["apps/web.yaml", "traefik.yaml"]);
    for file in files {
        let written = std::fs::read(samples.0.path().join("muster").join(&file.name)).unwrap();
        assert_eq!(file.digest, Digest::of(&written));
        let packed = core.read_workload(file.digest).unwrap().unwrap();
        assert_eq!(zstd::decode_all(&packed.0[..]).unwrap(), written);
    }
    assert_eq!(core.cx.config.workloads[1].namespace.as_deref(), Some("shop"));
}

#[test]
fn the_cluster_of_5f63e8dc_keeps_its_operators_without_the_removed_one() {
    let samples = Samples::of("5f63e8dc");
    let operators = samples.open(&samples.state()).list_operators(NOW).unwrap().operators;
    let listed = Vec::from_iter(operators.iter().map(|it| format!("{} {}", it.access, it.name)));
    assert_eq!(listed, ["administrator admin", "administrator alice", "reader bob"]);
}

#[test]
fn the_rollout_of_5f63e8dc_stays_paused_and_failed() {
    let samples = Samples::of("5f63e8dc");
    let mut core = samples.open(&samples.state());
    core.tick(NOW).unwrap();
    let saved = include_str!("../../../../tests/samples/5f63e8dc/muster/xdg/muster/home/status.json");
    for status in [core.status(NOW).unwrap(), serde_json::from_str(saved).unwrap()] {
        let status = serde_json::to_value(status).unwrap();
        assert_eq!(status["cluster"]["permits"]["paused"], serde_json::json!(["settings"]));
        let worker = &status["machines"][3];
        assert!(worker["conditions"].to_string().contains("kubelet-arg has stopped here"), "{worker}");
    }
}
