//! Checks that the rows of old stores can still be read (docs/formats.md).

#[path = "../../../protocol/tests/support/golden.rs"]
mod files;

use crate::samples::*;
use files::growing;
use muster::api::admission::WindowRow;
use muster::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use muster::api::erase::{EraseState, EraseTarget, ErasureRow};
use muster::api::history::{EventRow, StageRow};
use muster::api::recipe::{Kernel, Recipe};
use muster::api::recovery::RestoreOrder;
use muster::api::teardown::{TeardownPhase, TeardownTarget, TeardownWork};
use muster::api::workloads::{ListedFile, PackedText};
use muster::cluster::permit::{Disruption, OrderedStop, Pauses};
use muster::cluster::phases::{JoinPhase, LeavePhase, NewSystem, ReplacePhase, UpgradePhase, Work};
use muster::cluster::record::{
    Change, Cluster, Cordon, FellBack, LabelsAndTaints, Queued, Record, Restore, Rollout,
};
use muster::config::identity::{IdentityChange, NodeIdentity};
use muster::recovery::backup::Content;
use muster::status::dismissed_restarts::DismissedRestarts;
use muster::store::resync::{Baseline, Resync, Standing};
use muster::store::rows::*;
use muster::store::rows::{FormerHardware, TriedSettings};
use muster::store::saved::SavedRow;
use muster::store::teardown::{TeardownJob, TeardownRow};
use muster::workloads::stored::StoredWorkloads;
use muster_protocol::class::Class;
use muster_protocol::grant::Action;
use muster_protocol::grant::Command;
use muster_protocol::ids::{Arch, Digest, InstanceId, Mac, Role};
use muster_protocol::registry::LoginId;
use muster_protocol::staged::StagedSettings;
use muster_protocol::system::SystemId;
use muster_protocol::wire::Wire;
use muster_protocol::workloads::WorkloadFile;

/// Its one key is no field; see the golden tests' helper.
const KEY: &str = "data";

