use super::*;
use crate::testing::{Cluster, Newer, a_marker, a_slot, online_key};
use muster_protocol::hello::Wait;
use muster_protocol::ids::{ClusterId, Digest};
use muster_protocol::inventory::DiskId;
use muster_protocol::keys::SecretKey;
use muster_protocol::marker::Slot;
use muster_protocol::order::Wipe;
use muster_protocol::signed::Statement;
use proptest::prelude::*;

const CLUSTER: ClusterId = ClusterId([9; 16]);
const KEY: Fingerprint = Fingerprint([7; 10]);
const KERNEL: &str = "6.12.48+deb13-amd64";

fn trust() -> Trust {
    let root = SecretKey::from_seed([1; 32]).public();
    Trust { cluster: CLUSTER, cluster_name: "test".into(), root: root.verify, recovery: root, build_epoch: 0 }
}

fn order(n: u64) -> Order {
    Order {
        number: Cluster::number(n),
        node: "mini-pc-1".parse().unwrap(),
        key: KEY,
        class: Class::MiniPc,
        detected: None,
        disk: DiskId { wwn: None, serial: Some("x".into()), path: None, size_bytes: 1 },
        wipe: Wipe::OnlyEmpty,
        replaces: None,
        former_name: None,
        image: Digest([0; 32]),
        uki: Digest([0; 32]),
        uki_bytes: 0,
        loader: Digest([0; 32]),
        loader_bytes: 0,
        expires_at: 100,
    }
}

fn signed(order: &Order, root: u8) -> Answer {
    Answer::Install(sign(order, root))
}

fn sign<T: Statement>(order: &T, root: u8) -> Signed<T> {
    Signed::by_online(CLUSTER, &online_key(CLUSTER, root, 1), order)
}

fn slot(written: u64, kernel: &str, tries_left: u8) -> Slot {
    Slot { written, kernel_release: kernel.into(), tries_left, ..a_slot() }
}

fn marker(state: MarkerState, n: u64) -> Marker {
    Marker { order: Cluster::number(n), state, slots: [Some(slot(1, KERNEL, 3)), None], ..a_marker() }
}

fn facts<'a>(trust: &'a Trust, marker: Option<&'a Marker>) -> BootFacts<'a> {
    BootFacts {
        trust,
        key: KEY,
        detected: Class::MiniPc,
        marker,
        unbootable: None,
        kernel: KERNEL,
        build_id: None,
        given_up: None,
        delegation: 1,
        now: 50,
    }
}

fn answers() -> Vec<Option<Answer>> {
    vec![
        None,
        Some(Answer::Boot),
        Some(Answer::Wait(Wait { code: 2, reason: "not admitted".into() })),
        Some(signed(&order(9), 66)),
        Some(signed(&order(5), 1)),
        Some(signed(&order(4), 1)),
        Some(signed(&Order { key: Fingerprint([8; 10]), ..order(9) }, 1)),
        Some(signed(&Order { class: Class::RtxHost, ..order(9) }, 1)),
        Some(signed(&Order { expires_at: 49, ..order(9) }, 1)),
        Some(Answer::Install(Newer::received(&sign(&Newer(order(9)), 1)))),
    ]
}

#[test]
fn an_installed_machine_boots_on_every_answer_and_on_none() {
    let (trust, marker) = (trust(), marker(MarkerState::Installed, 5));
    for answer in answers() {
        let next = next(&facts(&trust, Some(&marker)), answer.as_ref());
        assert_eq!(next, Next::Boot { slots: vec![SlotId::A] }, "{answer:?}");
    }
}

#[test]
fn a_machine_that_is_to_be_reinstalled_asks_again_when_it_is_told_to_wait() {
    let trust = trust();
    let marker = Marker { reinstall_pending: true, ..marker(MarkerState::Installed, 4) };
    let facts = facts(&trust, Some(&marker));
    let waiting = Answer::Wait(Wait { code: 5, reason: "no server has reported yet".into() });
    assert!(matches!(next(&facts, Some(&waiting)), Next::Wait { code: 5, .. }));
    assert!(matches!(next(&facts, None), Next::Boot { .. }), "the caller limits the time");
    assert!(matches!(next(&facts, Some(&Answer::Boot)), Next::Boot { .. }));
}

