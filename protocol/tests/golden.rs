//! Checks that every later release reads what each release has written and sent (docs/formats.md).
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "support/golden.rs"]
mod golden;
mod samples;

use golden::{frozen, growing, read_frozen};
use muster_protocol::backup::Backup;
use muster_protocol::capability::{Capabilities, Capability};
use muster_protocol::class::Class;
use muster_protocol::data_disk::{DataDisk, DiskName};
use muster_protocol::grant::{Action, Command, Grant, Start};
use muster_protocol::health::{CpuLoad, DiskHealth, GpuReadings, Health, UnreadDisk, WakeOnLan};
use muster_protocol::hello::Hello;
use muster_protocol::ids::Digest;
use muster_protocol::image::ImageIndex;
use muster_protocol::inventory::DiskId;
use muster_protocol::keys::SecretKey;
use muster_protocol::lan::Packet;
use muster_protocol::manifest::{Manifest, Registration};
use muster_protocol::order::{Order, PlanId};
use muster_protocol::pod_data::{DataKind, DataPlace, Fate, PodData, PodDataQuery};
use muster_protocol::registry::{Login, LoginId, Registry, SealedLogin};
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::signed::Signed;
use muster_protocol::snapshot::{Restored, SignedSnapshot, SnapshotKeys, framed, read_box};
use muster_protocol::status::{LocalVolume, SnapshotCopy, Status};
use muster_protocol::sync::{SyncReply, SyncRequest};
use muster_protocol::wire::{self, Wire};
use muster_protocol::workloads::{Ledger, WorkloadDelivery, WorkloadFile, WorkloadJob, WorkloadReport};
use samples::*;

