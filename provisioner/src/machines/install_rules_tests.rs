//! Tests the decisions about orders, one fact in each test.

use super::*;
use crate::config;
use muster_protocol::class::Class;
use muster_protocol::ids::Arch;
use muster_protocol::inventory::{Bus, Contents, Cpu, Dmi, Firmware};
use muster_protocol::order::Order;

const CLUSTER: ClusterId = ClusterId([7; 16]);
const KEY: Fingerprint = Fingerprint([1; 10]);
const IMAGE: Digest = Digest([3; 32]);
const NOW: u64 = 1_000;

fn machine(install: &str) -> MachineConfig {
    let text = format!(
        "[cluster]\nname = \"t\"\ntopology = \"single\"\n[provisioner]\ninterface = \"lo\"\n[k3s]\nversion = \"v1.36.3+k3s1\"\n\
         [[machine]]\nname = \"a\"\nclass = \"mini-pc\"\nrole = \"server\"\naddress = \"10.0.0.1/24\"\nmac = [\"02:00:00:00:00:01\"]\ninstall = \"{install}\"\n"
    );
    config::parse("t", &text).unwrap().machines.remove(0)
}

fn disk(serial: &str, empty: bool) -> Disk {
    Disk {
        name: "nvme0n1".into(),
        id: DiskId { wwn: None, serial: Some(serial.into()), path: None, size_bytes: 64 << 30 },
        model: None,
        bus: Bus::Nvme,
        removable: false,
        rotational: false,
        logical_block_bytes: 512,
        marker_order: None,
        changed_partitions: Vec::new(),
        contents: Some(Contents {
            empty,
            evidence: Digest::of(serial.as_bytes()),
            found: if empty { Vec::new() } else { vec!["GPT with 3 partitions".into()] },
            busy: false,
        }),
    }
}

fn inventory(disks: Vec<Disk>) -> Inventory {
    Inventory {
        arch: Arch::X86_64,
        dmi: Dmi::default(),
        cpu: Cpu::default(),
        memory_bytes: 0,
        disks,
        nics: Vec::new(),
        pci: Vec::new(),
        firmware: Firmware { uefi: true, secure_boot: None, variables: true },
        kvm: false,
    }
}

fn still_listed() -> reasons::Wait {
    reasons::Wait::StillListed("a".parse().unwrap(), "b".parse().unwrap())
}

fn number(n: u64) -> Number {
    Number { delegation: 1, generation: 0, n }
}

fn row(n: u64, serial: &str, wipe: Wipe, state: OrderState) -> OrderRow {
    let order = Order {
        number: number(n),
        node: "a".parse().unwrap(),
        key: KEY,
        class: Class::MiniPc,
        detected: None,
        disk: disk(serial, true).id,
        wipe,
        replaces: None,
        former_name: None,
        image: IMAGE,
        uki: IMAGE,
        uki_bytes: 1,
        loader: IMAGE,
        loader_bytes: 1,
        expires_at: NOW + 100,
    };
    OrderRow { order, state, made_unix_ms: 0, by: None }
}

fn held(serial: &str) -> OrderState {
    OrderState::Held { key: KEY, disk: disk(serial, true).id, at_unix_ms: 0 }
}

fn marker(n: u64, installed: bool) -> MarkerSummary {
    MarkerSummary { cluster: CLUSTER, order: number(n), installed, uki: IMAGE, image: IMAGE }
}

struct World {
    machine: MachineConfig,
    inventory: Inventory,
    marker: Option<MarkerSummary>,
    order: Option<OrderRow>,
    image: Result<Digest, Missing>,
    member: Result<(), reasons::Wait>,
    replacement: Option<Replacement>,
}

impl World {
    fn new(install: &str, disks: Vec<Disk>) -> Self {
        Self {
            machine: machine(install),
            inventory: inventory(disks),
            marker: None,
            order: None,
            image: Ok(IMAGE),
            member: Ok(()),
            replacement: None,
        }
    }

