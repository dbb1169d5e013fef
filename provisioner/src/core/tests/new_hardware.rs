//! Tests reinstalls on a new disk or machine: what the operator is shown, and which disk is then written.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, TOML};
use crate::api::node::NodeAction;
use crate::api::reinstall::{Reinstall, ReinstallPlan, TargetDisk};
use crate::config::checked::DiskRule;
use crate::machines::disks::plan_of;
use crate::status::reinstalls::find_due_reinstalls;
use muster_protocol::condition::ConditionCode;
use muster_protocol::grant::Action;
use muster_protocol::hello::{Answer, wait};
use muster_protocol::ids::Digest;
use muster_protocol::inventory::Disk;
use muster_protocol::order::Wipe;

impl Servers {
    pub(super) fn reinstall(&mut self, name: &str, ask: &Reinstall) -> Result<ReinstallPlan, String> {
        let world = &mut self.world;
        world
            .core
            .reinstall(world.now, world.person(), &name.parse().unwrap(), ask)
            .map_err(|it| it.to_string())
    }

    pub(super) fn due_reinstalls(&self, text: &str) -> Vec<String> {
        let due = find_due_reinstalls(&self.world.core.sources(), self.world.now, text).unwrap();
        due.iter().map(|it| it.name.to_string()).collect()
    }

    pub(super) fn hint_of(&self, name: &str, code: ConditionCode) -> String {
        self.world.part(name).conditions.find(code).unwrap().hint.clone().unwrap()
    }

    fn plan_disk(&mut self, ask: &Reinstall) -> TargetDisk {
        self.reinstall("w", &Reinstall { dry_run: true, ..ask.clone() }).unwrap().disk
    }
}

fn disk(name: &str, data: Option<&str>) -> Disk {
    let mut disk = Sim::new(1, 1).inventory.disks.remove(0);
    disk.name = name.into();
    disk.id.serial = Some(name.to_uppercase());
    let contents = disk.contents.as_mut().unwrap();
    contents.empty = data.is_none();
    contents.found = data.into_iter().map(Into::into).collect();
    contents.evidence = Digest::of(data.unwrap_or_default().as_bytes());
    disk
}

/// The worker is silent, and its entry names a disk that is gone. It is the last entry of the file.
fn cluster_with_dead_worker(more_keys: &str) -> (Servers, Sim) {
    let (mut servers, worker) = Servers::with_worker();
    servers.world.apply(&format!("{TOML}disk = \"serial:DEAD\"\n{more_keys}"), false).unwrap();
    servers.loses("w");
    (servers, Sim { marker: None, ..worker })
}

/// An undeclared PC waits in the installer. Returns it, and the request that confirms erasing it.
fn discover_windows_pc(servers: &mut Servers) -> (Sim, Reinstall) {
    let mut pc = Sim::new(9, 9);
    pc.inventory.disks = vec![disk("sda", Some("NTFS"))];
    assert_eq!(servers.world.wait_code(&pc), wait::NOT_DECLARED);
    let wipe = plan_of(&pc.inventory.disks[0]);
    let ask = Reinstall { key: Some(pc.fingerprint()), wipe, ..Reinstall::default() };
    (pc, ask)
}

fn on_disk(name: &str) -> Reinstall {
    Reinstall { disk: Some(name.into()), ..Reinstall::default() }
}

#[test]
fn a_new_disk_beside_a_second_one_is_chosen_before_the_node_leaves() {
    let (mut servers, mut worker) = cluster_with_dead_worker("");
    worker.inventory.disks = vec![disk("sda", Some("ext4")), disk("sdb", None)];
    servers.world.hello(&worker);
    assert_eq!(servers.due_reinstalls(""), ["w"]);
    let open = servers.plan_disk(&Reinstall::default());
    assert!(matches!(&open, TargetDisk::Undecided { candidates, .. } if candidates.len() == 2), "{open:?}");
    assert_eq!(servers.plan_disk(&on_disk("serial:SDB")), servers.plan_disk(&on_disk("/dev/sdb")));

    servers.reinstall("w", &on_disk("sdb")).unwrap();
    assert_eq!(servers.world.core.cx.config.machines[3].disk, DiskRule::Serial("SDB".into()));
    servers.drops_the_worker();
    assert_eq!(servers.world.order(&worker).disk, worker.inventory.disks[1].id);
}

