//! Old things return: a replaced machine, a clone, or an older `cluster.toml`.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::{Sim, TOML, World};
use crate::api::erase::EraseNode;
use crate::api::node::NodeAction;
use crate::api::reinstall::Reinstall;
use crate::store::rows::{APPLIED, AppliedRow};
use muster_protocol::capability::Capabilities;
use muster_protocol::condition::ConditionCode;
use muster_protocol::grant::{Action, Command};
use muster_protocol::hello::{Answer, wait};

fn running_worker() -> (Servers, Sim) {
    let (mut servers, mut worker) = Servers::with_worker();
    servers.world.core.close_window(servers.world.now, servers.world.person()).unwrap();
    worker.capabilities = Some(Capabilities::current());
    worker.inventory.disks[0].marker_order = worker.marker.map(|marker| marker.order);
    report_boots(&mut servers.world, &worker, &[1]);
    (servers, worker)
}

/// The node service reports once from each of these boots. Returns the commands that it gets.
fn report_boots(world: &mut World, machine: &Sim, boots: &[u8]) -> Vec<Command> {
    let mut commands = Vec::new();
    for boot in boots {
        let mut request = machine.request("w", world.now.mono_ms);
        request.status.capabilities.clone_from(&machine.capabilities);
        request.status.boot.0 = [*boot; 8];
        let reply = world.sync(machine, &request);
        commands.extend(reply.commands.iter().map(|command| world.verified(command)));
    }
    commands
}

/// A PC with this MAC address has replaced the worker. Returns the old machine.
fn replaced_worker(mac: u8) -> (Servers, Sim) {
    let (mut servers, old) = running_worker();
    servers.loses("w");
    let mut new = Sim::new(9, mac);
    servers.world.hello(&new);
    servers.reinstall("w", &Reinstall { key: Some(new.fingerprint()), ..Reinstall::default() }).unwrap();
    servers.drops_the_worker();
    assert_eq!(servers.world.hello(&old), Answer::Boot, "its successor is not installed yet");
    let order = servers.world.order(&new);
    new.install(&servers.world.trust, order.number);
    servers.world.hello(&new);
    servers.nodes = vec!["s1", "w"];
    servers.lost.clear();
    for _ in 0..3 {
        report_boots(&mut servers.world, &new, &[2]);
        while servers.does().is_some() {}
    }
    (servers, old)
}

/// Boots the machine, which must get a removal notice. Returns it as it asks from then on.
fn set_aside(world: &mut World, old: &Sim) -> Sim {
    let answer = world.hello(old);
    assert!(matches!(answer, Answer::Removed(_)), "{answer:?}");
    let waiting = Sim { marker: None, ..old.clone() };
    assert_eq!(world.wait_code(&waiting), wait::NOT_DECLARED);
    waiting
}

fn open_discovery(world: &mut World) {
    let by = world.person();
    world.core.discovery.open(&world.core.cx.store, world.now, by, 30).unwrap();
}

fn retirement_warning(world: &World) -> Option<String> {
    world.status().cluster.conditions.find(ConditionCode::RetiredMachine).map(ToString::to_string)
}

#[test]
fn a_replaced_machine_stays_in_its_boot_image_before_during_and_after_a_discovery_window() {
    let (Servers { mut world, .. }, old) = replaced_worker(9);
    let waiting = set_aside(&mut world, &old);
    assert_eq!(world.status().discovery.waiting, 0);
    open_discovery(&mut world);
    set_aside(&mut world, &old);
    assert_eq!(world.status().discovery.waiting, 1, "it can be added under another name");
    world.core.close_discovery(world.now, world.person()).unwrap();
    assert_eq!(world.wait_code(&waiting), wait::NOT_DECLARED, "it is not dismissed into its old system");
    assert_eq!(world.status().discovery.waiting, 0);

    let warning = retirement_warning(&world).unwrap();
    assert!(warning.contains("retired") && warning.contains("hint: turn it off"), "{warning}");
    world.pass(120_000);
    assert_eq!(retirement_warning(&world), None);
}