#[test]
fn growing_formats_are_read_with_and_without_new_fields() {
    growing("0.1.0/inventory", 1, &inventory());
    let mut with_virtualization = inventory();
    with_virtualization.cpu.virtualization = Some(true);
    growing("0.3.0/inventory-virtualization", 1, &with_virtualization);
    growing("0.1.0/hello", 1, &hello());
    growing("0.1.0/hello-adopted", 1, &Hello { adopted: true, marker: None, ..hello() });
    growing("0.1.0/manifest", 1, &manifest());
    let mut any_version = manifest();
    any_version.k3s.any_version = true;
    growing("0.1.0/manifest-any-version", 1, &any_version);
    let (mut tuned, mut with_vsock) = (manifest(), status());
    tuned.kata.as_mut().unwrap().settings = vec![("runtime.enable_debug".into(), "true".into())];
    with_vsock.evidence.kata.as_mut().unwrap().vsock = Some(true);
    growing("0.1.0/manifest-kata-settings", 1, &tuned);
    growing("0.1.0/status-vsock", 1, &with_vsock);
    let moved_to = Some(node_key().public().fingerprint());
    growing("0.1.0/manifest-moved", 1, &Manifest { moved_to, ..manifest() });
    let (vip, mut moving, mut holding) = ([10, 77, 0, 10].into(), manifest(), status());
    (moving.k3s.registration, moving.k3s.move_vip, holding.evidence.holds_vip) =
        (Registration::Vip(vip), true, true);
    growing("0.1.0/manifest-vip", 1, &moving);
    moving.k3s.fast_failover = true;
    growing("0.3.0/manifest-fast-failover", 1, &moving);
    growing("0.1.0/status-vip", 1, &holding);
    growing("0.1.0/roster-vip", 1, &muster_protocol::roster::Roster { vip: Some(vip), ..roster() });
    growing("0.1.0/order", 1, &order());
    let former_name = Some("old-name".parse().unwrap());
    growing("0.3.0/order-renames", 1, &Order { replaces: Some(number(9)), former_name, ..order() });
    growing("0.1.0/order-replaces", 1, &Order { replaces: Some(number(9)), ..order() });
    growing("0.1.0/order-detected", 1, &Order { detected: Some(Class::MiniPc), ..order() });
    growing("0.1.0/marker", 1, &marker());
    growing("0.1.0/image", 1, &image());
    growing("0.1.0/roster", 1, &roster());
    growing(
        "0.4.0/roster-readers",
        1,
        &muster_protocol::roster::Roster { readers: roster().operators, ..roster() },
    );
    growing("0.1.0/grant", 1, &grants());
    growing("0.1.0/command", 1, &commands());
    growing("0.1.0/command-changes", 1, &commands_for_changes());
    growing("0.1.0/command-leave", 1, &Command { action: Action::Leave, ..commands().remove(0) });
    let action = Action::EndVolumeUsers { local: true };
    growing("0.1.0/command-end-volume-users", 1, &Command { action, ..commands().remove(0) });
    growing("0.1.0/status", 1, &status());
    growing("0.1.0/status-adopted", 1, &Status { adopted: true, image: None, ..status() });
    let volumes = vec![LocalVolume { claim: "db/data-0".into(), bytes: 3 << 30, is_partial: false }];
    growing("0.1.0/status-volumes", 1, &Status { volumes: volumes.clone(), ..status() });
    growing("0.1.0/status-empty-dirs", 1, &Status { empty_dirs: volumes, ..status() });
    let mut with_gpu = status();
    with_gpu.evidence.gpu = Some(gpu());
    growing("0.1.0/status-gpu", 1, &with_gpu);
    let mut with_snapshot = status();
    with_snapshot.evidence.snapshot =
        Some(SnapshotCopy { taken_at: Some(1_795_000_000), failure: Some("it is damaged".into()) });
    growing("0.1.0/status-snapshot", 1, &with_snapshot);
    let mut without_quorum = status();
    without_quorum.evidence.no_quorum_ms = Some(310_000);
    growing("0.1.0/status-without-quorum", 1, &without_quorum);
    growing("0.1.0/sync-request", 1, &sync_request());
    let changing = SyncRequest { held: true, prepared: Some(versions()), ..sync_request() };
    growing("0.1.0/sync-request-changes", 1, &changing);
    let mut draining = server_report();
    let waits_for = Some("pod db/a is terminating".into());
    draining.drains = Some(vec![muster_protocol::etcd::RunningDrain { fence: number(9), waits_for }]);
    draining.nodes[0].cordoned = Some(true);
    growing("0.1.0/sync-request-drain", 1, &SyncRequest { server: Some(draining), ..sync_request() });
    let with_backup = SyncRequest { backup: Some(number(16)), ..sync_request() };
    growing("0.1.0/sync-request-backup", 1, &with_backup);
    growing("0.1.0/sync-reply", 1, &sync_reply());
    growing("0.1.0/sync-reply-backup", 1, &SyncReply { backup: Some(backup_offer()), ..sync_reply() });
    growing("0.3.0/sync-reply-restart", 1, &SyncReply { may_restart_k3s: true, ..sync_reply() });
    growing(
        "0.5.0/sync-request-shown-manifest",
        1,
        &SyncRequest { manifest: sync_reply().manifest, ..sync_request() },
    );
    growing("0.5.0/sync-reply-wants-manifest", 1, &SyncReply { wants_manifest: true, ..sync_reply() });
    growing("0.4.0/sync-request-own-restart", 1, &SyncRequest { wants_restart: true, ..sync_request() });
    growing("0.4.0/sync-reply-own-restart", 1, &SyncReply { postpones_restart: true, ..sync_reply() });
    growing("0.3.0/sync-reply-http-port", 1, &SyncReply { http_port: Some(7483), ..sync_reply() });
    let current = SyncReply { backup_is_current: Some(true), ..sync_reply() };
    growing("0.1.0/sync-reply-backup-current", 1, &current);
    growing("0.1.0/claim", 1, &claim());
    growing("0.1.0/claim-answer", 1, &claim_answers());
    growing("0.1.0/report", 1, &report());
    growing("0.1.0/noted", 1, &noted());
    growing("0.1.0/clock", 1, &clock());
}

#[test]
fn only_an_order_for_a_bus_path_needs_a_newer_agent() {
    let path = Some("pci-0000:00:05.0-01.0-scsi-0:0:0".into());
    let disk = DiskId { wwn: None, serial: None, path, ..disk_id() };
    let mut hello = hello();
    hello.inventory.disks[0].id = disk.clone();
    hello.inventory.disks[0].marker_order = hello.marker.map(|marker| marker.order);
    growing("0.3.0/hello-bus-path", 1, &hello);
    let by_path = Order { disk, ..order() };
    growing("0.3.0/order-bus-path", 2, &by_path);
    assert_eq!([wire::encode(&order())[0], wire::encode(&by_path)[0]], [1, 2]);
}

