//! Tests peers that lie. Whatever strangers and a compromised worker send, it stops nothing, affects no other
//! machine, and leaves little behind.

use super::sim::{Sim, World};
use crate::store::rows::{MACHINES, ORDERS};
use crate::store::{Read, dump};
use muster_protocol::etcd::ServerReport;
use muster_protocol::grant::CommandResult;
use muster_protocol::hello::{Answer, HighestSeen, MarkerSummary};
use muster_protocol::ids::{Digest, Mac, Number};
use muster_protocol::order::Order;
use muster_protocol::status::{Stage, State};
use muster_protocol::sync::{ClaimAnswer, Report};
use proptest::prelude::*;

/// One message of a hostile peer.
#[derive(Debug, Clone)]
enum What {
    Hello,
    Report,
    Sync,
    Claim,
    Nothing,
}

#[derive(Debug, Clone)]
struct Says {
    what: What,
    /// 0 is the worker.
    who: u8,
    /// The machine whose MAC address or name it claims.
    machine: u8,
    number: Number,
    long: bool,
}

fn says() -> impl Strategy<Value = Says> {
    let what = prop::sample::select(vec![What::Hello, What::Report, What::Sync, What::Claim, What::Nothing]);
    let number = (0..3_u32, prop_oneof![0..40_u64, Just(u64::MAX)]);
    (what, 0..4_u8, 1..6_u8, number, any::<bool>()).prop_map(|(what, who, machine, (generation, n), long)| {
        Says { what, who, machine, number: Number { delegation: 1, generation, n }, long }
    })
}

fn act(world: &mut World, worker: &Sim, order: &Order, says: &Says, sequence: u64) {
    let mut peer = match says.who {
        0 => worker.clone(),
        who => Sim::new(100 + who, says.machine),
    };
    let (number, name) = (says.number, format!("s{}", says.machine.min(3)));
    let long = if says.long { "\u{1}".repeat(500_000) } else { "short".into() };
    peer.seen = HighestSeen {
        manifest: number,
        order: number,
        fence: number,
        roster: number,
        ..HighestSeen::default()
    };
    let now = world.pass(1_000);
    let stage = Stage { step: long.clone(), started_ms: number.n, ms: 1, bytes: None };
    let mut status = peer.status(&name, sequence, State::Installing);
    (status.stages, status.reasons) = (vec![stage; 3], vec![long.clone()]);
    match says.what {
        What::Hello => {
            let cluster = world.trust.cluster;
            let (installed, uki, image) = (number.n % 2 == 0, Digest([0; 32]), Digest([0; 32]));
            peer.marker = Some(MarkerSummary { cluster, order: number, installed, uki, image });
            peer.inventory.disks[0].model = Some(long);
            let nic = peer.inventory.nics[0].clone();
            let more = (0..if says.long { 2_000_u16 } else { 0 }).map(|n| {
                let [a, b] = n.to_be_bytes();
                muster_protocol::inventory::Nic { mac: Mac([6, 0, 0, 0, a, b]), ..nic.clone() }
            });
            peer.inventory.nics.extend(more);
            world.hello(&peer);
        }
        What::Report => {
            let report = Report { status, installed: Some(number), log: vec![long; 30] };
            world.core.report(now, &peer.requester(), &report).unwrap();
        }
        What::Sync => {
            let mut request = peer.request(&name, sequence);
            request.status = status;
            (request.installed, request.wants_grant) = (Some(number), true);
            request.server = Some(ServerReport::blank());
            request.results = vec![CommandResult { fence: number, outcome: Err(long.into()) }];
            let reply = world.sync(&peer, &request);
            assert!(reply.grant.is_none() && reply.commands.is_empty() && reply.boxes.is_empty());
        }
        What::Claim => {
            let order = Order { number, ..order.clone() };
            assert!(matches!(world.claim(&peer, &order), ClaimAnswer::Refused { .. }));
        }
        What::Nothing => drop(world.pass(31_000)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    #[ignore = "slow"]
    fn hostile_peers_stop_nothing_and_leave_little(all in prop::collection::vec(says(), 1..30)) {
        let mut world = World::ready();
        let (first, worker, second) = (world.installed(1), world.installed(4), Sim::new(2, 2));
        let order = world.order(&second);
        let held = world.claim(&second, &order);
        world.core.close_window(world.now, world.person()).unwrap();
        let mine = |world: &World| {
            let view = world.view();
            let orders = view.all(ORDERS, "").unwrap().into_iter().filter(|(_, row)| row.order.node.as_str() != "w");
            let machines = ["s1", "s2"].map(|name| view.get(MACHINES, name).unwrap().unwrap());
            let machines = machines.map(|row| (row.admitted, row.order, row.installed, row.marker, row.inventory));
            (orders.collect::<Vec<_>>(), machines, world.core.cluster.record().clone())
        };
        let before = mine(&world);
        for (says, sequence) in all.iter().zip(1..) {
            act(&mut world, &worker, &order, says, sequence);
            prop_assert_eq!(world.status().cluster.frozen, None);
        }
        prop_assert_eq!(mine(&world), before);
        prop_assert_eq!(world.hello(&first), Answer::Boot);
        prop_assert_eq!(world.order(&second), order.clone());
        prop_assert_eq!(world.claim(&second, &order), held);
        let bytes = dump(&world.view()).unwrap().len();
        prop_assert!(bytes < 2 << 20, "{bytes} bytes are kept");
    }
}