#[test]
fn no_hint_offers_a_replaced_machine_as_the_replacement() {
    // In the second case, the NIC or a VM's MAC address is the same.
    for mac in [9, 4] {
        let (mut servers, old) = replaced_worker(mac);
        servers.loses("w");
        open_discovery(&mut servers.world);
        report_boots(&mut servers.world, &old, &[3]);
        let told = servers.world.hello(&Sim { marker: None, ..old.clone() });
        let said = format!("{told:?} {:?}", servers.world.part("w").conditions);
        assert!(!said.contains(&format!("reinstall w --key {}", old.fingerprint())), "{said}");
        assert!(said.contains("check its power"), "{said}");
        assert!(servers.due_reinstalls("").is_empty());
        let deliberate = Reinstall { key: Some(old.fingerprint()), ..Reinstall::default() };
        servers.reinstall("w", &deliberate).unwrap();
        assert_eq!(retirement_warning(&servers.world), None);
    }
}

#[test]
fn a_replaced_machine_that_has_started_its_system_is_sent_to_its_boot_image_once() {
    let (Servers { mut world, .. }, mut old) = replaced_worker(9);
    for _ in 0..2 {
        let command = report_boots(&mut world, &old, &[3]).pop().expect("it keeps the address");
        assert_eq!((command.key, command.action), (old.fingerprint(), Action::Reboot { reinstall: true }));
        assert!(command.fence > old.seen.fence);
        old.seen.fence = command.fence;
        assert_eq!(report_boots(&mut world, &old, &[4]), [], "a restart that did not help is not repeated");
        assert!(retirement_warning(&world).unwrap().contains("runs its old system"));
        set_aside(&mut world, &old);
    }
    old.capabilities = None;
    assert_eq!(report_boots(&mut world, &old, &[5]), [], "that agent would only boot again");
}

#[test]
fn only_a_retired_machine_is_erased_by_its_key_and_only_on_the_confirmed_disk() {
    let (Servers { mut world, .. }, mut old) = replaced_worker(9);
    let erase = |world: &mut World, machine: &Sim, confirmed| {
        let ask = EraseNode { confirmed, force: false };
        world
            .core
            .erase_retired(world.now, world.person(), machine.fingerprint(), &ask)
            .map(|plan| plan.target)
    };
    assert!(erase(&mut world, &old, None).is_err(), "it does not wait in its boot image");
    set_aside(&mut world, &old);
    assert!(erase(&mut world, &Sim::new(9, 9), None).is_err(), "that is its successor");
    let outdated = erase(&mut world, &old, None).unwrap();
    old.inventory.disks[0].id.size_bytes *= 2;
    let waiting = set_aside(&mut world, &old);
    assert!(erase(&mut world, &old, Some(outdated)).is_err());

    let target = erase(&mut world, &old, None).unwrap();
    erase(&mut world, &old, Some(target)).unwrap();
    let Answer::Erase(order) = world.hello(&waiting) else { panic!("no order") };
    let order = world.verified(&order);
    assert_eq!((order.key, &order.disk), (old.fingerprint(), &old.inventory.disks[0].id));
    assert_eq!(retirement_warning(&world), None);
}

#[test]
fn a_removed_machine_is_retired_once_another_node_has_its_address() {
    let (mut servers, old) = running_worker();
    servers.order("w", &ask(NodeAction::Remove)).unwrap();
    servers.loses("w");
    servers.drops_the_worker();
    let mut world = servers.world;
    let text = TOML.replace("\"w\"", "\"nas\"").replace("00:04", "00:09");
    world.apply(&format!("{text}address = \"{}/24\"\n", old.requester().address), false).unwrap();
    assert_eq!(world.hello(&old), Answer::Boot);
    world.open_window();
    world.installed(9);
    set_aside(&mut world, &old);
}