#[test]
fn only_a_verified_higher_order_reinstalls_an_installed_machine() {
    let (trust, marker) = (trust(), marker(MarkerState::Installed, 5));
    let next = next(&facts(&trust, Some(&marker)), Some(&signed(&order(6), 1)));
    assert!(matches!(next, Next::Install(order) if order.get().number == Cluster::number(6)));
}

#[test]
fn an_order_that_came_to_nothing_does_not_keep_an_installed_machine_from_its_disk() {
    let (trust, installed, half) =
        (trust(), marker(MarkerState::Installed, 5), marker(MarkerState::Installing, 6));
    let facts = |marker| BootFacts { given_up: Some(Cluster::number(6)), ..facts(&trust, marker) };
    assert_eq!(
        next(&facts(Some(&installed)), Some(&signed(&order(6), 1))),
        Next::Boot { slots: vec![SlotId::A] }
    );
    assert!(matches!(next(&facts(Some(&installed)), Some(&signed(&order(7), 1))), Next::Install(_)));
    for others in [Some(&half), None] {
        assert!(matches!(next(&facts(others), Some(&signed(&order(6), 1))), Next::Install(_)));
    }
}

#[test]
fn a_half_installed_machine_resumes_its_order_and_takes_no_older_one() {
    let (trust, marker) = (trust(), marker(MarkerState::Installing, 5));
    let facts = facts(&trust, Some(&marker));
    assert!(matches!(next(&facts, Some(&signed(&order(5), 1))), Next::Install(_)));
    assert!(matches!(next(&facts, Some(&signed(&order(4), 1))), Next::Wait { .. }));
    assert!(matches!(next(&facts, Some(&Answer::Boot)), Next::Wait { .. }));
    assert!(matches!(next(&facts, None), Next::Wait { .. }));
}

#[test]
fn a_blank_machine_waits_with_a_reason_unless_it_gets_its_order() {
    let trust = trust();
    for answer in answers() {
        match next(&facts(&trust, None), answer.as_ref()) {
            Next::Wait { reason, .. } => assert!(!reason.is_empty(), "{answer:?}"),
            Next::Install(order) => assert!(order.get().number >= Cluster::number(4)),
            Next::Boot { .. } | Next::Erase(_) | Next::SetAside(_) => panic!("nothing to boot: {answer:?}"),
        }
    }
}

#[test]
fn an_order_for_another_key_class_cluster_time_or_release_is_refused_in_words() {
    let trust = trust();
    for (at, word) in
        [(3, "delegation"), (6, "another key"), (7, "rtx-host"), (8, "set the clock"), (9, "newer")]
    {
        let Next::Wait { reason, .. } = next(&facts(&trust, None), answers()[at].as_ref()) else {
            panic!("{at}")
        };
        assert!(reason.contains(word), "{reason}");
    }
}

#[test]
fn a_clock_that_is_years_ahead_is_named_with_its_date() {
    let trust = trust();
    let facts = BootFacts { now: 4_070_908_800, ..facts(&trust, None) };
    let order = Order { expires_at: 1_798_675_200, ..order(9) };
    let Next::Wait { reason, .. } = next(&facts, Some(&signed(&order, 1))) else { panic!() };
    assert!(reason.contains("2026-12-31") && reason.contains("2099-01-01"), "{reason}");
    for (unix, day) in [(0, "1970-01-01"), (951_782_400, "2000-02-29"), (951_868_800, "2000-03-01")] {
        assert_eq!(date(unix), day);
    }
}

#[test]
fn a_rule_of_the_operator_decides_over_the_machines_own_class() {
    let trust = trust();
    let facts = BootFacts { detected: Class::RtxHost, ..facts(&trust, None) };
    assert!(matches!(next(&facts, Some(&signed(&order(9), 1))), Next::Wait { .. }));
    let by_rule = |class| signed(&Order { detected: Some(class), ..order(9) }, 1);
    assert!(matches!(next(&facts, Some(&by_rule(Class::MiniPc))), Next::Install(_)));
    assert!(matches!(next(&facts, Some(&by_rule(Class::DgxSpark))), Next::Wait { .. }));
}