#[test]
fn the_disk_that_is_left_is_never_taken_unasked_and_the_hint_chooses_it() {
    let (mut servers, mut worker) = cluster_with_dead_worker("");
    servers.reinstall("w", &Reinstall::default()).unwrap();
    servers.drops_the_worker();
    worker.inventory.disks = vec![disk("sdb", None)];
    let Answer::Wait(told) = servers.world.hello(&worker) else { panic!("it got an order") };
    assert!(told.reason.ends_with("(hint: muster node reinstall w --disk sdb)"), "{}", told.reason);
    assert!(!servers.world.part("w").conditions.has(ConditionCode::ChangeWaits), "it has booted");
    assert!(matches!(servers.plan_disk(&Reinstall::default()), TargetDisk::Undecided { .. }));
    servers.reinstall("w", &on_disk("sdb")).unwrap();
    servers.world.order(&worker);
}

#[test]
fn a_wrong_disk_is_refused_before_anything_changes() {
    let (mut servers, mut worker) = cluster_with_dead_worker("");
    let unread = Disk { contents: None, ..disk("sdc", None) };
    let stick = Disk { removable: true, ..disk("sdd", None) };
    worker.inventory.disks = vec![disk("sda", Some("ext4")), disk("sdb", None), unread, stick];
    let data = muster_protocol::data_disk::DataDisk {
        disk: muster_protocol::data_disk::DiskName::Serial("SDA".into()),
        mount: "/var/mnt/a".into(),
    };
    servers.world.core.cx.config.machines[0].data_disks = vec![data];
    servers.world.hello(&worker);
    let plan = |at: usize| plan_of(&worker.inventory.disks[at]);
    for (ask, why) in [
        (on_disk("sda"), "data disk"),
        (Reinstall { wipe: plan(0), ..Reinstall::default() }, "data disk"),
        (Reinstall { wipe: plan(1), ..on_disk("sda") }, "is not that of sda"),
        (on_disk("sdc"), "is not known"),
        (on_disk("sdd"), "USB"),
        (on_disk("sdz"), "does not name one disk"),
    ] {
        let refused = servers.reinstall("w", &ask).unwrap_err();
        assert!(refused.contains(why) && refused.contains("\nhint: "), "{refused}");
    }
    assert_eq!(servers.world.core.cluster.record().workers, []);
}

#[test]
fn a_pc_with_windows_replaces_a_dead_worker_however_often_the_request_is_repeated() {
    let (mut servers, _dead) = cluster_with_dead_worker("");
    let (mut pc, ask) = discover_windows_pc(&mut servers);
    let shown = servers.plan_disk(&Reinstall { wipe: None, ..ask.clone() });
    let TargetDisk::Chosen { disk, is_confirmed: false } = shown else { panic!("{shown:?}") };
    assert_eq!(disk.data.unwrap(), ["NTFS"]);

    let other_edit = format!("{TOML}labels = {{ a = \"unapplied\" }}");
    servers.reinstall("w", &Reinstall { text: Some(other_edit), ..ask.clone() }).unwrap();
    let expected = TOML.replace(":04", ":09") + "disk = \"serial:SDA\"\n";
    assert_eq!(servers.world.core.cx.config.text, expected);
    servers.reinstall("w", &Reinstall { wipe: None, ..ask.clone() }).unwrap();
    assert_eq!(servers.world.wait_code(&pc), wait::MEMBER_STILL_LISTED);
    servers.restart_provisioner();
    servers.drops_the_worker();

    let order = servers.world.order(&pc);
    assert_eq!(order.wipe, Wipe::Plan(disk.plan));
    pc.install(&servers.world.trust, order.number);
    assert_eq!(servers.world.hello(&pc), Answer::Boot);
    assert!(servers.reinstall("w", &ask).unwrap().is_repeated);
    assert_eq!(servers.world.hello(&pc), Answer::Boot);
}

