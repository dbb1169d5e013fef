//! Tests admission, orders and freezing, with simulated machines.

use super::sim::{Sim, World};
use crate::cluster::controller::Request;
use crate::core::operator::OperatorError;
use crate::machines::error::MachineError;
use crate::store::events;
use muster_protocol::class::{Class, DmiRule};
use muster_protocol::hello::{Answer, HighestSeen, wait};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::inventory::PciDevice;
use muster_protocol::status::State;
use muster_protocol::sync::{ClaimAnswer, Report};

fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

#[test]
fn a_declared_machine_waits_for_approval_and_is_ordered_after_it() {
    let mut world = World::new().with_artifacts();
    let machine = Sim::new(1, 1);
    assert_eq!(world.wait_code(&machine), wait::NOT_ADMITTED);
    world.approve("s1", &machine, false).unwrap();
    let order = world.order(&machine);
    assert_eq!((order.node, order.key), (name("s1"), machine.fingerprint()));
    assert_eq!(order.disk, machine.inventory.disks[0].id);
}

#[test]
fn an_order_tells_a_machine_the_class_that_only_a_rule_of_the_operator_gives() {
    let mut world = World::ready();
    let mut machine = Sim::new(1, 1);
    let gpu = PciDevice { slot: "0000:01:00.0".into(), vendor: 0x10de, device: 0x2786, class: 0x03_0000 };
    machine.inventory.pci.push(gpu);
    machine.inventory.dmi.vendor = Some("ASUSTeK COMPUTER INC.".into());
    machine.inventory.dmi.product = Some("NUC14SRK".into());
    assert_eq!(world.wait_code(&machine), wait::WRONG_CLASS);
    let (vendor, product) = ("ASUSTeK COMPUTER INC.".into(), "NUC".into());
    world.core.cx.config.hardware.push(DmiRule { class: Class::MiniPc, vendor, product });
    let order = world.order(&machine);
    assert_eq!((order.class, order.detected), (Class::MiniPc, Some(Class::MiniPc)));
    assert_eq!(world.order(&Sim::new(2, 2)).detected, None, "it finds its class by itself");
}

#[test]
fn a_hello_with_thousands_of_network_cards_is_answered_in_few_words() {
    let mut world = World::new();
    let mut machine = Sim::new(1, 99);
    machine.inventory.nics = vec![machine.inventory.nics[0].clone(); 10_000];
    let Answer::Wait(told) = world.hello(&machine) else { panic!() };
    assert!(told.reason.len() < 10_000, "{} bytes", told.reason.len());
}

#[test]
fn a_key_that_never_asked_cannot_be_approved() {
    let mut world = World::new();
    let machine = Sim::new(9, 1);
    assert!(matches!(world.approve("s1", &machine, false), Err(MachineError::NoSuchKey { .. })));
    assert!(matches!(world.approve("nobody", &machine, false), Err(MachineError::NoSuchMachine(_))));
}

#[test]
fn in_a_window_the_first_key_of_each_machine_is_taken_and_a_second_gets_nothing() {
    let mut world = World::ready();
    let (first, mut second) = (Sim::new(1, 1), Sim::new(2, 1));
    let order = world.order(&first);
    second.inventory.disks[0].id = first.inventory.disks[0].id.clone();
    assert_eq!(world.wait_code(&second), wait::OTHER_KEY);
    assert!(matches!(world.claim(&second, &order), ClaimAnswer::Refused { .. }));
    let mut request = second.request("s1", 1);
    request.clock_nonce = Some([1; 16]);
    let reply = world.sync(&second, &request);
    assert!(
        reply.manifest.is_none() && reply.roster.is_none() && reply.clock.is_none() && reply.boxes.is_empty()
    );
}

#[test]
fn a_closed_or_expired_window_takes_nobody() {
    let mut world = World::new();
    world.open_window();
    world.core.close_window(world.now, world.person()).unwrap();
    assert_eq!(world.wait_code(&Sim::new(1, 1)), wait::NOT_ADMITTED);
    world.open_window();
    world.pass(31 * 60_000);
    assert_eq!(world.wait_code(&Sim::new(1, 1)), wait::NOT_ADMITTED);
    assert!(matches!(world.core.close_window(world.now, world.person()), Err(MachineError::NoWindow)));
}