#[test]
fn the_record_of_the_cluster_is_read_with_and_without_new_fields() {
    let node = || "mini-pc-1".parse().unwrap();
    let record = |cluster, change| Record {
        cluster,
        change,
        without: vec![node()],
        changed_at: 1_795_000_000,
        applied: [(KEY.into(), Digest([1; 32]))].into(),
        workers: Vec::new(),
        dropped: Vec::new(),
        ..Record::default()
    };
    let of = |work| Change::new(node(), number(13), work);
    let begun = Cluster::Initialising { node: node(), nonce: [1; 16], installation: number(12) };
    let up = || Cluster::Up { identity: identity() };
    let records = [
        record(Cluster::None, None),
        record(begun, Some(of(Work::INIT))),
        record(up(), Some(of(Work::Join { phase: JoinPhase::Listed }))),
        record(up(), Some(of(Work::Join { phase: JoinPhase::Started }))),
    ];
    growing("0.1.0/membership", 1, &records);

    let leaves = Work::Replace { phase: ReplacePhase::Leave(LeavePhase::Member), by_itself: false };
    let replaced = Change { failed: Some("no answer".into()), force: true, ..of(leaves) };
    let upgraded = of(Work::Upgrade { phase: UpgradePhase::Switch, to: versions() });
    growing(
        "0.5.0/change-earlier-faults",
        1,
        &Change { earlier_faults: vec!["gpu-unusable".into()], ..upgraded.clone() },
    );
    let dropped = LabelsAndTaints {
        node: node(),
        labels: vec![("a".into(), "b".into())],
        taints: vec!["c=d:NoExecute".into()],
    };
    let changed = Record {
        workers: vec![upgraded, of(Work::remove(false))],
        dropped: vec![dropped],
        ..record(up(), Some(replaced))
    };
    assert_eq!(changed.level(), 2);
    growing("0.1.0/membership-changes", 2, &changed);

    let cordoned = [Cordon::FirstDrain, Cordon::Change, Cordon::ByHand].map(|cordon| Record {
        cordons: Some([(KEY.parse().unwrap(), cordon)].into()),
        ..record(up(), None)
    });
    growing("0.1.0/membership-cordons", 1, &cordoned);
    let former_etcd_ids = Some([14_704_203_912_551_403_158].into());
    growing("0.3.0/membership-former-ids", 1, &Record { former_etcd_ids, ..record(up(), None) });
    let recovered = Record { lost: vec!["mini-pc-2".parse().unwrap()], ..record(up(), None) };
    assert_eq!(recovered.level(), 3);
    growing("0.1.0/membership-recovered", 3, &recovered);
    let order = RestoreOrder { first: node(), k3s: "v1.36.3+k3s1".into(), from: from_snapshot() };
    let restore = Some(Restore { fence: number(20), order: Some(order), awaited: vec![node()] });
    let restored = Record { restore, ..record(Cluster::None, None) };
    growing("0.1.0/membership-restored", restored.level(), &restored);
    growing("0.1.0/membership-adopted", 2, &record(up(), Some(of(Work::remove(true)))));

    let id = SystemId { image: Digest([2; 32]), uki: Digest([3; 32]) };
    let to =
        NewSystem { id, version: "debian-13-0123".into(), uki_bytes: Some(20 << 20), ready_within_s: 600 };
    let back = Work::System { phase: UpgradePhase::Ready, to: to.clone(), fell_back: true };
    let stopped = Some(FellBack { node: node(), version: to.version.clone() });
    let rollout = Rollout { queue: vec![Queued { node: node(), to, force: false }], stopped };
    growing("0.1.0/membership-rollout", 5, &Record { rollout, ..record(up(), Some(of(back))) });

    let command = Some((number(21), Action::Reboot { reinstall: false }));
    let stop =
        OrderedStop { reason: Disruption::Reboot, boot: Some(InstanceId([4; 8])), command, within_s: 300 };
    let rollouts = [Disruption::Upgrade, Disruption::OsUpdate, Disruption::Settings].into();
    let pauses = Pauses { rollouts, skipped: [node()].into(), unproven: Some(node()) };
    let paused = Record { stops: [("data".parse().unwrap(), stop)].into(), pauses, ..record(up(), None) };
    growing("0.4.0/membership-paused", paused.level(), &paused);
    let mut defragmenting = paused;
    for stop in defragmenting.stops.values_mut() {
        stop.reason = Disruption::Defragmentation;
        stop.command = Some((number(21), Action::Defragment));
    }
    growing("0.5.0/membership-defragmenting", defragmenting.level(), &defragmenting);
}