#[test]
fn data_is_kept_if_it_was_not_confirmed_or_has_changed_or_the_reinstall_was_cancelled() {
    for case in ["not confirmed", "changed", "cancelled", "cancelled after the order"] {
        let (mut servers, _dead) = cluster_with_dead_worker("");
        let (mut pc, confirmed) = discover_windows_pc(&mut servers);
        let wipe = confirmed.wipe.filter(|_| case != "not confirmed");
        servers.reinstall("w", &Reinstall { wipe, ..confirmed }).unwrap();
        servers.drops_the_worker();
        if case == "cancelled after the order" {
            servers.world.order(&pc);
        }
        if case == "changed" {
            pc.inventory.disks = vec![disk("sda", Some("NTFS, with new files"))];
        } else if case.starts_with("cancelled") {
            servers.order("w", &ask(NodeAction::Cancel)).unwrap();
        }
        assert_eq!(servers.world.wait_code(&pc), wait::DISK_NOT_EMPTY, "{case}");
    }
}

#[test]
fn a_cancel_restores_the_entry_as_it_was_written() {
    for text in [TOML.into(), TOML.replace('\n', "\r\n"), format!("{TOML}disk = 'serial:DEAD' # the old one")]
    {
        let (mut servers, _dead) = Servers::with_worker();
        servers.world.apply(&text, false).unwrap();
        servers.loses("w");
        let (mut pc, confirmed) = discover_windows_pc(&mut servers);
        pc.inventory.disks.push(disk("sdb", None));
        servers.world.hello(&pc);
        servers.reinstall("w", &confirmed).unwrap();
        assert!(servers.world.core.cx.config.text.contains("serial:SDA"));
        let notes = servers.order("w", &ask(NodeAction::Cancel)).unwrap().steps;
        assert!(notes.concat().contains("muster config pull"), "{notes:?}");
        servers.restart_provisioner();
        assert_eq!(servers.world.core.cx.config.text, text);
    }
}

#[test]
fn a_new_pc_replaces_neither_a_running_node_nor_a_server_that_the_quorum_needs() {
    let (mut servers, worker) = Servers::with_worker();
    servers.worker(&worker, 1, false);
    let (pc, ask) = discover_windows_pc(&mut servers);
    assert!(servers.reinstall("w", &ask).unwrap_err().contains("is still running"));
    assert!(servers.reinstall("s1", &ask).unwrap_err().contains("repair the other servers"));
    assert_eq!(servers.world.wait_code(&pc), wait::NOT_DECLARED);
}

#[test]
fn a_machine_with_the_declared_mac_shows_its_disk_and_brings_its_serial_number() {
    let (mut servers, _dead) = cluster_with_dead_worker("serial = \"OLD\"");
    let mut board = Sim::new(9, 4);
    board.inventory.dmi.serial = Some("NEW".into());
    assert_eq!(servers.world.wait_code(&board), wait::OTHER_KEY);
    assert_eq!(servers.due_reinstalls(""), ["w"]);
    let plan = servers
        .reinstall("w", &Reinstall { key: Some(board.fingerprint()), ..Reinstall::default() })
        .unwrap();
    assert!(matches!(plan.disk, TargetDisk::Chosen { .. }) && plan.hardware.macs.is_none(), "{plan:?}");
    servers.drops_the_worker();
    servers.world.order(&board);
}

#[test]
fn another_disk_is_refused_while_the_install_runs() {
    let (mut servers, mut worker) = cluster_with_dead_worker("");
    worker.inventory.disks = vec![disk("sda", Some("ext4")), disk("sdb", None)];
    servers.world.hello(&worker);
    servers.reinstall("w", &on_disk("sdb")).unwrap();
    servers.drops_the_worker();
    servers.world.order(&worker);
    assert!(servers.reinstall("w", &on_disk("sdb")).unwrap().is_repeated);
    for other in
        [on_disk("sda"), Reinstall { wipe: plan_of(&worker.inventory.disks[0]), ..Reinstall::default() }]
    {
        assert!(servers.reinstall("w", &other).unwrap_err().contains("on another disk"));
    }
}

#[test]
fn a_return_to_the_installed_disk_ends_the_order_for_another_one() {
    let (mut servers, mut worker) = Servers::with_worker();
    servers.loses("w");
    worker.inventory.disks.push(disk("sdb", None));
    servers.world.hello(&worker);
    servers
        .reinstall("w", &Reinstall { wipe: plan_of(&worker.inventory.disks[1]), ..on_disk("sdb") })
        .unwrap();
    servers.drops_the_worker();
    assert_eq!(servers.world.order(&worker).disk, worker.inventory.disks[1].id);
    servers.loses("w");
    servers.reinstall("w", &on_disk(&worker.inventory.disks[0].name)).unwrap();
    assert_eq!(servers.world.order(&worker).disk, worker.inventory.disks[0].id);
}