#[test]
fn a_clock_that_steps_back_opens_no_window_again() {
    let mut world = World::new();
    world.open_window();
    world.pass(31 * 60_000);
    world.now.unix_ms -= 40 * 60_000;
    assert_eq!(world.wait_code(&Sim::new(1, 1)), wait::NOT_ADMITTED);
    // After a restart, the window counts only if the clock is right.
    world.open_window();
    let mut world = world.restart();
    world.now.clock = false;
    assert_eq!(world.wait_code(&Sim::new(1, 1)), wait::NOT_ADMITTED);
    world.now.clock = true;
    assert_ne!(world.wait_code(&Sim::new(1, 1)), wait::NOT_ADMITTED);
}

#[test]
fn a_second_key_for_an_admitted_machine_warns_and_stops_nothing() {
    let mut world = World::ready();
    let (admitted, stranger) = (Sim::new(1, 1), Sim::new(2, 1));
    let order = world.order(&admitted);
    for _ in 0..3 {
        assert_eq!(world.wait_code(&stranger), wait::OTHER_KEY);
        assert_eq!(world.order(&admitted), order);
    }
    assert!(matches!(world.claim(&admitted, &order), ClaimAnswer::Held { .. }));
    let reasons = |world: &World| world.part("s1").reasons.join(", ");
    let print = stranger.fingerprint().to_string();
    assert!(reasons(&world).contains(&print), "{}", reasons(&world));
    world.pass(200_000);
    assert!(!reasons(&world).contains(&print), "it went away");
}

#[test]
fn ten_claims_of_one_order_hold_it_once_and_ten_other_keys_get_nothing() {
    let mut world = World::ready();
    let machine = Sim::new(1, 1);
    let order = world.order(&machine);
    for seed in 10..20 {
        let mut other = machine.clone();
        other.key = Sim::new(seed, 1).key;
        assert!(matches!(world.claim(&other, &order), ClaimAnswer::Refused { .. }));
    }
    let answers: Vec<ClaimAnswer> = (0..10).map(|_| world.claim(&machine, &order)).collect();
    assert!(answers.iter().all(|answer| matches!(answer, ClaimAnswer::Held { .. }) && *answer == answers[0]));
    assert_eq!(world.events_with("s1", "install started"), 1);
}

#[test]
fn a_claim_for_another_disk_is_refused() {
    let mut world = World::ready();
    let machine = Sim::new(1, 1);
    let mut order = world.order(&machine);
    order.disk.serial = Some("OTHER".into());
    assert!(matches!(world.claim(&machine, &order), ClaimAnswer::Refused { .. }));
}

#[test]
fn the_same_order_is_given_again_until_the_disk_says_installed() {
    let mut world = World::ready();
    let mut machine = Sim::new(1, 1);
    let order = world.order(&machine);
    assert!(matches!(world.claim(&machine, &order), ClaimAnswer::Held { .. }));
    assert_eq!(world.order(&machine), order);
    machine.install(&world.trust, order.number);
    assert_eq!(world.hello(&machine), Answer::Boot);
    assert_eq!(world.hello(&machine), Answer::Boot);
    assert!(matches!(world.claim(&machine, &order), ClaimAnswer::Refused { .. }), "it is done");
    // Its disk fails and is replaced by an empty one. That does not start a second install by itself.
    machine.marker = None;
    assert_eq!(world.wait_code(&machine), wait::INSTALL_BY_HAND);
}

#[test]
fn what_was_answered_is_remembered_by_a_copy_of_the_file_at_that_moment() {
    let mut world = World::ready();
    let mut machine = Sim::new(1, 1);
    let order = world.order(&machine);
    let mut killed = world.killed_now("after-order");
    let again = killed.hello(world.now, &machine.requester(), &machine.hello()).unwrap();
    let Answer::Install(again) = again else { panic!("{again:?}") };
    assert_eq!(world.verified(&again), order, "the same order with the same number");
    let held = world.claim(&machine, &order);
    let mut killed = world.killed_now("after-claim");
    let claim = muster_protocol::sync::Claim { order: order.number, disk: order.disk.clone() };
    assert_eq!(
        killed.claim(world.now, &machine.requester(), &claim).unwrap(),
        held,
        "the same manifest, too"
    );
    machine.install(&world.trust, order.number);
    let report = Report {
        status: machine.status("s1", 1, State::Installing),
        installed: Some(order.number),
        log: Vec::new(),
    };
    world.core.report(world.now, &machine.requester(), &report).unwrap();
    let mut killed = world.killed_now("after-installed");
    machine.marker = None;
    let Answer::Wait(told) = killed.hello(world.now, &machine.requester(), &machine.hello()).unwrap() else {
        panic!()
    };
    assert_eq!(told.code, wait::INSTALL_BY_HAND, "the order is closed");
}