#[test]
fn rows_about_machines_are_read_with_and_without_new_fields() {
    let (key, mac) = (node_key().public(), Mac([2, 0, 0, 0, 0, 1]));
    let print = key.fingerprint();
    let pending = PendingKey { key, mac, detected: Class::MiniPc, first_unix_ms: 1, last_unix_ms: 2 };
    let machines = [AdmissionMethod::Approved { by: print }, AdmissionMethod::Window].map(|how| MachineRow {
        admitted: Some(AdmittedKey { key, at_unix_ms: 3, how }),
        pending: vec![pending],
        inventory: Some(inventory()),
        marker: hello().marker,
        address: Some([10, 77, 0, 11].into()),
        order: Some(number(12)),
        installed: true,
        adopted: false,
        versions: None,
        moved_to: None,
        next_system: None,
        former_install: None,
        last_seen_unix_ms: 4,
    });
    growing("0.1.0/row-machine", 1, &machines);
    let [upgraded, _] = machines;
    let upgraded = MachineRow { versions: Some(versions()), ..upgraded };
    growing("0.1.0/row-machine-versions", 1, &upgraded);
    growing("0.1.0/row-machine-moved", 1, &MachineRow { moved_to: Some(print), ..upgraded.clone() });
    let next_system = Some(SystemId { image: Digest([2; 32]), uki: Digest([3; 32]) });
    growing("0.1.0/row-machine-next-system", 1, &MachineRow { next_system, ..upgraded.clone() });
    let failed = FailedUpdate {
        node: "mini-pc-1".parse().unwrap(),
        system: SystemId { image: Digest([2; 32]), uki: Digest([3; 32]) },
        version: "debian-13-20261224".into(),
        why: "not ready after 600 s".into(),
        rolled_back: true,
        suspects: vec![Digest([2; 32])],
        own_suspects: Vec::new(),
        key: None,
    };
    let own = FailedUpdate { own_suspects: vec![Digest([3; 32])], key: Some(print), ..failed.clone() };
    growing("0.1.0/row-failed-updates", 1, &[failed]);
    growing("0.3.0/row-failed-updates-own", 1, &[own]);
    growing("0.1.0/row-machine-adopted", 1, &MachineRow { adopted: true, ..upgraded });
    growing("0.1.0/row-key", 1, &KeyRow { name: "mini-pc-1".parse().unwrap(), key });
    let states = [
        OrderState::Open,
        OrderState::Held { key: print, disk: disk_id(), at_unix_ms: 6 },
        OrderState::Done { at_unix_ms: 7 },
        OrderState::Superseded { by: number(15) },
    ];
    let orders = states.map(|state| OrderRow { order: order(), state, made_unix_ms: 5, by: Some(print) });
    growing("0.1.0/row-order", 1, &orders);
    let stage = StageRow { step: "write".into(), at_unix_ms: 8, ms: 9, bytes: Some(10), boot: "0303".into() };
    growing("0.1.0/row-timeline", 1, &vec![stage]);
    let trace = BootTrace {
        unstarted_download: None,
        discover: Some(1),
        offer: Some(2),
        request_4011: Some(3),
        ack_4011: Some(4),
        file_start: Some(5),
        file_done: Some(FileDone { at_unix_ms: 6, name: "boot-x86_64.efi".into(), bytes: 7, ms: 8 }),
        file_failed: Some((9, "cut".into())),
        hello: Some(10),
        ignored: [(KEY.into(), 11)].into(),
    };
    growing("0.1.0/row-trace", 1, &trace);
}