#[test]
fn an_old_disk_that_returns_in_place_of_the_confirmed_one_is_stopped_and_not_restarted() {
    let (mut servers, old) = Servers::with_worker();
    servers.loses("w");
    let mut new = Sim::new(4, 4);
    new.inventory.disks = vec![disk("sdb", Some("NTFS"))];
    servers.world.hello(&new);
    servers
        .reinstall("w", &Reinstall { wipe: plan_of(&new.inventory.disks[0]), ..Reinstall::default() })
        .unwrap();
    servers.drops_the_worker();

    assert_eq!(servers.world.hello(&old), Answer::Boot);
    let mut commands = Vec::new();
    for sequence in 2..8 {
        commands.extend(servers.worker(&old, sequence, !commands.is_empty()));
        servers.world.tick_after(100);
    }
    assert!(
        !commands.is_empty() && commands.iter().all(|(_, action)| *action == Action::StopK3s),
        "{commands:?}"
    );
    let shown = format!("{:?}", servers.world.part("w"));
    assert!(shown.contains("it booted its old OS again"), "{shown}");
    assert_eq!(servers.world.order(&new).disk, new.inventory.disks[0].id);
}

#[test]
fn no_replacement_is_offered_before_the_node_had_time_to_report() {
    let (mut servers, _running) = Servers::with_worker();
    servers.world = servers.world.restart();
    servers.world.now.mono_ms = 0;
    assert_eq!(servers.world.wait_code(&Sim::new(9, 4)), wait::OTHER_KEY);
    assert!(servers.due_reinstalls("").is_empty());
}

fn add_partition(worker: &mut Sim, number: u8) {
    let disk = &mut worker.inventory.disks[0];
    disk.contents = None;
    disk.marker_order = worker.marker.map(|marker| marker.order);
    disk.changed_partitions.push(format!("added partition {number} (8 MiB)"));
}

fn hinted_wipe(text: &str) -> Reinstall {
    let (_, plan) = text.split_once("--wipe ").unwrap();
    Reinstall { wipe: Some(plan[..16].parse().unwrap()), ..Reinstall::default() }
}

#[test]
fn an_added_partition_is_confirmed_before_the_node_leaves() {
    let (mut servers, mut worker) = Servers::with_worker();
    add_partition(&mut worker, 5);
    assert_eq!(servers.world.hello(&worker), Answer::Boot);
    servers.loses("w");
    let shown = servers.plan_disk(&Reinstall::default());
    let TargetDisk::Chosen { disk, is_confirmed: false } = shown else { panic!("{shown:?}") };
    assert!(disk.data.unwrap().concat().contains("partition 5"));
    let refused = servers.reinstall("w", &Reinstall::default()).unwrap_err();
    assert_eq!(servers.world.core.cluster.record().workers, []);

    servers.reinstall("w", &hinted_wipe(&refused)).unwrap();
    // A repeated command keeps the confirmation.
    servers.reinstall("w", &Reinstall::default()).unwrap();
    servers.drops_the_worker();
    let order = servers.world.order(&worker);
    assert_eq!((order.wipe, order.replaces), (Wipe::Plan(disk.plan), worker.marker.map(|it| it.order)));
    worker.inventory.disks[0].changed_partitions.clear();
    worker.install(&servers.world.trust, order.number);
    assert_eq!(servers.world.hello(&worker), Answer::Boot);
}

#[test]
fn a_partition_that_was_added_since_the_question_stops_the_reinstall_until_it_is_confirmed() {
    let (mut servers, mut worker) = Servers::with_worker();
    servers.loses("w");
    servers.reinstall("w", &Reinstall::default()).unwrap();
    servers.drops_the_worker();
    for number in [5, 6] {
        add_partition(&mut worker, number);
        assert!(matches!(servers.world.hello(&worker), Answer::Boot));
        servers.worker(&worker, number.into(), true);
        servers.world.tick_after(100);
        let shown = servers.world.part("w").conditions.most_relevant().unwrap().to_string();
        assert!(shown.contains(&format!("partition {number}")), "{shown}");
        assert!(!servers.reinstall("w", &hinted_wipe(&shown)).unwrap().is_repeated);
    }
    assert!(matches!(servers.world.order(&worker).wipe, Wipe::Plan(_)));
}