#[test]
fn slots_are_tried_newest_first_and_only_with_this_kernel() {
    let mut marker = marker(MarkerState::Installed, 5);
    marker.slots = [Some(slot(1, KERNEL, 1)), Some(slot(2, KERNEL, 1))];
    assert_eq!(slots(&marker, KERNEL, None), [SlotId::B, SlotId::A]);
    marker.slots[SlotId::B] = Some(slot(2, KERNEL, 0));
    assert_eq!(slots(&marker, KERNEL, None), [SlotId::A]);
    assert_eq!(slots(&marker, "6.1.0", None), []);
}

#[test]
fn a_machine_boots_even_if_no_slot_has_tries_left() {
    let mut marker = marker(MarkerState::Installed, 5);
    marker.slots = [Some(slot(1, KERNEL, 0)), None];
    assert_eq!(next(&facts(&trust(), Some(&marker)), None), Next::Boot { slots: vec![SlotId::A] });
    marker.slots = [Some(slot(1, KERNEL, 0)), Some(slot(2, KERNEL, 0))];
    assert_eq!(slots(&marker, KERNEL, None), [SlotId::B]);
    assert_eq!(slots(&marker, "6.1.0", None), []);
    marker.state = MarkerState::Installing;
    assert_eq!(slots(&marker, KERNEL, None), []);
}

#[test]
fn an_installed_machine_without_a_fitting_slot_says_why_it_waits() {
    let (trust, marker) = (trust(), marker(MarkerState::Installed, 5));
    let other = BootFacts { kernel: "6.1.0", ..facts(&trust, Some(&marker)) };
    let Next::Wait { reason, .. } = next(&other, None) else { panic!() };
    assert!(reason.contains("6.1.0") && reason.contains(KERNEL), "{reason}");
    let broken = BootFacts { unbootable: Some("vda4 is not ext4"), ..facts(&trust, Some(&marker)) };
    assert!(matches!(next(&broken, Some(&Answer::Boot)), Next::Wait { .. }));
    assert!(matches!(next(&broken, Some(&signed(&order(6), 1))), Next::Install(_)));
}

proptest! {
    /// An installed disk is never overwritten by an order that is not newer.
    #[test]
    fn no_order_up_to_the_markers_is_ever_accepted(have in 0_u64..20, offered in 0_u64..20, installed in any::<bool>()) {
        let state = if installed { MarkerState::Installed } else { MarkerState::Installing };
        let (trust, marker) = (trust(), marker(state, have));
        let next = next(&facts(&trust, Some(&marker)), Some(&signed(&order(offered), 1)));
        let allowed = offered > have || (!installed && offered == have);
        prop_assert_eq!(matches!(next, Next::Install(_)), allowed);
    }
}

#[test]
fn an_erase_order_or_removal_notice_stops_only_the_install_that_it_names() {
    let trust = trust();
    let marker = marker(MarkerState::Installed, 5);
    let decide = |key, n, expires_at, root| {
        let install = Cluster::number(n);
        let erase = Answer::Erase(sign(
            &EraseOrder { key, install, disk: order(n).disk, confirmed_partitions: Vec::new(), expires_at },
            root,
        ));
        let removed = Answer::Removed(sign(&RemovalNotice { key, install, expires_at }, root));
        [erase, removed].map(|answer| next(&facts(&trust, Some(&marker)), Some(&answer)))
    };
    assert!(matches!(decide(KEY, 5, 100, 1), [Next::Erase(_), Next::SetAside(_)]));
    for (fault, decided) in [
        ("an earlier install", decide(KEY, 4, 100, 1)),
        ("a later install", decide(KEY, 6, 100, 1)),
        ("another key", decide(Fingerprint([8; 10]), 5, 100, 1)),
        ("expired", decide(KEY, 5, 10, 1)),
        ("another root key", decide(KEY, 5, 100, 2)),
    ] {
        assert!(matches!(decided, [Next::Boot { .. }, Next::Boot { .. }]), "{fault}: {decided:?}");
    }
}