#[test]
fn rows_about_the_cluster_are_read_with_and_without_new_fields() {
    let print = node_key().public().fingerprint();
    growing("0.1.0/row-counter", 1, &15_u64);
    growing("0.1.0/row-home", 1, &StoreIdentity { cluster: CLUSTER });
    growing("0.1.0/row-operators", 1, &roster().operators);
    let event = EventRow { at_unix_ms: 1, what: "admitted".into(), by: Some(print), operator: None };
    growing("0.1.0/row-event", 1, &event);
    growing("0.4.0/row-event-operator", 1, &EventRow { operator: Some("alex".into()), ..event });
    let current = CurrentRow { number: number(11), content: Digest([1; 32]), expires_at: 2 };
    growing("0.1.0/row-current", 1, &current);
    let row = |Command { node, action, expires_at, .. }| CommandRow { node, action, expires_at, boot: None };
    growing("0.1.0/row-command", 1, &commands().into_iter().map(row).collect::<Vec<_>>());
    let changes: Vec<CommandRow> = commands_for_changes().into_iter().map(row).collect();
    growing("0.1.0/row-command-changes", 1, &changes);
    growing(
        "0.5.0/row-command-boot",
        1,
        &CommandRow { boot: Some(InstanceId([4; 8])), ..row(commands().remove(0)) },
    );
    let applied = AppliedRow { text: "[cluster]\n".into(), at_unix_ms: 5, by: Some(print) };
    growing("0.1.0/row-applied", 1, &applied);
    growing("0.4.0/row-earlier-configs", 1, &vec![applied.text]);
    growing("0.1.0/row-box", 1, &SealedSecretRow { from: print, at_unix_ms: 3 });
    let artifact = ArtifactRow {
        kind: ArtifactKind::NodeImage,
        arch: Arch::X86_64,
        version: "debian-13-20261124".into(),
        files: vec![ArtifactFile { path: "index".into(), mode: 0o644, digest: Digest([2; 32]), bytes: 4 }],
        kernel_release: Some("6.12.48".into()),
        stand_in: Some("it holds no kernel".into()),
        any_version: false,
        mounts_data_disks: false,
        supports_discovery: false,
        recipe: Recipe::default(),
        registered_unix_ms: 5,
    };
    growing("0.1.0/row-artifact", 1, &artifact);
    let recipe = Recipe {
        kernel_args: vec!["a=b".into()],
        packages: vec!["htop".into()],
        kernel: Kernel::Backports,
        ..Recipe::default()
    };
    growing("0.1.0/row-artifact-recipe", 1, &ArtifactRow { recipe, ..artifact.clone() });
    let recipe = Recipe { nvidia: Some("595".into()), ..Recipe::default() };
    growing("0.3.0/row-artifact-nvidia", 1, &ArtifactRow { recipe, ..artifact.clone() });
    let recipe = Recipe { spark: Some("580".into()), ..Recipe::default() };
    growing("0.4.0/row-artifact-spark", 1, &ArtifactRow { recipe, ..artifact.clone() });
    growing("0.1.0/row-artifact-data-disks", 1, &ArtifactRow { mounts_data_disks: true, ..artifact.clone() });
    growing("0.1.0/row-artifact-discovery", 1, &ArtifactRow { supports_discovery: true, ..artifact.clone() });
    growing("0.1.0/row-artifact-any-version", 1, &ArtifactRow { any_version: true, ..artifact });
    let taken = vec!["mini-pc-1".parse().unwrap()];
    let window = WindowRow { opened_unix_ms: 6, until_unix_ms: 7, by: print, taken };
    growing("0.1.0/row-window", 1, &window);
    let (address, macs) = ([10, 77, 0, 100].into(), vec![Mac([2; 6])]);
    let visit = Visit {
        address,
        macs,
        key: Some(print),
        is_dismissed: true,
        silent_since_unix_ms: None,
        may_boot_again: false,
    };
    growing("0.1.0/row-visits", 1, &vec![visit.clone()]);
    growing("0.3.0/row-visits-retry", 1, &vec![Visit { may_boot_again: true, ..visit }]);
    let (heard, own) = (number(99), number(15));
    let frozen = FrozenRow { at_unix_ms: 8, heard, own, from: "mini-pc-1".into(), thawed: true };
    growing("0.1.0/row-frozen", 1, &frozen);
    let login = LoginRow { id: LoginId([7; 16]), username: "bot".into(), at_unix_ms: 9, by: print };
    growing("0.1.0/row-login", 1, &login);
    let trial = SettingsTrialRow {
        node: manifest().node,
        manifest: number(11),
        previous: StagedSettings::of(&manifest()),
        was_working: true,
        steady_since: Some((InstanceId([4; 8]), 90_000)),
        has_failed: false,
        earlier_faults: None,
    };
    growing("0.3.0/row-held-settings", 1, &trial.previous);
    growing("0.3.0/row-settings-trial", 1, &trial);
    let earlier_faults = Some(vec!["kata-missing".into()]);
    growing("0.5.0/row-settings-trial-faults", 1, &SettingsTrialRow { earlier_faults, ..trial.clone() });
    let baseline = Baseline { number: number(15), is_released: false };
    let standings =
        [Standing::Unheard(baseline), Standing::KeepsManifest { is_shown: true }, Standing::AwaitsTrial];
    let resync = Resync {
        generation: 9,
        has_old_changes: true,
        dropped: vec!["an upgrade was under way".into()],
        backup: Some(baseline),
        ..Resync::default()
    };
    growing("0.5.0/row-resync-standings", 1, &standings);
    growing("0.5.0/row-resync", 1, &resync);
    growing("0.5.0/membership-unconfirmed", 1, &Record { is_unconfirmed: true, ..Record::default() });
    let tried = StagedSettings { modules: vec!["nbd".into()], ..trial.previous.clone() };
    let failed = TriedSettings { node: trial.node, role: manifest().role, previous: trial.previous, tried };
    growing("0.4.0/row-failed-settings", 1, &vec![failed]);
    let option = UpgradeOption {
        k3s: "v1.36.1+k3s1".into(),
        key: "kubelet-arg".into(),
        value: "new=1".into(),
        replaces: vec!["old=1".into()],
    };
    growing("0.4.0/row-upgrade-options", 1, &vec![option]);
    let server = UnansweredServer { key: manifest().key, highest: manifest().number };
    growing("0.4.0/row-unanswered-servers", 1, &vec![server]);
    growing("0.4.0/row-proven-systems", 1, &vec![SystemId { image: Digest([1; 32]), uki: Digest([2; 32]) }]);
    growing("0.4.0/row-settings-retry", 1, &manifest().number);
    growing("0.4.0/row-former-versions", 1, &manifest().versions());
    let former = FormerHardware { row: MachineRow::default(), config: "[cluster]\n".into() };
    growing("0.4.0/row-former-hardware", 1, &former);
    growing("0.4.0/row-dismissed-restarts", 1, &DismissedRestarts { count: 2, until_unix: 3 });
}

