//! Tests running nodes, and what operators see of them, with simulated machines.

use super::sim::{Sim, World, ready_node};
use crate::machines::keys::accept_disk;
use muster_protocol::grant::Start;
use muster_protocol::ids::Number;
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::signed::{Recipient, Signed, SignedBy};
use muster_protocol::status::{Stage, State};
use muster_protocol::sync::Report;

#[test]
fn a_manifest_gets_a_new_number_only_when_its_content_changes() {
    let mut world = World::ready();
    let mut machine = Sim::new(1, 1);
    let order = world.order(&machine);
    world.claim(&machine, &order);
    machine.install(&world.trust, order.number);
    let first = world.sync(&machine, &machine.request("s1", 1)).manifest.unwrap();
    machine.seen.manifest = world.verified(&first).number;
    assert!(world.sync(&machine, &machine.request("s1", 2)).manifest.is_none(), "it has it");
    let mut world = world.restart().with_artifacts();
    assert!(world.sync(&machine, &machine.request("s1", 3)).manifest.is_none(), "the same content again");
    world.pass(8 * 86_400_000);
    assert!(
        world.sync(&machine, &machine.request("s1", 4)).manifest.is_none(),
        "an accepted one stays in force"
    );
    machine.seen.manifest = Number::default();
    let renewed = world.sync(&machine, &machine.request("s1", 5)).manifest.unwrap();
    let recipient = Recipient { now: Some(world.now.unix()), ..Recipient::default() };
    assert!(
        renewed.verify(SignedBy::Online(&world.trust), &recipient).is_ok(),
        "whoever has none gets a fresh one"
    );
}

#[test]
fn a_node_learns_in_which_machine_its_disk_may_be() {
    let mut world = World::ready();
    let machine = world.installed(4);
    let print = Sim::new(9, 9).fingerprint();
    let person = world.person();
    accept_disk(&world.core.cx, world.now, person, &"w".parse().unwrap(), print).unwrap();
    let manifest = world.sync(&machine, &machine.request("w", 1)).manifest.unwrap();
    assert_eq!(world.verified(&manifest).moved_to, Some(print));
}

#[test]
fn no_time_is_signed_without_a_sane_clock() {
    let mut world = World::ready();
    let machine = Sim::new(1, 1);
    world.hello(&machine);
    let mut request = machine.request("s1", 1);
    request.clock_nonce = Some([5; 16]);
    let clock = world.sync(&machine, &request).clock.unwrap();
    assert_eq!(world.verified(&clock).nonce, [5; 16]);
    world.now.clock = false;
    assert!(world.sync(&machine, &request).clock.is_none());
}

#[test]
fn only_the_first_server_gets_the_init_grant_and_only_after_all_have_answered() {
    let mut world = World::ready();
    let servers: Vec<Sim> = (1..=3).map(|n| world.installed(n)).collect();
    let ask =
        |world: &mut World, n: usize, sequence| world.grant(&servers[n - 1], &format!("s{n}"), sequence);
    for n in 1..=3 {
        assert_eq!(ask(&mut world, n, 1), None);
    }
    let grant = ask(&mut world, 1, 2).unwrap();
    assert!(matches!(grant.start, Start::Init { .. }));
    assert_eq!(ask(&mut world, 2, 2), None);
    // The record was saved before the grant. So after a kill, the same grant is given again.
    assert_eq!(ask(&mut world.restart(), 1, 3), Some(grant));
}

#[test]
fn whoever_only_said_hello_in_a_window_makes_no_cluster() {
    let mut world = World::ready();
    let stranger = Sim::new(9, 1);
    world.hello(&stranger);
    let others = [world.installed(2), world.installed(3)];
    for sequence in 1..=3 {
        for (machine, name) in [(&stranger, "s1"), (&others[0], "s2"), (&others[1], "s3")] {
            assert_eq!(world.grant(machine, name, sequence), None);
        }
    }
    let reasons = world.status().machines[0].reasons.join(", ");
    let print = stranger.fingerprint();
    assert!(reasons.contains(&format!("muster node approve s1 {print}")), "{reasons}");
    // An operator confirms that it is the right machine.
    world.approve("s1", &stranger, false).unwrap();
    world.grant(&stranger, "s1", 4);
    assert!(world.grant(&stranger, "s1", 5).is_some());
}