    fn situation(&self) -> Situation<'_> {
        Situation {
            cluster: CLUSTER,
            key: KEY,
            machine: &self.machine,
            data_disks: &self.machine.data_disks,
            inventory: &self.inventory,
            marker: self.marker.as_ref(),
            order: self.order.as_ref(),
            image: self.image.as_ref().copied(),
            member: self.member.as_ref().copied(),
            replacement: self.replacement.as_ref(),
            now_unix: NOW,
        }
    }

    fn next(&self) -> NextStep {
        next(&self.situation())
    }

    fn code(&self) -> u16 {
        match self.next() {
            NextStep::Wait(wait) => wait.code,
            other => panic!("{other:?}"),
        }
    }
}

fn plan(serial: &str) -> Wipe {
    Wipe::Plan(disks::plan_of(&disk(serial, false)).unwrap())
}

#[test]
fn an_empty_disk_is_ordered_at_admission() {
    let world = World::new("auto", vec![disk("s", true)]);
    assert_eq!(world.next(), NextStep::Issue { disk: disk("s", true).id, wipe: Wipe::OnlyEmpty });
    assert_eq!(World::new("manual", vec![disk("s", true)]).code(), wait::INSTALL_BY_HAND);
}

#[test]
fn a_disk_with_anything_on_it_waits_for_an_operator_who_saw_the_plan() {
    let world = World::new("auto", vec![disk("s", false)]);
    let NextStep::Wait(wait) = world.next() else { panic!() };
    assert_eq!(wait.code, wait::DISK_NOT_EMPTY);
    let plan = disks::plan_of(&disk("s", false)).unwrap();
    assert!(wait.reason.contains(&format!("--wipe {plan}")), "{}", wait.reason);
}

#[test]
fn an_installed_disk_boots_even_when_nothing_else_is_known() {
    for order in [
        None,
        Some(row(4, "s", Wipe::OnlyEmpty, OrderState::Open)),
        Some(row(4, "s", Wipe::OnlyEmpty, held("s"))),
    ] {
        let mut world = World::new("auto", vec![disk("s", false)]);
        world.marker = Some(marker(4, true));
        world.order = order;
        world.image = Err(Missing::Files);
        assert_eq!(world.next(), NextStep::Boot);
    }
}

#[test]
fn only_a_higher_order_reinstalls_an_installed_disk() {
    let mut world = World::new("auto", vec![disk("s", false)]);
    world.marker = Some(marker(4, true));
    world.order = Some(row(5, "s", plan("s"), OrderState::Open));
    assert_eq!(world.next(), NextStep::Give(number(5)));
    world.member = Err(still_listed());
    assert_eq!(world.next(), NextStep::Boot, "etcd still counts on it");
}

#[test]
fn another_clusters_marker_is_not_ours() {
    let mut world = World::new("auto", vec![disk("s", true)]);
    world.marker = Some(MarkerSummary { cluster: ClusterId([8; 16]), ..marker(4, true) });
    assert_eq!(world.code(), wait::DISK_NOT_EMPTY);
}

#[test]
fn a_server_still_listed_gets_no_order() {
    let mut world = World::new("auto", vec![disk("s", true)]);
    world.member = Err(still_listed());
    assert_eq!(world.code(), wait::MEMBER_STILL_LISTED);
    world.order = Some(row(5, "s", Wipe::OnlyEmpty, held("s")));
    assert_eq!(world.code(), wait::MEMBER_STILL_LISTED);
}

#[test]
fn a_held_order_is_given_again_until_it_is_done() {
    let mut world = World::new("manual", vec![disk("s", false)]);
    world.order = Some(row(5, "s", Wipe::OnlyEmpty, held("s")));
    world.marker = Some(marker(5, false));
    assert_eq!(world.next(), NextStep::Give(number(5)));
    world.image = Err(Missing::Files);
    assert_eq!(world.next(), NextStep::Give(number(5)));
}

#[test]
fn a_held_order_for_a_dead_disk_waits_for_an_operator() {
    let mut world = World::new("auto", vec![disk("new", true)]);
    world.order = Some(row(5, "old", Wipe::OnlyEmpty, held("old")));
    assert_eq!(world.code(), wait::NO_DISK);
    let (chosen, wipe) = on_request(&world.situation(), None).unwrap();
    assert_eq!((chosen, wipe), (disk("new", true).id, Wipe::OnlyEmpty));
}