#[test]
fn what_a_removed_node_is_told_and_reports_stays_readable() {
    use muster_protocol::removal::{EraseOrder, EraseProgress, EraseReply, EraseReport, RemovalNotice};
    let Order { key, number: install, disk, expires_at, .. } = order();
    growing("0.3.0/removal-notice", 1, &RemovalNotice { key, install, expires_at });
    let erase = EraseOrder { key, install, disk, confirmed_partitions: Vec::new(), expires_at };
    growing("0.3.0/erase-order", 1, &erase);
    let confirmed_partitions = vec!["added partition 5 (8192 MiB)".to_owned()];
    let mut hello = hello();
    hello.inventory.disks[0].changed_partitions.clone_from(&confirmed_partitions);
    growing("0.4.0/hello-changed-partitions", 1, &hello);
    growing("0.4.0/erase-order-partitions", 1, &EraseOrder { confirmed_partitions, ..erase });
    growing(
        "0.3.0/erase-report",
        1,
        &EraseReport { install, progress: EraseProgress::Erasing { percent: 7 } },
    );
    growing("0.3.0/erase-reply", 1, &EraseReply { is_accepted: true });
}

#[test]
fn the_plan_id_of_a_disk_with_a_serial_number_never_changes() {
    let disk = DiskId { wwn: None, serial: Some("S1".into()), path: None, size_bytes: 32 << 30 };
    assert_eq!(PlanId::of(&disk, &Digest([7; 32])).to_string(), "f5c1498e77d41b0a");
}

#[test]
fn the_data_of_pods_is_read_with_and_without_new_fields() {
    let volumes = vec![LocalVolume { claim: "/var/db".into(), bytes: 3 << 30, is_partial: true }];
    growing("0.1.0/status-volumes-partial", 1, &Status { volumes, ..status() });
    growing("0.1.0/pod-data-query", 1, &PodDataQuery { paths: vec!["/var/db".into()] });
    let place = |kind| DataPlace { kind, path: "/var/db".into(), bytes: 3 << 30, ..DataPlace::default() };
    let places =
        [DataKind::Volume, DataKind::LonghornReplica, DataKind::EmptyDir, DataKind::Other].map(place);
    growing("0.1.0/pod-data", 1, &PodData { places: places.into(), is_partial: true });
    let judged = DataPlace {
        after_reinstall: Some(Fate::Lost),
        after_leaving: Some(Fate::Kept),
        ..place(DataKind::Volume)
    };
    growing("0.3.0/pod-data-fates", 1, &PodData { places: vec![judged], is_partial: true });
    assert_eq!(serde_json::from_str::<Fate>("\"newer\"").unwrap(), Fate::Unknown);
    assert_eq!(serde_json::from_str::<DataKind>("\"newer\"").unwrap(), DataKind::Other);
}

#[test]
fn the_two_systems_of_a_node_are_read_with_and_without_new_fields() {
    growing("0.1.0/image-built-at", 1, &ImageIndex { built_at: Some(1_795_478_400), ..image() });
    for (name, state) in ["written", "armed", "started"].iter().zip(TRIAL_STATES) {
        growing(&format!("0.1.0/marker-trial-{name}"), 1, &marker_with_trial(state));
    }
    growing("0.1.0/command-system", 1, &commands_for_systems());
    for (name, state) in ["written", "previous", "failed"].iter().zip(OTHER_STATES) {
        growing(
            &format!("0.1.0/status-system-{name}"),
            1,
            &Status { systems: Some(systems(state)), ..status() },
        );
    }
    let mut failed = systems(muster_protocol::system::OtherState::Failed);
    let failure =
        muster_protocol::system::TrialFailure { why: "its trial was interrupted".into(), interrupted: true };
    failed.other.as_mut().unwrap().failure = Some(failure);
    growing("0.1.0/status-system-failure", 1, &Status { systems: Some(failed), ..status() });
    let waits = Status { adopted: true, image: None, needs_restart: true, ..status() };
    growing("0.1.0/status-needs-restart", 1, &waits);
}

