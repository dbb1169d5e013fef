//! Tests a new name, role or address: the node keeps the old one until it has left the cluster and runs the installer.

use super::cluster::Servers;
use super::incomplete::{file, single};
use super::replace::ask;
use super::sim::{Sim, TOML};
use crate::api::node::NodeAction;
use crate::api::reinstall::Reinstall;
use crate::config::ConfigError;
use crate::core::apply::in_force;
use crate::core::operator::OperatorError;
use muster_protocol::capability::Capabilities;
use muster_protocol::condition::ConditionCode;
use muster_protocol::grant::Action;
use muster_protocol::hello::Answer;
use muster_protocol::ids::Role;
use muster_protocol::sync::SyncRequest;

impl Servers {
    /// Starts the core again from its store alone, and lets it hear the first server.
    pub(super) fn restart_provisioner(&mut self) {
        let mut core = self.world.killed_now("restarted");
        core.cx.config = in_force(&core.cx.store, "lab", Err(ConfigError::NotFound), 0).unwrap();
        assert_eq!(core.cx.config, self.world.core.cx.config);
        self.world.core = core;
        self.first_is_well();
    }

    fn refusal_of(&mut self, text: &str) -> String {
        self.world.apply(text, false).unwrap_err().to_string()
    }
}

fn with_file(text: &str) -> Reinstall {
    Reinstall { text: Some(text.into()), ..Reinstall::default() }
}

fn renamed() -> String {
    TOML.replace("name = \"w\"", "name = \"nas\"")
}

fn demoted(text: &str) -> String {
    text.replace("\"server\"\nmac = [\"02:00:00:00:00:03", "\"worker\"\nmac = [\"02:00:00:00:00:03")
}

/// `w` takes the place of s3.
fn swapped() -> String {
    demoted(&TOML.replace("role = \"worker\"", "role = \"server\"\naddress = \"10.77.0.14/24\""))
}

/// The worker has left the cluster, and is about to boot the installer.
fn start_reinstall(name: &str, text: &str) -> (Servers, Sim) {
    let (mut servers, worker) = Servers::with_worker();
    let refused = servers.refusal_of(text);
    assert!(refused.contains("\nhint: muster node reinstall w "), "{refused}");
    assert_eq!(servers.due_reinstalls(text), ["w"]);
    servers.reinstall(name, &with_file(text)).unwrap();
    assert_eq!(servers.world.hello(&worker), Answer::Boot, "it has not left yet");
    servers.worker_leaves(&worker);
    (servers, Sim { capabilities: Some(Capabilities::current()), ..worker })
}

#[test]
fn one_reinstall_renames_a_node_also_across_a_restart_of_the_provisioner() {
    for name in ["w", "nas"] {
        let (mut servers, mut worker) = start_reinstall(name, &renamed());
        servers.restart_provisioner();
        servers.reinstall(name, &with_file(&renamed())).unwrap();
        assert_eq!(servers.world.apply(&renamed(), false).unwrap().edits, []);

        let order = servers.world.order(&worker);
        assert_eq!(order.node.as_str(), "nas");
        assert_eq!(order.former_name.unwrap().as_str(), "w");
        assert_eq!(order.replaces, worker.marker.map(|marker| marker.order));
        assert!(servers.reinstall("w", &with_file(&renamed())).unwrap().is_repeated);
        worker.install(&servers.world.trust, order.number);
        assert_eq!(servers.world.hello(&worker), Answer::Boot);
        assert!(servers.world.sync(&worker, &worker.request("nas", 9)).manifest.is_some());
        servers.nodes = vec!["s1", "nas"];
        servers.first_is_well();
        assert_eq!(servers.world.core.cluster.record().workers, []);
        assert_eq!(servers.world.apply(&renamed(), true).unwrap().edits, []);
    }
}

#[test]
fn a_cancelled_rename_keeps_the_old_name_and_can_be_undone() {
    let (mut servers, worker) = start_reinstall("w", &renamed());
    servers.order("w", &ask(NodeAction::Cancel)).unwrap();
    assert_eq!(servers.world.hello(&worker), Answer::Boot);
    assert_eq!(servers.hint_of("w", ConditionCode::ReinstallDue), "muster node reinstall w");
    assert!(servers.world.apply(&renamed(), true).unwrap().warnings.concat().contains("node reinstall w"));
    assert_eq!(servers.world.apply(TOML, false).unwrap().edits.len(), 1);
    assert_eq!(servers.world.core.cx.config.held_identities, []);
}