/// s1 runs, s2 is empty, and the store is a copy from before s1 got its newest roster.
fn with_an_old_copy() -> (World, Sim, Sim) {
    let mut world = World::ready();
    let (mut first, second) = (world.installed(1), Sim::new(2, 2));
    world.hello(&second);
    world.sync(&first, &first.request("s1", 1));
    let old = world.folder().join("old.redb");
    std::fs::copy(world.state.store(), &old).unwrap();
    world.hello(&Sim::new(3, 3));
    let roster = world.sync(&first, &first.request("s1", 2)).roster.unwrap();
    first.seen.roster = world.verified(&roster).version;
    drop(world.core);
    std::fs::copy(&old, world.state.store()).unwrap();
    world.core = super::sim::open(&world.state, &world.trust, &world.state.store());
    (world, first, second)
}

#[test]
fn an_old_copy_of_the_store_freezes_orders_and_cluster_steps() {
    let (mut world, first, second) = with_an_old_copy();
    assert_eq!(world.hello(&first), Answer::Boot, "an installed machine boots all the same");
    assert_eq!(world.wait_code(&second), wait::FROZEN);
    assert!(matches!(world.install("s2", None), Err(OperatorError::Frozen(_))));
    let mut world = world.restart();
    assert_eq!(world.wait_code(&second), wait::FROZEN, "also after a restart");
    for request in [Request::Without(&name("s2")), Request::Abandon(&name("s1")), Request::Unlock] {
        assert!(matches!(world.request(&request), Err(OperatorError::Frozen(_))), "{request:?}");
    }
    let why = world.status().cluster.frozen.unwrap();
    assert!(why.contains("old copy") && why.contains("put the newest copy"), "{why}");
}

#[test]
fn an_operator_ends_the_freeze_and_the_numbers_go_on_above_all_that_were_seen() {
    let (mut world, mut first, second) = with_an_old_copy();
    let person = world.person();
    assert!(matches!(world.core.cluster_thaw(world.now, person), Err(OperatorError::NotFrozen)));
    world.hello(&first);
    assert_eq!(world.wait_code(&second), wait::FROZEN);
    world.core.cluster_thaw(world.now, person).unwrap();
    let number = world.install("s2", None).unwrap();
    assert!(number > first.seen.roster);
    assert!(world.sync(&first, &first.request("s1", 2)).roster.is_some(), "it takes this one");
    // Whatever this node reports from now on.
    first.seen.fence = Number { delegation: 9, generation: 9, n: 9 };
    world.sync(&first, &first.request("s1", 3));
    assert!(matches!(world.hello(&second), Answer::Install(_)));
}

#[test]
fn high_numbers_of_anybody_but_a_server_are_told_once_and_stop_nothing() {
    let mut world = World::ready();
    // A key that is not admitted and claims to be a server, a worker, and one that took a server's place in
    // the window a moment ago.
    world.installed(1);
    let mut liars = [Sim::new(9, 1), world.installed(4), Sim::new(3, 3)];
    world.hello(&liars[2]);
    for liar in &mut liars {
        liar.seen =
            HighestSeen { manifest: Number { delegation: 9, generation: 9, n: 9 }, ..HighestSeen::default() };
        for sequence in 1..=2 {
            world.hello(liar);
            world.sync(liar, &liar.request("s1", sequence));
            assert!(matches!(world.hello(&Sim::new(2, 2)), Answer::Install(_)));
        }
    }
    assert_eq!(world.events_with(events::CLUSTER, "is it an old copy?"), 3);
}

#[test]
fn a_store_deleted_while_machines_are_installed_lets_them_boot_on() {
    let mut world = World::new();
    let mut machine = Sim::new(1, 1);
    let order = Number { delegation: 1, generation: 0, n: 500 };
    machine.install(&world.trust, order);
    assert_eq!(world.hello(&machine), Answer::Boot, "not admitted, nothing known");
    let mut stranger = Sim::new(3, 77);
    stranger.install(&world.trust, order);
    assert_eq!(world.hello(&stranger), Answer::Boot, "not even declared");
}