#[test]
fn the_health_of_a_node_is_read_with_and_without_new_fields() {
    let readings = GpuReadings {
        celsius: Some(41),
        clock_mhz: Some(611),
        max_clock_mhz: Some(3003),
        watts: Some(30),
        limit_watts: None,
        busy_percent: Some(96),
        clock_reasons: Some(4),
    };
    let disk = DiskHealth {
        name: "nvme0".into(),
        critical_warning: 1,
        used_percent: 93,
        spare_percent: 4,
        celsius: Some(42),
        media_errors: 12,
    };
    let (mut status, mut seen) = (status(), gpu());
    seen.gpus[0].readings = Some(readings);
    status.evidence.gpu = Some(seen);
    status.evidence.health = Health { disks: vec![disk], unclean_restarts: Some(3), ..Health::default() };
    growing("0.1.0/status-health", 1, &status);
    status.evidence.health.wake_on_lan = Some(WakeOnLan { is_supported: true, is_on: false });
    growing("0.1.0/status-wake-on-lan", 1, &status);
    let gpu = &mut status.evidence.gpu.as_mut().unwrap().gpus[0];
    (gpu.fault, gpu.is_ignored) = (Some("nvidia-smi says: GPU is lost".into()), true);
    status.evidence.health.unread_disks =
        vec![UnreadDisk { name: "nvme1".into(), why: "it has disappeared".into(), is_failing: true }];
    growing("0.1.0/status-hardware-errors", 1, &status);
    (status.data_total, status.cpu_load) = (Some(20 << 30), Some(CpuLoad { hundredths: 152, cpus: 8 }));
    growing("0.1.0/status-usage", 1, &status);
    growing("0.1.0/command-shut-down", 1, &Command { action: Action::ShutDown, ..commands().remove(0) });
}

#[test]
fn frozen_formats_keep_their_bytes() {
    frozen("0.1.0/trust", &trust());
    for (name, call) in ["beacon", "challenge", "proof"].iter().zip(calls()) {
        frozen(&format!("0.1.0/call-{name}"), &call);
    }
    for (name, answer) in ["boot", "install", "wait"].iter().zip(answers()) {
        frozen(&format!("0.1.0/answer-{name}"), &answer);
    }
    for (name, packet) in ["ask", "answer", "ask-backup", "has-backup"].iter().zip(packets()) {
        frozen(&format!("0.1.0/lan-{name}"), &packet);
    }
}

/// Sealing gives different bytes each time, so one box is kept.
fn sealed() -> SealedBox {
    let (from, to) = (node_key().public().fingerprint(), SecretKey::from_seed([7; 32]));
    let mut random = rand_core::UnwrapErr(getrandom::SysRng);
    let new =
        SealedBox::seal(CLUSTER, Secret::AgentToken, b"token", from, &to.public(), &mut random).unwrap();
    read_frozen("0.1.0/sealed", &new)
}

#[test]
fn a_box_that_was_sealed_then_opens_now() {
    assert_eq!(&**sealed().open(CLUSTER, &SecretKey::from_seed([7; 32])).unwrap(), b"token");
}

#[test]
fn settings_are_read_with_and_without_new_fields() {
    let (mut manifest, mut status) = (manifest(), status());
    let settings = &mut manifest.settings;
    settings.sysctls.insert("vm.max_map_count".into(), "262144".into());
    settings.files.insert("resolv.conf".into(), "nameserver 10.77.0.1\n".into());
    (settings.modules, settings.ntp_names) = (vec!["nbd".into()], vec!["ntp.lan".into()]);
    settings.k3s = vec![("resolv-conf".into(), vec!["/run/muster/files/resolv.conf".into()])];
    growing("0.1.0/manifest-settings", 1, &manifest);
    manifest.settings.network_files.insert("20-storage.network".into(), "[Match]\nName=storage\n".into());
    manifest.settings.image_pulls.proxy = Some("http://proxy.lan:3128".into());
    manifest.settings.image_pulls.no_proxy.push(".lan".into());
    manifest.settings.image_pulls.ca = Some("PEM".into());
    growing("0.3.0/manifest-network", 1, &manifest);
    manifest.settings.retry_before = Some(manifest.number);
    growing("0.4.0/settings-retry", 1, &manifest.settings);
    let reverted = vec!["the module nbd".into()];
    growing(
        "0.4.0/settings-reverted",
        1,
        &muster_protocol::settings::SettingsSeen { reverted, ..Default::default() },
    );
    status.evidence.settings.get_or_insert_default().failures.push("cannot load nbd".into());
    growing("0.1.0/status-settings", 1, &status);
    let conditions = status.conditions();
    assert_eq!(Vec::from_iter(conditions.iter().map(|it| it.code.as_str())), ["other", "settings-failed"]);
    growing("0.3.0/status-conditions", 1, &status.with_conditions(conditions));
}

