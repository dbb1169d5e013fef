//! Tests what the provisioner allows when machines are switched off.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::World;
use crate::api::node::ActOnNode;
use crate::api::node::NodeAction::{
    Cancel, CutPower, Defragment, Reboot, Reinstall, Remove, ShutDown, Uncordon,
};
use crate::cluster::controller::Request;
use crate::cluster::phases::{UpgradePhase, Work};
use crate::cluster::record::Change;
use crate::status::cluster_conditions::find_vip_holders;
use crate::status::dismissed_restarts::dismiss_restarts;
use crate::store::Read;
use crate::store::rows::COMMANDS;
use muster_protocol::condition::ConditionCode;
use muster_protocol::etcd::{EtcdMember, GateRecord};
use muster_protocol::grant::Action;
use muster_protocol::ids::{InstanceId, Number};
use muster_protocol::manifest::Versions;
use muster_protocol::status::{State, Status};

/// All three servers report that they are healthy voters.
fn all_are_well(servers: &mut Servers) {
    report_healthy_voters(servers, 3);
}

fn report_healthy_voters(servers: &mut Servers, count: u8) {
    let member = |n: u8| EtcdMember {
        id: n.into(),
        name: Some(format!("s{n}-1a2b3c4d")),
        peer: Some([10, 77, 0, 10 + n].into()),
        learner: false,
    };
    for n in 1..=count {
        let (mut report, me) = (servers.first_report(), member(n));
        let own = report.own.as_mut().unwrap();
        own.member_id = me.id;
        own.members = Ok((1..=count).map(member).collect());
        own.connected = (1..=u64::from(count)).filter(|id| *id != me.id).collect();
        let (identity, name, address) = (own.identity.unwrap(), me.name.unwrap(), me.peer.unwrap());
        report.record = GateRecord::Member { identity, name, address };
        servers.says(n.into(), report, Vec::new());
    }
    // Their joins were skipped.
    servers.world.core.cluster.record_mut().change = None;
}

#[test]
fn a_minute_passes_between_the_power_cuts_of_two_servers() {
    let mut servers = Servers::new();
    all_are_well(&mut servers);
    servers.order("s2", &ask(CutPower)).unwrap();
    servers.world.pass(58_000);
    all_are_well(&mut servers);
    for action in [CutPower, Reboot] {
        let told = servers.order("s3", &ask(action)).unwrap_err().to_string();
        assert!(told.contains("`s2`") && told.contains("only one server can be down at a time"), "{told}");
    }
    servers.world.pass(2_000);
    all_are_well(&mut servers);
    servers.order("s3", &ask(CutPower)).unwrap();
}

#[test]
fn a_server_keeps_its_power_where_it_may_not_restart() {
    let mut servers = Servers::new();
    let mut refusal = |action| servers.order("s1", &ask(action)).unwrap_err().to_string();
    assert_eq!(refusal(CutPower), refusal(Reboot));
}

#[test]
fn power_may_be_cut_where_no_quorum_depends_on_it() {
    let mut servers = Servers::new();
    let _worker = servers.world.installed(4);
    servers.order("w", &ask(Reinstall)).unwrap();
    let plan = servers.order("w", &ask(CutPower)).expect("a worker may hang in the middle of a change");
    assert_eq!(plan.command, None, "the operator's own command does it");

    let mut world = World::ready();
    let (now, person) = (world.now, world.person());
    for name in ["s1", "s2"] {
        let cut = world.core.act_on_node(now, person, &name.parse().unwrap(), &ask(CutPower));
        cut.expect("there is no cluster");
    }
}

#[test]
fn the_last_server_is_shut_down_too_but_nothing_during_a_change() {
    let mut servers = Servers::new();
    let _worker = servers.world.installed(4);
    servers.order("s1", &ask(ShutDown)).unwrap();
    servers.first_is_well();
    assert!(servers.ordered.iter().any(|(_, action)| *action == Action::ShutDown));
    servers.order("w", &ask(Reinstall)).unwrap();
    let told = servers.order("s1", &ask(ShutDown)).unwrap_err().to_string();
    assert!(told.contains("muster node cancel w"), "{told}");
}