#[test]
fn a_second_provisioner_stops_orders_until_it_is_gone() {
    let mut world = World::ready();
    world.core.second_provisioner(world.now, std::net::IpAddr::from([10, 77, 0, 9]));
    assert_eq!(world.wait_code(&Sim::new(1, 1)), wait::FROZEN);
    world.pass(11_000);
    assert!(matches!(world.hello(&Sim::new(1, 1)), Answer::Install(_)));
}

#[test]
fn a_disk_with_data_needs_the_plan_id_that_was_shown() {
    let mut world = World::ready();
    let mut machine = Sim::new(1, 1);
    let contents = machine.inventory.disks[0].contents.as_mut().unwrap();
    contents.empty = false;
    contents.found = vec!["ext4".into()];
    assert_eq!(world.wait_code(&machine), wait::DISK_NOT_EMPTY);
    let refused = world.install("s1", None);
    assert!(matches!(refused, Err(OperatorError::Machine(MachineError::Order(_)))));
    let plan = crate::machines::disks::plan_of(&machine.inventory.disks[0]).unwrap();
    world.install("s1", Some(plan)).unwrap();
    let order = world.order(&machine);
    assert_eq!(order.wipe, muster_protocol::order::Wipe::Plan(plan));
}

#[test]
fn an_operators_order_supersedes_a_held_one_with_a_higher_number() {
    let mut world = World::ready();
    let mut machine = Sim::new(1, 1);
    let old = world.order(&machine);
    world.claim(&machine, &old);
    machine.inventory.disks[0].id.serial = Some("NEW".into());
    assert_eq!(world.wait_code(&machine), wait::NO_DISK);
    world.install("s1", None).unwrap();
    let new = world.order(&machine);
    assert!(new.number > old.number);
    let ClaimAnswer::Refused { reason } = world.claim(&machine, &old) else { panic!() };
    assert!(reason.contains("superseded"), "{reason}");
}

#[test]
fn a_lost_key_is_replaced_before_install_and_not_by_accident_after_it() {
    let mut world = World::ready();
    let mut old = Sim::new(1, 1);
    let order = world.order(&old);
    world.pass(60_000);
    let new = Sim::new(2, 1);
    assert_eq!(world.wait_code(&new), wait::OTHER_KEY);
    world.approve("s1", &new, false).unwrap();
    assert!(world.order(&new).number > order.number);
    assert!(matches!(world.claim(&old, &order), ClaimAnswer::Refused { .. }));
    old.key = new.key.clone();
    old.install(&world.trust, order.number);
    world.hello(&old);
    let third = Sim::new(3, 1);
    world.pass(60_000);
    world.hello(&third);
    assert!(matches!(world.approve("s1", &third, false), Err(MachineError::Installed { .. })));
    world.approve("s1", &third, true).unwrap();
}

#[test]
fn a_flood_of_keys_does_not_push_out_one_that_is_alive() {
    let mut world = World::new();
    let machine = Sim::new(1, 1);
    world.hello(&machine);
    for seed in 20..60 {
        world.hello(&Sim::new(seed, 1));
    }
    let is_pending = |world: &World, sim: &Sim| {
        world.part("s1").pending.iter().any(|pending| pending.key == sim.fingerprint().to_string())
    };
    assert_eq!(world.part("s1").pending.len(), 8);
    assert!(is_pending(&world, &machine));
    world.pass(200_000);
    let late = Sim::new(99, 1);
    world.hello(&late);
    assert!(is_pending(&world, &late), "those that went away make room");
}

#[test]
fn a_request_that_fails_changes_neither_the_store_nor_the_controller() {
    let mut world = World::ready();
    let stored = |world: &World| crate::store::dump(&world.view()).unwrap();
    let before = (stored(&world), world.core.cluster.record().clone());
    let failed = world.core.write(world.now, |step| -> Result<(), OperatorError> {
        step.save(None, step.cluster.request(&step.moment()?, &Request::Without(&name("s2")))?)?;
        assert_ne!(*step.cluster.record(), before.1);
        Err(OperatorError::OtherBase)
    });
    assert!(matches!(failed, Err(OperatorError::OtherBase)), "{failed:?}");
    assert_eq!((stored(&world), world.core.cluster.record().clone()), before);
}