#[test]
fn a_manifest_with_data_disks_needs_level_2() {
    let disks = [(DiskName::Serial("S6XYZ".into()), "/mnt/data"), (DiskName::Wwn("eui.0025".into()), "/srv")];
    let data_disks = disks.map(|(disk, mount)| DataDisk { disk, mount: mount.into() }).into();
    growing("0.1.0/manifest-data-disks", 2, &Manifest { data_disks, ..manifest() });
}

#[test]
fn registries_and_their_logins_are_read_with_and_without_new_fields() {
    let id = LoginId([7; 16]);
    let mirrors = vec!["https://10.77.0.5:5000".into()];
    let registries = vec![Registry { host: "ghcr.io".into(), mirrors, login: Some(id) }];
    growing("0.1.0/manifest-registries", 1, &Manifest { registries, ..manifest() });
    let logins = vec![SealedLogin { id, sealed: Signed::by_key(CLUSTER, &node_key(), &sealed()) }];
    let request = SyncRequest { lacks_logins: true, logins: logins.clone(), ..sync_request() };
    growing("0.1.0/sync-request-logins", 1, &request);
    growing("0.1.0/sync-reply-logins", 1, &SyncReply { logins, ..sync_reply() });
    let (username, password) = ("bot".into(), "token".into());
    growing("0.1.0/login", 1, &Login { id, host: "ghcr.io".into(), username, password });
}

#[test]
fn a_backup_that_was_sealed_then_opens_now() {
    let recovery = SecretKey::from_seed([7; 32]);
    let signed = Signed::by_key(CLUSTER, &recovery, &trust());
    let mut random = rand_core::UnwrapErr(getrandom::SysRng);
    let new = Backup::seal(&trust(), signed, &online(), number(16), b"store", &mut random).unwrap();
    let kept = read_frozen("0.1.0/backup", &new);
    assert_eq!(kept.check(&trust(), 3), Ok(number(16)));
    assert!(kept.check(&trust(), 4).is_err(), "by an online key that was replaced");
    let opened = kept.open(&recovery).unwrap();
    assert_eq!((&**opened.content, opened.number, opened.trust), (b"store".as_slice(), number(16), trust()));
    assert!(kept.open(&node_key()).is_err());
}

#[test]
fn what_is_said_about_snapshots_and_restores_is_read_with_and_without_new_fields() {
    let restored = Restored { fence: number(20) };
    growing("0.1.0/snapshot", 1, &snapshot());
    growing("0.1.0/restored", 1, &restored);
    let start = Start::Restore { nonce: [1; 16], installation: number(21), from: from_snapshot() };
    let grant = Grant { start, ..grants().remove(0) };
    growing("0.1.0/grant-restore", grant.level(), &grant);
    let restored = Some(Signed::by_online(CLUSTER, &online(), &restored));
    growing("0.1.0/sync-reply-restored", 1, &SyncReply { restored: restored.clone(), ..sync_reply() });
    frozen("0.1.0/lan-ask-snapshot", &Packet::AskSnapshot { padding: vec![0; 8] });
    frozen("0.1.0/lan-has-snapshot", &Packet::HasSnapshot { snapshot: Some(signed_snapshot()), restored });
}