#[test]
fn a_running_clone_of_a_node_is_reported() {
    let (Servers { mut world, .. }, worker) = running_worker();
    let is_reported = |world: &World| world.part("w").conditions.has(ConditionCode::Cloned);
    // A VM's clone has its disk and its EFI variables, but a new MAC address.
    let mut clone = worker.clone();
    clone.inventory.nics[0].mac.0[5] = 99;
    assert_eq!(world.hello(&clone), Answer::Boot);
    for _ in 0..3 {
        for (machine, n) in [(&worker, 100), (&clone, 101)] {
            let mut request = machine.request("w", world.pass(5000).mono_ms);
            request.status.boot.0 = [n; 8];
            let mut from = machine.requester();
            from.address = [10, 77, 0, n].into();
            world.core.sync(world.now, &from, &request).unwrap();
        }
    }
    assert!(is_reported(&world), "two machines report as w in turns");
    assert!(world.part("w").conditions.to_lines().concat().contains("10.77.0.100 and 10.77.0.101"));
    world.pass(61_000);
    report_boots(&mut world, &worker, &[101]);
    assert!(!is_reported(&world), "one of them is off");
}

#[test]
fn reboots_a_late_report_and_a_restored_snapshot_are_no_clone() {
    for boots in [[2, 3, 4, 5, 6], [2, 1, 2, 2, 2], [2, 2, 1, 1, 1]] {
        let (Servers { mut world, .. }, worker) = running_worker();
        report_boots(&mut world, &worker, &boots);
        assert!(!world.part("w").conditions.has(ConditionCode::Cloned), "{boots:?}");
    }
}

const IN_TURNS: [u8; 6] = [1, 2, 1, 2, 1, 2];

#[test]
fn a_reinstall_or_erase_of_a_cloned_node_is_refused() {
    let (mut servers, worker) = running_worker();
    report_boots(&mut servers.world, &worker, &IN_TURNS);
    let world = &mut servers.world;
    let erase =
        world.core.erase_node(world.now, world.person(), &"w".parse().unwrap(), &EraseNode::default());
    for refusal in [
        erase.unwrap_err().to_string(),
        servers.reinstall("w", &Reinstall::default()).unwrap_err(),
        servers.order("w", &ask(NodeAction::Reinstall)).unwrap_err().to_string(),
    ] {
        assert!(refusal.contains("clone"), "{refusal}");
    }
}

#[test]
fn an_earlier_reinstall_or_erase_waits_until_the_clone_is_off() {
    for is_erase in [false, true] {
        let (mut servers, worker) = running_worker();
        if is_erase {
            let world = &mut servers.world;
            let by = world.person();
            let mut erase = |confirmed| {
                let ask = EraseNode { confirmed, ..EraseNode::default() };
                world.core.erase_node(world.now, by, &"w".parse().unwrap(), &ask).unwrap().target
            };
            let target = erase(None);
            erase(Some(target));
        } else {
            servers.reinstall("w", &Reinstall::default()).unwrap();
        }
        servers.loses("w");
        servers.drops_the_worker();
        report_boots(&mut servers.world, &worker, &IN_TURNS);
        servers.world.tick_after(100);
        let commands = report_boots(&mut servers.world, &worker, &IN_TURNS);
        assert!(commands.iter().all(|it| it.action != Action::Reboot { reinstall: true }), "{commands:?}");
        assert_eq!(servers.world.hello(&worker), Answer::Boot);
        servers.world.pass(61_000);
        servers.first_is_well();
        let answer = servers.world.hello(&worker);
        assert!(matches!(answer, Answer::Install(_) | Answer::Erase(_)), "{answer:?}");
    }
}

#[test]
fn a_file_that_lacks_a_later_node_is_older_until_that_node_is_removed() {
    let (mut servers, _) = running_worker();
    let without = TOML.rsplit_once("[[machine]]").unwrap().0;
    let world = &mut servers.world;
    let first = AppliedRow { text: without.into(), at_unix_ms: 1, by: None };
    world.core.cx.store.write(|tx| tx.put(APPLIED, "config", &first)).unwrap();
    world.apply(TOML, false).unwrap();
    let is_older = |world: &mut World, text: &str| {
        world.core.compare(world.now, world.person(), text.into()).unwrap().older.is_some()
    };
    assert!(is_older(world, &format!("# a new comment\n{without}")));
    assert!(!is_older(world, &format!("{TOML}labels = {{ a = 'b', c = 'd' }}")), "these are new edits");
    servers.order("w", &ask(NodeAction::Remove)).unwrap();
    servers.loses("w");
    servers.drops_the_worker();
    assert!(!is_older(&mut servers.world, without));
}