#[test]
fn boxes_are_relayed_to_whom_they_are_for_and_no_secret_is_in_the_store() {
    let mut world = World::ready();
    let (server, mut other, worker) = (world.installed(1), Sim::new(2, 2), Sim::new(4, 4));
    world.hello(&worker);
    let order = world.order(&other);
    let canary = b"K10canary::server:hunter2";
    let cluster = world.trust.cluster;
    let seal = |from: &Sim, to: &Sim, secret| {
        let (print, mut rng) = (from.fingerprint(), rand_core::UnwrapErr(getrandom::SysRng));
        let sealed = SealedBox::seal(cluster, secret, canary, print, &to.key.public(), &mut rng).unwrap();
        Signed::by_key(cluster, &from.key, &sealed)
    };
    let mut request = server.request("s1", 1);
    request.boxes = vec![
        seal(&server, &other, Secret::ServerToken),
        seal(&server, &worker, Secret::ServerToken),
        seal(&server, &worker, Secret::AgentToken),
    ];
    world.sync(&server, &request);
    // Its box for the worker must not replace the server's.
    let mut early = other.request("s2", 1);
    early.boxes = vec![seal(&other, &worker, Secret::AgentToken)];
    assert!(world.sync(&other, &early).boxes.is_empty(), "it has not installed");
    other.install(&world.trust, Number::default());
    assert!(world.sync(&other, &other.request("s2", 2)).boxes.is_empty(), "nor under an order");
    other.marker = server.marker;
    world.hello(&other);
    assert!(world.sync(&other, &other.request("s2", 3)).boxes.is_empty(), "nor under its own order");
    other.install(&world.trust, order.number);
    let to_other = world.sync(&other, &other.request("s2", 4)).boxes;
    assert_eq!(to_other, [request.boxes[0].clone()]);
    let to_worker = world.sync(&worker, &worker.request("w", 1)).boxes;
    assert_eq!(to_worker, [request.boxes[2].clone()], "a worker gets no server token");
    let mut forged = other.request("s2", 5);
    forged.boxes = vec![request.boxes[2].clone()];
    world.sync(&other, &forged);
    let rows = crate::store::dump(&world.view()).unwrap();
    let file = std::fs::read(world.state.store()).unwrap();
    for needle in [&canary[..], b"hunter2"] {
        for haystack in [&rows, &file] {
            assert!(!haystack.windows(needle.len()).any(|window| window == needle));
        }
    }
    let seed: String = server.key.seed().iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(!String::from_utf8_lossy(&rows).contains(&seed));
}

#[test]
fn the_status_shows_states_stages_and_silence() {
    let mut world = World::ready();
    let machine = Sim::new(1, 1);
    world.order(&machine);
    let mut status = machine.status("s1", 1, State::Installing);
    status.image = None;
    status.stages = vec![Stage { step: "claim".into(), started_ms: 9_500, ms: 20, bytes: None }];
    let report = Report { status, installed: None, log: Vec::new() };
    world.core.report(world.now, &machine.requester(), &report).unwrap();
    let part = world.part("s1");
    assert_eq!(part.state.to_string(), "installing");
    assert!(part.stages.iter().any(|stage| stage.step == "claim" && stage.ms == 20), "{:?}", part.stages);
    assert_eq!(world.part("s2").state.to_string(), "unseen");
    let later = world.pass(40_000);
    let status = world.status();
    assert_eq!(status.machines[0].state.to_string(), "silent");
    // After an install, the same silence is a restart. Five minutes are too long for one.
    let (cx, name) = (&world.core.cx, "s1".parse().unwrap());
    let view = cx.store.view().unwrap();
    let live = world.core.observed.live_mut(&cx.config, &view, later, &machine.requester(), &name);
    live.unwrap().unwrap().restarts = true;
    assert_eq!(world.part("s1").state.to_string(), "starting");
    world.pass(300_000);
    assert_eq!(world.part("s1").state.to_string(), "silent");
    let json = serde_json::to_string(&status).unwrap();
    assert!(json.contains("\"apiVersion\":\"muster/v1\""), "{json}");
    assert_eq!(serde_json::from_str::<crate::api::status::ClusterStatus>(&json).unwrap(), status);
}

/// The other servers may see a server's Node as ready before its own agent knows that it is a member.
#[test]
fn a_stage_is_dated_by_the_agent_that_measured_it_however_early_its_result_is_seen() {
    let mut world = World::ready();
    let machine = Sim::new(1, 1);
    world.order(&machine);
    let mut joined = |sequence, stages| {
        let mut status = machine.status("s1", sequence, State::Joining);
        status.evidence.node = Some(ready_node("s1"));
        status.stages = stages;
        let report = Report { status, installed: None, log: Vec::new() };
        world.core.report(world.now, &machine.requester(), &report).unwrap();
        world.part("s1").stages.into_iter().find(|stage| stage.step == "joined")
    };
    assert_eq!(joined(1, vec![]), None);
    let measured = Stage { step: "joined".into(), started_ms: 9_500, ms: 70_000, bytes: None };
    assert_eq!(joined(2, vec![measured]).map(|stage| stage.ms), Some(70_000));
}