#[test]
fn the_status_names_the_servers_that_a_recovery_has_left_out() {
    let mut servers = Servers::new();
    servers.world.request(&Request::Recovered(&"s1".parse().unwrap())).unwrap();
    let lost = servers.world.status().machines.into_iter().filter(|machine| machine.lost);
    let lost: Vec<_> = lost.map(|machine| machine.name).collect();
    assert_eq!(lost, ["s2", "s3"]);
}

#[test]
fn a_forced_shutdown_is_given_during_a_change_and_only_once() {
    let mut servers = Servers::new();
    let _worker = servers.world.installed(4);
    servers.order("w", &ask(Reinstall)).unwrap();
    let forced = ActOnNode { force: true, ..ask(ShutDown) };
    let first = servers.order("s1", &forced).unwrap().command;
    assert_eq!(servers.order("s1", &forced).unwrap().command, first);
    servers.first_is_well();
    assert_eq!(servers.ordered.iter().filter(|(_, action)| *action == Action::ShutDown).count(), 1);
}

#[test]
fn a_frozen_provisioner_gives_a_forced_shutdown_and_no_other_command() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let freeze = |world: &mut World| world.core.second_provisioner(world.now, [10, 77, 0, 9].into());
    servers.order("w", &ask(Reboot)).unwrap();
    freeze(&mut servers.world);
    assert!(servers.order("w", &ask(ShutDown)).is_err());
    assert!(servers.order("w", &ActOnNode { force: true, ..ask(Reboot) }).is_err());
    servers.order("w", &ActOnNode { force: true, ..ask(ShutDown) }).unwrap();
    let given = servers.worker(&worker, 1, false);
    assert!(matches!(given.as_slice(), [(_, Action::ShutDown)]), "{given:?}");
    servers.world.pass(200_000);
    freeze(&mut servers.world);
    assert!(servers.worker(&worker, 2, false).is_empty(), "it has expired");
}

fn report_ready(servers: &mut Servers, n: usize, edit: impl FnOnce(&mut Status)) {
    let sim = &servers.sims[n - 1];
    let mut request = sim.request(&format!("s{n}"), servers.world.now.mono_ms);
    request.status.state = State::Ready.into();
    edit(&mut request.status);
    servers.world.sync(sim, &request);
}

#[test]
fn the_virtual_ip_has_two_holders_only_if_the_first_reports_it_after_the_takeover() {
    let mut servers = Servers::new();
    let mut holders_after = |n| {
        report_ready(&mut servers, n, |status| status.evidence.holds_vip = true);
        find_vip_holders(&servers.world.status()).join(" ")
    };
    assert_eq!([1, 2, 2, 1, 2].map(&mut holders_after), ["s1", "s2", "s2", "s1 s2", "s1 s2"]);
}

#[test]
fn a_ready_server_whose_report_is_overdue_is_marked() {
    let mut servers = Servers::new();
    report_ready(&mut servers, 1, |_| {});
    let is_marked = [9_000, 2_000, 20_000].map(|pause_ms| {
        servers.world.pass(pause_ms);
        servers.world.part("s1").conditions.has(ConditionCode::ReportOverdue)
    });
    assert_eq!(is_marked, [false, true, false]);
}

#[test]
fn a_stopped_cluster_says_so_until_a_node_starts() {
    let is_stopped = |world: &World| world.status().cluster.conditions.has(ConditionCode::ClusterStopped);
    let mut servers = Servers::new();
    all_are_well(&mut servers);
    for n in 1..=3 {
        report_ready(&mut servers, n, |_| {});
        servers.order(&format!("s{n}"), &ActOnNode { force: true, ..ask(ShutDown) }).unwrap();
    }
    assert!(!is_stopped(&servers.world), "they still report");
    // `muster cluster stop` returns after this time.
    servers.world.tick_after(15_000);
    assert!(is_stopped(&servers.world) && servers.world.part("s1").is_silent());
    servers.world = servers.world.restart();
    servers.world.tick_after(86_400_000);
    assert!(is_stopped(&servers.world));
    let cluster = servers.world.status().cluster;
    assert!(cluster.conditions.has(ConditionCode::QuorumUnknown));
    assert!(cluster.shown_conditions().all(|it| it.known_code() != ConditionCode::QuorumUnknown));
    assert_eq!(servers.hint_of("s1", ConditionCode::Silent), "muster cluster start");

    report_ready(&mut servers, 1, |status| status.boot = InstanceId([0xb0; 8]));
    servers.world.tick_after(5_000);
    servers.world.tick_after(60_000);
    assert!(!is_stopped(&servers.world), "this is an outage");
}