#[test]
fn a_done_order_is_not_repeated_for_a_blank_disk() {
    let mut world = World::new("auto", vec![disk("s", true)]);
    world.order = Some(row(5, "s", Wipe::OnlyEmpty, OrderState::Done { at_unix_ms: 1 }));
    assert_eq!(world.code(), wait::INSTALL_BY_HAND);
}

#[test]
fn an_installed_disk_that_another_system_took_is_named() {
    let mut world = World::new("auto", vec![disk("s", false)]);
    world.order = Some(row(5, "s", Wipe::OnlyEmpty, OrderState::Done { at_unix_ms: 1 }));
    let NextStep::Wait(wait) = world.next() else { panic!() };
    let named = "nvme0n1 (unknown model, s, 64.0 GiB) now has other data: GPT with 3 partitions";
    assert!(wait.reason.contains(named), "{}", wait.reason);
    assert!(wait.reason.ends_with("(hint: muster node reinstall a)"), "{}", wait.reason);
}

#[test]
fn an_open_order_follows_a_new_image_and_an_exchanged_disk() {
    let mut world = World::new("auto", vec![disk("s", true)]);
    world.order = Some(row(5, "s", Wipe::OnlyEmpty, OrderState::Open));
    assert_eq!(world.next(), NextStep::Give(number(5)));
    world.image = Ok(Digest([4; 32]));
    assert!(matches!(world.next(), NextStep::Issue { .. }));
    world.image = Ok(IMAGE);
    world.inventory = inventory(vec![disk("t", true)]);
    assert_eq!(world.next(), NextStep::Issue { disk: disk("t", true).id, wipe: Wipe::OnlyEmpty });
}

#[test]
fn an_approved_plan_is_void_once_the_disk_changed() {
    let mut world = World::new("manual", vec![disk("s", false)]);
    world.order = Some(row(5, "s", plan("s"), OrderState::Open));
    assert_eq!(world.next(), NextStep::Give(number(5)));
    world.inventory.disks[0].contents.as_mut().unwrap().evidence = Digest([9; 32]);
    assert_eq!(world.code(), wait::DISK_NOT_EMPTY);
}

#[test]
fn an_order_of_a_replaced_key_is_not_given_to_the_new_one() {
    let mut world = World::new("manual", vec![disk("s", true)]);
    let mut other = row(5, "s", Wipe::OnlyEmpty, OrderState::Open);
    other.order.key = Fingerprint([9; 10]);
    world.order = Some(other);
    assert_eq!(world.code(), wait::INSTALL_BY_HAND);
}

#[test]
fn without_an_image_nothing_is_ordered() {
    let mut world = World::new("auto", vec![disk("s", true)]);
    world.image = Err(Missing::Files);
    assert_eq!(world.code(), wait::NO_IMAGE);
    assert!(matches!(on_request(&world.situation(), None), Err(InstallRefused::NoImage { .. })));
}

#[test]
fn a_machine_without_uefi_waits() {
    let mut world = World::new("auto", vec![disk("s", true)]);
    world.inventory.firmware.uefi = false;
    assert_eq!(world.code(), wait::NO_UEFI);
}