#[test]
fn every_key_of_cluster_toml_that_was_applied_once_is_read() {
    let text = include_str!("../../../tests/samples/e636d78/more/cluster.toml");
    muster::config::parse("cluster.toml", text).unwrap();
}

#[test]
fn a_backup_is_read_with_and_without_new_fields() {
    let rows = vec![SavedRow { table: "home".into(), key: "home".into(), value: vec![1, 0x7b, 0x7d] }];
    let content = Content {
        made_unix_ms: 1,
        online: *online().secret.seed(),
        delegation: online().delegation,
        config: "[cluster]\n".into(),
        rows,
    };
    growing("0.1.0/backup", 1, &content);
}

#[test]
fn what_a_reinstall_saves_stays_readable() {
    let from = NodeIdentity { name: "mini-pc-4".parse().unwrap(), role: Role::Worker, address: None };
    let to = NodeIdentity {
        name: "nas".parse().unwrap(),
        role: Role::Server,
        address: "10.77.0.14/24".parse().ok(),
    };
    let former_install = Some(FormerInstall { name: from.name.clone(), before: number(13) });
    growing("0.3.0/row-machine-renamed", 1, &MachineRow { former_install, ..MachineRow::default() });
    let change = Change::new(to.name.clone(), number(13), Work::replace(false));
    let workers = vec![Change { confirmed_disk: "0123456789abcdef".parse().ok(), ..change }];
    growing("0.3.0/membership-confirmed-disk", 2, &Record { workers, ..Record::default() });
    growing("0.3.0/row-held-identities", 1, &vec![IdentityChange { from, to }]);
}

#[test]
fn the_row_of_a_teardown_is_read_with_and_without_new_fields() {
    let key = node_key().public().fingerprint();
    let erase =
        EraseTarget { node: order().node, key, install: number(9), disk: inventory().disks.remove(0) };
    let erasure = ErasureRow {
        target: erase.clone(),
        state: EraseState::Ordered,
        reboot_fence: Some(number(21)),
        reboot_from: Some(InstanceId([4; 8])),
    };
    growing("0.5.0/row-erasure-boot", 1, &erasure);
    let impossible = TeardownWork::Impossible { disk: "disk S1".into(), reason: "it is missing".into() };
    let jobs =
        [TeardownWork::Erase(erase.into()), TeardownWork::Restore, impossible].map(|work| TeardownJob {
            has_earlier_erase: false,
            target: TeardownTarget { node: order().node, key, work },
            fence: number(20),
            is_told: true,
            is_restored: false,
            failure: Some("disk I/O failed".into()),
        });
    growing(
        "0.5.0/teardown-job-earlier-erase",
        1,
        &TeardownJob { has_earlier_erase: true, ..jobs[1].clone() },
    );
    growing("0.4.0/row-teardown", 1, &TeardownRow { phase: TeardownPhase::Running, jobs: jobs.into() });
}

#[test]
fn the_rows_of_kubernetes_manifests_are_read() {
    let digest = Digest([1; 32]);
    let stored = StoredWorkloads {
        listings: [(KEY.into(), vec![ListedFile { name: "data/a.yaml".into(), digest }])].into(),
        files: vec![WorkloadFile {
            name: "data/a.yaml".into(),
            digest,
            namespace: None,
            is_once: false,
            revision: 2,
        }],
        replaced: vec![Digest([3; 32])],
        revision: 2,
    };
    growing("0.4.0/row-workloads", 1, &(stored, PackedText(vec![4, 5])));
}