#[test]
fn an_old_install_that_boots_after_the_rename_only_gets_back_to_the_installer() {
    let (mut servers, worker) = start_reinstall("w", &renamed());
    servers.world.order(&worker);
    servers.restart_provisioner();
    let report = |servers: &mut Servers| {
        let request = SyncRequest { held: true, ..worker.request("w", 9) };
        servers.world.sync(&worker, &request);
        (0..8).for_each(|_| servers.world.tick_after(100));
        servers.world.sync(&worker, &request)
    };
    servers.order("nas", &ask(NodeAction::Cancel)).unwrap();
    let reply = report(&mut servers);
    assert!(reply.manifest.is_none() && reply.commands.is_empty(), "k3s stays stopped");
    assert_eq!(servers.hint_of("nas", ConditionCode::ReinstallDue), "muster node reinstall nas");

    servers.reinstall("nas", &Reinstall::default()).unwrap();
    servers.drops_the_worker();
    let reply = report(&mut servers);
    let command = servers.world.verified(&reply.commands[0]);
    assert_eq!((command.node.as_str(), command.action), ("w", Action::Reboot { reinstall: true }));
    assert!(servers.world.order(&worker).former_name.is_some());
}

#[test]
fn a_promoted_worker_takes_the_lock_and_its_predecessor_stays_a_server() {
    let (mut servers, worker) = start_reinstall("w", &swapped());
    let role = |servers: &Servers, name: &str| servers.world.manifest(&name.parse().unwrap()).unwrap().role;
    assert_eq!(role(&servers, "w"), Role::Worker);
    let refused = servers.order("s3", &ask(NodeAction::Reinstall)).unwrap_err().to_string();
    assert!(refused.ends_with("hint: muster node reinstall w"), "{refused}");

    servers.world.order(&worker);
    servers.first_is_well();
    assert_eq!([role(&servers, "w"), role(&servers, "s3")], [Role::Server; 2]);
    assert_eq!(servers.world.status().cluster.lock.as_deref(), Some("w"));
}

#[test]
fn a_promoted_worker_waits_for_the_third_server() {
    let mut servers = Servers::only_first();
    servers.world.apply(&single(&[1, 4]), false).unwrap();
    let mut worker = servers.world.installed(4);
    servers.nodes = vec!["s1", "w"];
    while servers.does().is_some() {}
    let text =
        file(&[1, 3, 4]).replace("role = \"worker\"", "role = \"server\"\naddress = \"10.77.0.14/24\"");
    servers.reinstall("w", &with_file(&text)).unwrap();
    servers.worker_leaves(&worker);
    let order = servers.world.order(&worker);
    worker.install(&servers.world.trust, order.number);
    servers.world.hello(&worker);
    for sequence in 20..30 {
        servers.snapshot = Some(servers.world.pass(1_000).unix());
        servers.first_is_well();
        assert_eq!(servers.world.grant(&worker, "w", sequence), None);
    }
    let hints = format!("{:?}", servers.world.part("w").conditions);
    assert!(hints.contains("muster node explain s3"), "{hints}");
}

#[test]
fn the_first_of_two_promoted_workers_waits_for_the_second_unless_that_is_a_ready_worker() {
    [false, true].into_iter().for_each(promote_two_workers);
}

fn promote_two_workers(is_second_ready: bool) {
    let mut servers = Servers::only_first();
    servers.world.apply(&demoted(&single(&[1, 3, 4])), false).unwrap();
    let [mut second, mut first] = [3, 4].map(|n| servers.world.installed(n));
    servers.nodes = vec!["s1", "w"];
    while servers.does().is_some() {}
    let text =
        file(&[1, 3, 4]).replace("role = \"worker\"", "role = \"server\"\naddress = \"10.77.0.14/24\"");
    servers.reinstall("w", &with_file(&text)).unwrap();
    servers.worker_leaves(&first);
    let install = |servers: &mut Servers, machine: &mut Sim| {
        let order = servers.world.order(machine);
        machine.install(&servers.world.trust, order.number);
        servers.world.hello(machine);
    };
    install(&mut servers, &mut first);
    let may_join = |servers: &mut Servers| {
        (0..10).any(|_| {
            servers.snapshot = Some(servers.world.pass(1_000).unix());
            servers.first_is_well();
            servers.world.grant(&first, "w", servers.world.now.mono_ms).is_some()
        })
    };
    servers.nodes = if is_second_ready { vec!["s1", "s3"] } else { vec!["s1"] };
    assert_eq!(may_join(&mut servers), is_second_ready);
    if is_second_ready {
        return assert!(servers.world.part("s3").conditions.has(ConditionCode::ReinstallDue));
    }

    let hint = servers.hint_of("w", ConditionCode::ChangeWaits);
    servers.follow_hint(&hint).unwrap();
    servers.loses("s3");
    servers.drops_the_worker();
    install(&mut servers, &mut second);
    assert!(!may_join(&mut servers), "s3 has not reported yet");
    assert_eq!(servers.world.grant(&second, "s3", 1), None);
    assert!(may_join(&mut servers));
}