#[test]
fn a_claim_takes_an_open_order_once_and_is_answered_again() {
    let id = disk("s", true).id;
    let ask = |row: &OrderRow, key, disk: &DiskId| claim(row.order.number, Some(row), key, disk, NOW);
    let open = row(5, "s", Wipe::OnlyEmpty, OrderState::Open);
    assert_eq!(ask(&open, KEY, &id), Ok(ClaimOutcome::Take));
    assert_eq!(ask(&open, Fingerprint([9; 10]), &id), Err(ClaimRefused::OtherKey(number(5))));
    assert_eq!(ask(&open, KEY, &disk("t", true).id), Err(ClaimRefused::OtherDisk(number(5))));
    assert_eq!(ask(&row(5, "s", Wipe::OnlyEmpty, held("s")), KEY, &id), Ok(ClaimOutcome::Again));
    let done = row(5, "s", Wipe::OnlyEmpty, OrderState::Done { at_unix_ms: 0 });
    assert_eq!(ask(&done, KEY, &id), Err(ClaimRefused::Done(number(5))));
    let old = row(5, "s", Wipe::OnlyEmpty, OrderState::Superseded { by: number(6) });
    assert_eq!(ask(&old, KEY, &id), Err(ClaimRefused::Superseded(number(5), number(6))));
    assert_eq!(claim(number(8), None, KEY, &id, NOW), Err(ClaimRefused::Unknown(number(8))));
    assert_eq!(claim(number(5), Some(&open), KEY, &id, NOW + 100), Err(ClaimRefused::Expired(number(5))));
}

#[test]
fn a_replaced_machine_is_installed_once_on_its_old_disk() {
    let mut world = World::new("manual", vec![disk("s", false)]);
    world.inventory.disks[0].contents = None;
    world.marker = Some(marker(4, true));
    world.order = Some(row(4, "s", Wipe::OnlyEmpty, OrderState::Done { at_unix_ms: 1 }));
    assert_eq!(world.next(), NextStep::Boot);
    let id = disk("s", false).id;
    world.replacement =
        Some(Replacement { fence: number(6), disk: Some(id.clone()), ..Replacement::default() });
    assert_eq!(world.next(), NextStep::Reinstall { disk: id, replaces: number(4), wipe: Wipe::OnlyEmpty });
    world.member = Err(still_listed());
    assert_eq!(world.code(), wait::MEMBER_STILL_LISTED, "etcd still counts on it");
    world.member = Ok(());
    // The order that the replacement has made.
    world.order = Some(row(7, "s", Wipe::OnlyEmpty, OrderState::Open));
    assert_eq!(world.next(), NextStep::Give(number(7)));
    world.order = Some(row(7, "s", Wipe::OnlyEmpty, OrderState::Done { at_unix_ms: 2 }));
    world.marker = Some(marker(7, true));
    assert_eq!(world.next(), NextStep::Boot, "once");
    world.inventory = inventory(vec![disk("t", true)]);
    world.marker = None;
    assert_eq!(world.code(), wait::INSTALL_BY_HAND, "also when it loses that disk again");
}

#[test]
fn an_order_ends_with_the_replacement_that_it_was_for() {
    let mut world = World::new("auto", vec![disk("s", false)]);
    world.marker = Some(marker(4, true));
    let id = disk("s", false).id;
    for state in [OrderState::Open, held("s")] {
        let mut order = row(7, "s", Wipe::OnlyEmpty, state);
        order.order.replaces = Some(number(4));
        world.order = Some(order);
        world.replacement =
            Some(Replacement { fence: number(6), disk: Some(id.clone()), ..Replacement::default() });
        assert_eq!(world.next(), NextStep::Give(number(7)));
        world.replacement = None;
        assert_eq!(world.next(), NextStep::Boot, "it was cancelled, and the machine has run since");
        world.replacement =
            Some(Replacement { fence: number(8), disk: Some(id.clone()), ..Replacement::default() });
        assert_eq!(
            world.next(),
            NextStep::Reinstall { disk: id.clone(), replaces: number(4), wipe: Wipe::OnlyEmpty }
        );
    }
}

#[test]
fn a_replaced_machine_is_installed_on_its_new_disk_if_that_is_empty() {
    let mut world = World::new("manual", vec![disk("new", true)]);
    world.order = Some(row(4, "s", Wipe::OnlyEmpty, OrderState::Done { at_unix_ms: 1 }));
    assert_eq!(world.code(), wait::INSTALL_BY_HAND);
    world.replacement = Some(Replacement { fence: number(6), disk: None, ..Replacement::default() });
    assert_eq!(world.next(), NextStep::Issue { disk: disk("new", true).id, wipe: Wipe::OnlyEmpty });
    world.inventory = inventory(vec![disk("new", false)]);
    assert_eq!(world.code(), wait::DISK_NOT_EMPTY);
}
