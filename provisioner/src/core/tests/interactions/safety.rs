//! Upgrades, cancels and abandons do what the operator meant.

use super::*;
use crate::api::change::Phase;
use crate::api::erase::EraseNode;
use crate::api::os_update::ApplySystem;
use crate::api::teardown::TeardownRequest;
use crate::core::tests::systems::{KERNEL, running};
use crate::machines::erasure::list_erasures;
use crate::recovery::backup::restore::renew;
use muster_protocol::manifest::Versions;
use muster_protocol::roster::Operator;
use muster_protocol::status::{KataSeen, SnapshotCopy, State};
use muster_protocol::sync::SyncRequest;

/// The node is ready, has Kata and the next k3s's files, and sees s3 as etcd's leader.
fn report_ready(request: &mut SyncRequest) {
    let version = String::from("4.1.0");
    request.prepared = Some(Versions { k3s: "v1.36.4+k3s1".into(), kata: Some(version.clone()) });
    request.status.state = State::Ready.into();
    request.status.evidence.kata =
        Some(KataSeen { version, files: true, kvm: true, vsock: Some(true), in_place_ms: 1, handler: true });
    if let Some(server) = &mut request.server {
        server.k3s_version = Some(server.nodes[0].kubelet_version.clone());
        server.own.as_mut().unwrap().leader = Some(3);
    }
}

#[test]
fn an_upgrade_stops_where_it_breaks_kata() {
    let mut lab = Lab::new();
    lab.nodes.iter_mut().for_each(|node| node.edit = report_ready);
    lab.world().register(ArtifactKind::K3s, "v1.36.4+k3s1");
    lab.apply(&TOML.replace("v1.36.3", "v1.36.4"));
    let reaches_switch = |lab: &mut Lab, at: usize| {
        (0..200).any(|turn| {
            lab.world().pass(500);
            lab.report(turn % 4);
            lab.world().part(NAMES[at]).change.is_some_and(|it| it.phase == Phase::Switch)
        })
    };
    assert!(reaches_switch(&mut lab, S1));
    // The containerd of the new k3s does not know Kata.
    lab.nodes[S1].edit = |request| {
        report_ready(request);
        request.status.evidence.kata.as_mut().unwrap().handler = false;
        request.status.state = State::Degraded.into();
        request.status.reasons = vec!["Kata's files or its containerd configuration were modified".into()];
    };
    assert!(!reaches_switch(&mut lab, S2), "s2 switches while s1 is {}", lab.world().part("s1").state);
}

#[test]
fn an_abandon_is_refused_while_a_worker_has_a_snapshot() {
    let mut lab = Lab::new();
    (S1..=S3).for_each(|at| lab.nodes[at].is_on = false);
    lab.nodes[W].edit = |request| {
        request.status.evidence.balancer = Some(false);
        request.status.evidence.snapshot = Some(SnapshotCopy { taken_at: Some(2_000_000), failure: None });
    };
    lab.run(10);
    for at in S1..=S3 {
        let with_empty_disk = Sim { marker: None, ..lab.nodes[at].sim.clone() };
        lab.world().wait_code(&with_empty_disk);
    }
    let outcome = lab.world().request(&Request::Abandon(&"s1".parse().unwrap()));
    assert!(outcome.is_err(), "the cluster is now {:?}", lab.world().core.cluster.record().cluster);
    lab.world().request(&Request::AbandonRestorable(&"s1".parse().unwrap())).unwrap();
}

#[test]
fn a_cancel_withdraws_a_first_installs_wipe() {
    let mut servers = Servers::new();
    let mut pc = Sim::new(4, 4);
    let contents = pc.inventory.disks[0].contents.as_mut().unwrap();
    (contents.empty, contents.found, contents.evidence) = (false, vec!["NTFS".into()], Digest::of(b"NTFS"));
    servers.world.wait_code(&pc);
    // The PC is off by now, and the operator has second thoughts.
    servers.world.install("w", plan_of(&pc.inventory.disks[0])).unwrap();
    let cancel = servers.order("w", &ask(NodeAction::Cancel)).map(drop).map_err(|why| why.to_string());
    servers.world.pass(30 * 86_400_000);
    let is_ordered = matches!(servers.world.hello(&pc), Answer::Install(_));
    assert!(!is_ordered, "it is erased 30 days after the cancel, which said {cancel:?}");
}

#[test]
fn a_cancelled_teardown_keeps_an_earlier_erase() {
    let mut lab = Lab::new();
    lab.lose(W);
    let (now, by, name) = (lab.world().now, lab.world().person(), "w".parse().unwrap());
    let core = &mut lab.world().core;
    let confirmed = Some(core.erase_node(now, by, &name, &EraseNode::default()).unwrap().target);
    core.erase_node(now, by, &name, &EraseNode { confirmed, force: false }).unwrap();
    lab.run(10);
    let world = lab.world();
    assert!(!world.part("w").is_admitted && list_erasures(&world.view()).unwrap().len() == 1);
    let targets = world.core.sources().plan_teardown(world.now).unwrap().list_targets();
    for request in [TeardownRequest::Confirm { cluster: "lab".into(), targets }, TeardownRequest::Cancel] {
        world.core.tear_down(world.now, by, &request).unwrap();
    }
    assert_eq!(list_erasures(&world.view()).unwrap().len(), 1, "the erase of the removed w is forgotten");
}

#[test]
fn a_restored_rollout_asks_for_no_lost_image() {
    let (mut servers, worker) = Servers::with_worker();
    let old = servers.build_system("1", KERNEL);
    servers.worker_has(&worker, Some(running(old)));
    let lost = servers.build_system("2", KERNEL);
    servers.apply_system(&ApplySystem::default()).unwrap();
    let alice = Operator { name: "alice".into(), key: servers.world.operator.public() };
    servers.world.core.cx.store.write(|tx| renew(tx, &alice, 1, 9)).unwrap();
    // `muster fetch` and `muster image build --fresh`, as the restore says.
    servers.world = servers.world.restart().with_artifacts();
    servers.build_system("3", KERNEL);
    let mut actions = Vec::new();
    for round in 0..200 {
        if round == 20 {
            servers.apply_system(&ApplySystem::default()).unwrap();
        }
        servers.world.pass(4_000);
        servers.first_is_well();
        let mut request = worker.request("w", servers.world.now.mono_ms);
        request.status.systems = Some(running(old));
        let fail = |(fence, _): &(_, Action)| CommandResult { fence: *fence, outcome: Err("404".into()) };
        request.results.extend(actions.last().map(fail));
        for command in servers.world.sync(&worker, &request).commands {
            let command = servers.world.verified(&command);
            actions.push((command.fence, command.action));
        }
    }
    assert!(servers.world.core.served().unwrap().iter().all(|file| file.digest != lost.image));
    let asks_for_lost = matches!(actions.last(), Some((_, Action::WriteSystem { to, .. })) if *to == lost);
    let status = servers.world.part("w").describe_activity();
    assert!(!asks_for_lost, "{} attempts, also after muster apply --system: {status:?}", actions.len());
}