#[test]
fn a_promotion_outlasts_one_failed_probe() {
    let (mut servers, _worker) = Servers::with_worker();
    let mut report = servers.first_report();
    report.own.as_mut().unwrap().healthy = false;
    servers.says(1, report, Vec::new());
    let world = &mut servers.world;
    let name = "w".parse().unwrap();
    let error = world.core.reinstall(world.now, world.person(), &name, &with_file(&swapped())).unwrap_err();
    assert!(error.to_string().contains("s1"), "{error}");
    assert!(matches!(world.core.mark_temporary(world.now, &name, error), OperatorError::Temporary(_)));
}

#[test]
fn a_server_is_demoted_only_after_a_successor_has_joined() {
    let (mut servers, _worker) = Servers::with_worker();
    let alone = demoted(TOML);
    assert!(servers.refusal_of(&alone).contains("only if another machine takes its place"));
    assert_eq!(servers.reinstall("s3", &with_file(&alone)).unwrap_err(), servers.refusal_of(&alone));
    assert!(servers.reinstall("s3", &with_file(&swapped())).unwrap_err().ends_with("reinstall w"));

    let successor = "[[machine]]\nname = \"s4\"\nclass = \"mini-pc\"\nrole = \"server\"\n\
                     mac = [\"02:00:00:00:00:09\"]\naddress = \"10.77.0.19/24\"\n";
    servers.world.apply(&(alone + successor), false).unwrap();
    assert_eq!(servers.world.core.cx.config.servers().count(), 4);
    assert!(servers.reinstall("s3", &Reinstall::default()).unwrap_err().contains("stays a server until"));
}

#[test]
fn a_server_keeps_its_address_while_it_may_be_a_member_and_nobody_else_gets_it() {
    let (mut servers, _worker) = Servers::with_worker();
    let moved = TOML.replace("10.77.0.13", "10.77.0.23");
    let reused = format!("{moved}address = \"10.77.0.13/24\"");
    assert!(servers.reinstall("s3", &with_file(&reused)).unwrap_err().contains("uses 10.77.0.13 until"));
    let only_member = TOML.replace("10.77.0.11", "10.77.0.21");
    assert!(servers.reinstall("s1", &with_file(&only_member)).is_err());
    assert_eq!(servers.world.core.cx.config.text, TOML);

    servers.reinstall("s3", &with_file(&moved)).unwrap();
    assert_eq!(servers.world.hello(&servers.sims[2]), Answer::Boot);
    assert_eq!(servers.world.part("s3").address.as_deref(), Some("10.77.0.13"));
}

#[test]
fn a_workers_address_still_applies_in_place() {
    let (mut servers, _worker) = Servers::with_worker();
    servers.world.apply(&format!("{TOML}address = \"10.77.0.14/24\""), false).unwrap();
    assert_eq!(servers.world.part("w").address.as_deref(), Some("10.77.0.14"));
}

#[test]
fn a_node_whose_agent_would_refuse_the_new_name_stays_in_the_cluster() {
    let (mut servers, worker) = Servers::with_worker();
    servers.worker(&worker, 1, false);
    assert!(servers.reinstall("w", &with_file(&renamed())).unwrap_err().contains("is too old"));
}

#[test]
fn an_older_agent_that_was_off_at_the_request_is_reinstalled_under_its_old_name() {
    let (mut servers, mut worker) = start_reinstall("w", &renamed());
    worker.capabilities = None;
    let order = servers.world.order(&worker);
    assert_eq!((order.node.as_str(), order.former_name), ("w", None));
    worker.install(&servers.world.trust, order.number);
    servers.worker(&worker, 9, false);
    servers.nodes = vec!["s1", "w"];
    servers.first_is_well();
    assert_eq!(servers.hint_of("w", ConditionCode::ReinstallDue), "muster node reinstall w");
}