#[test]
fn a_snapshot_that_was_sealed_then_opens_now() {
    let (recovery, from) = (SecretKey::from_seed([7; 32]), node_key().public().fingerprint());
    let random = &mut rand_core::UnwrapErr(getrandom::SysRng);
    let new = SnapshotKeys::new("server", "agent", random).seal(CLUSTER, from, &recovery.public(), random);
    let first = read_frozen("0.1.0/snapshot-keys", &new.unwrap());
    let keys = SnapshotKeys::open(&first, CLUSTER, &recovery).unwrap();
    assert_eq!((keys.server_token.as_str(), keys.agent_token.as_str()), ("server", "agent"));
    let new = SealedBox::seal(CLUSTER, Secret::Snapshot, b"etcd", from, &keys.chunk_key().public(), random);
    let chunk = read_frozen("0.1.0/snapshot-chunk", &new.unwrap());
    assert_eq!(&**chunk.open(CLUSTER, &keys.chunk_key()).unwrap(), b"etcd");

    // The layout of the file, without the functions that write it.
    let (body, signed) = (wire::encode(&first), wire::encode(&signed_snapshot()));
    let length = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap().to_le_bytes().to_vec();
    let (end, file) =
        (4 + body.len() as u64, [length(&body), body, signed.clone(), length(&signed)].concat());
    assert_eq!(file, [framed(&first), signed_snapshot().trailer()].concat());
    let read_at =
        |into: &mut [u8], at: u64| std::io::Read::read_exact(&mut &file[at.try_into().unwrap()..], into);
    assert_eq!(read_box(0, end, read_at).unwrap(), Some((first, end)));
    assert_eq!(read_box(0, end - 1, read_at).unwrap(), None);
    assert_eq!(SignedSnapshot::read(file.len() as u64, read_at).unwrap(), Some(signed_snapshot()));
}

#[test]
fn a_reported_list_of_capabilities_replaces_the_inferred_one() {
    assert!(!status().supports(Capability::Journal) && !hello().supports(Capability::Discovery));
    let unlisted = Status { agent_version: "0.2.0".into(), ..status() };
    assert!(unlisted.supports(Capability::Journal));

    let capabilities = Some(Capabilities::from_iter([Capability::OsUpdate, Capability::Discovery]));
    let listed = Status { capabilities: capabilities.clone(), ..unlisted };
    assert!(listed.supports(Capability::Discovery) && !listed.supports(Capability::Journal));
    growing("0.3.0/status-capabilities", 1, &listed);
    growing("0.3.0/hello-capabilities", 1, &Hello { capabilities, ..hello() });
}

#[test]
fn jobs_for_kubernetes_manifests_and_their_ledger_are_read() {
    let namespace = Some("argocd".into());
    let file =
        WorkloadFile { name: "data".into(), digest: Digest([1; 32]), namespace, is_once: true, revision: 2 };
    let mut ledger = Ledger::default();
    ledger.begin(3, &file);
    let key = node_key().public().fingerprint();
    let job =
        WorkloadJob { id: 3, node: manifest().node, key, apply: Some(file), names: vec!["data".into()] };
    growing("0.4.0/workload-job", 1, &job);
    let workloads =
        Some(WorkloadDelivery { job: Signed::by_online(CLUSTER, &online(), &job), packed: vec![4] });
    growing("0.4.0/sync-reply-workloads", 1, &SyncReply { workloads, ..SyncReply::default() });
    let workloads = Some(WorkloadReport { job: 3, outcome: Some(Ok(ledger)) });
    growing("0.4.0/sync-request-workloads", 1, &SyncRequest { workloads, ..sync_request() });
}

#[test]
fn sicknesses_and_their_repairs_are_read() {
    let drain = Action::Drain { node: manifest().node, force: false, skips_stuck_pods: true };
    let bound = [Action::Defragment, drain].map(|action| Command {
        action,
        boot: Some(status().boot),
        ..commands().remove(0)
    });
    growing("0.5.0/commands-bound", 1, &bound);
    let reply = SyncReply { unconfirmed_clock: sync_reply().clock, ..SyncReply::default() };
    growing("0.5.0/sync-reply-unconfirmed-clock", 1, &reply);
    let mut request = sync_request();
    request.status.volumes_age_ms = Some(60_000);
    request.status.evidence.health.watchdog = Some(false);
    let report = request.server.as_mut().unwrap();
    report.own.as_mut().unwrap().is_full = true;
    report.nodes[0].pressures.push("DiskPressure".into());
    report.nodes[0].not_ready_reason = Some("PLEG is not healthy".into());
    growing("0.5.0/sync-request-sick", 1, &request);
}