#[test]
fn a_server_that_restarts_is_not_asked_to_uncordon() {
    for action in [Cancel, Uncordon] {
        let mut servers = Servers::new();
        all_are_well(&mut servers);
        if action == Cancel {
            let to = Versions { k3s: "v1.37.0+k3s1".into(), kata: None };
            let work = Work::Upgrade { phase: UpgradePhase::Switch, to };
            let record = servers.world.core.cluster.record_mut();
            record.change = Some(Change::new("s1".parse().unwrap(), Number::default(), work));
        } else {
            servers.order("s1", &ask(Reboot)).unwrap();
        }
        servers.order("s1", &ask(action)).unwrap();
        let commands = servers.world.view().all(COMMANDS, "").unwrap();
        let (_, row) =
            commands.iter().find(|(_, row)| matches!(row.action, Action::Uncordon { .. })).unwrap();
        assert_eq!(row.node.as_str(), "s2", "{action:?}");
    }
}

#[test]
fn the_last_two_servers_are_not_called_unhealthy() {
    let mut servers = Servers::new();
    report_healthy_voters(&mut servers, 2);
    for action in [Remove, Reboot] {
        let told = servers.order("s2", &ask(action)).unwrap_err().to_string();
        assert!(told.contains("add a third server") && !told.contains("repair"), "{told}");
    }
}

#[test]
fn dismissed_restarts_stay_hidden_until_the_next_one() {
    let warns = |servers: &mut Servers, count| {
        report_ready(servers, 1, |status| status.evidence.health.unclean_restarts = Some(count));
        servers.world.tick_after(1_000);
        servers.world.part("s1").conditions.has(ConditionCode::UncleanRestarts)
    };
    let dismiss = |world: &World, name: Option<&str>| {
        let names = Vec::from_iter(name.map(|name| name.parse().unwrap()));
        let dismissed =
            dismiss_restarts(&world.core.cx, &world.core.observed, world.now, world.person(), &names);
        dismissed.ok().map(|nodes| nodes.len())
    };
    let mut servers = Servers::new();
    assert!(warns(&mut servers, 2));
    assert!(servers.hint_of("s1", ConditionCode::UncleanRestarts).contains("muster node dismiss-restarts"));
    assert_eq!(
        [Some("typo"), Some("s2"), None].map(|name| dismiss(&servers.world, name)),
        [None, Some(0), Some(1)]
    );
    servers.world = servers.world.restart();
    // An old restart leaves the week, a new one follows, and the other old one leaves.
    assert_eq!([2, 1, 2, 1].map(|count| warns(&mut servers, count)), [false, false, true, true]);

    dismiss(&servers.world, Some("s1"));
    assert!(!warns(&mut servers, 1));
    servers.world.pass(7 * 86_400_000);
    assert!(warns(&mut servers, 1), "after a week, this must be a new one");
}

#[test]
fn a_defragmentation_takes_the_same_permit_as_a_reboot() {
    let mut servers = Servers::new();
    all_are_well(&mut servers);
    servers.order("s2", &ask(Defragment)).unwrap();
    for action in [Defragment, Reboot] {
        let told = servers.order("s3", &ask(action)).unwrap_err().to_string();
        assert!(told.contains("s2"), "{told}");
    }
}

#[test]
fn a_command_stays_bound_to_one_boot_and_comes_with_the_time_of_an_unconfirmed_clock() {
    let (mut servers, worker) = Servers::with_worker();
    servers.order("w", &ask(ShutDown)).unwrap();
    let mut world = servers.world;
    world.now.clock = false;
    let mut request = worker.request("w", 100);
    request.clock_nonce = Some([7; 16]);
    let reply = world.sync(&worker, &request);
    assert_eq!(world.verified(&reply.commands[0]).boot, Some(request.status.boot));
    assert!(reply.clock.is_none());
    assert_eq!(world.verified(&reply.unconfirmed_clock.unwrap()).unix_ms, world.now.unix_ms);

    let mut world = world.restart();
    request.status.boot = InstanceId([99; 8]);
    let again = world.sync(&worker, &request).commands;
    assert!(again.iter().all(|command| world.verified(command) == world.verified(&reply.commands[0])));
}
