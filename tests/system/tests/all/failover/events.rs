//! The events of the benchmark. Each begins with a healthy cluster, and undoes its fault.

use super::site::{Site, WORKER, next_server};
use rig::clients::api_pause::ApiClient;
use rig::clients::web::{Calls, Client};
use rig::cluster::Mode;
use rig::config::name;
use rig::lan::address;
use rig::programs::{KUBERNETES, node_image};
use rig::status::Machine;
use rig::wait::wait;
use std::time::Duration;

/// Unless its name says otherwise, an event hits the server that leads etcd, holds the virtual IP and runs Kubernetes'
/// controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    FollowerPower,
    WorkerPower,
    Power,
    LeaderOnlyCable,
    HolderOnlyCable,
    Reboot,
    Reinstall,
    /// Of all nodes, to another build of the same Kubernetes.
    Upgrade,
    /// Of all nodes.
    OsUpdate,
}

#[derive(Debug, Default)]
pub(super) struct Measurement {
    pub(super) api_pause: Duration,
    /// Of the clients that call the Service through an unaffected node.
    pub(super) calls: Vec<Calls>,
    /// How many other nodes became NotReady.
    pub(super) bystanders: usize,
}

impl Event {
    pub(super) const ALL: [Self; 9] = [
        Self::Power,
        Self::FollowerPower,
        Self::WorkerPower,
        Self::LeaderOnlyCable,
        Self::HolderOnlyCable,
        Self::Reboot,
        Self::Reinstall,
        Self::Upgrade,
        Self::OsUpdate,
    ];

    pub(super) fn measure(self, site: &Site, round: u64) -> Measurement {
        let main = site.find_controller_server();
        let other = next_server(main);
        match self {
            Self::LeaderOnlyCable => site.assign_duties(other, main),
            Self::HolderOnlyCable => site.assign_duties(main, other),
            _ => site.assign_duties(main, main),
        }
        match self {
            Self::Power => cut_power(site, main),
            Self::FollowerPower => cut_power(site, other),
            Self::WorkerPower => cut_power(site, WORKER),
            Self::LeaderOnlyCable | Self::HolderOnlyCable => pull_cable(site, other),
            Self::Reboot => restart_server(site, main, "reboot"),
            Self::Reinstall => restart_server(site, main, "reinstall"),
            Self::Upgrade => {
                let version = KUBERNETES.replace("+k3s1", &format!("+k3s{}", round + 1));
                site.cluster.provisioner.edit(|config| config.set("k3s", "version", version.as_str()));
                site.cluster.register_k3s(Mode::Full(KUBERNETES), &version);
                roll_out(site, &["apply", "--yes"], |it| it.evidence["k3s"]["version"] == version)
            }
            Self::OsUpdate => {
                let version = format!("round-{round}");
                crate::os_update::register(&site.cluster, &version, &node_image().unwrap());
                let is_updated = |it: &Machine| it.system.as_ref().is_some_and(|has| has.version == version);
                roll_out(site, &["apply", "--system", "--yes"], is_updated)
            }
        }
    }
}

fn call_service(site: &Site, through: u8) -> Client {
    Client::start(site.cluster.lan.provisioner(), &[address(through)])
}

/// Measures what `event` does while it hits node `n`.
fn observe(site: &Site, n: u8, event: impl FnOnce()) -> Measurement {
    let before = site.list_ready_transitions();
    let service = call_service(site, next_server(n));
    let api = ApiClient::start(site.cluster.lan.provisioner(), &site.api);
    event();
    let api_pause = api.end();
    let transitions = (1..).zip(before.into_iter().zip(site.list_ready_transitions()));
    let bystanders = transitions.filter(|(node, (before, after))| *node != n && before != after).count();
    Measurement { api_pause, calls: vec![service.end()], bystanders }
}

fn cut_power(site: &Site, n: u8) -> Measurement {
    let cable = site.cluster.lan.port(&name(n));
    let measurement = observe(site, n, || {
        // A container's kernel outlives it, and would close its connections.
        cable.link(false).unwrap();
        site.cluster.machine(n).power_off();
        wait("the Service drops the node", || !site.list_serving_nodes().contains(&name(n)));
    });
    cable.link(true).unwrap();
    site.cluster.machine(n).power_on();
    measurement
}

/// The cable returns as soon as the API works, so this says nothing about the Service.
fn pull_cable(site: &Site, n: u8) -> Measurement {
    let cable = site.cluster.lan.port(&name(n));
    let measurement = observe(site, n, || cable.link(false).unwrap());
    cable.link(true).unwrap();
    Measurement { calls: Vec::new(), ..measurement }
}

fn restart_server(site: &Site, n: u8, command: &str) -> Measurement {
    let machine = site.cluster.machine(n);
    let starts = machine.starts();
    observe(site, n, || {
        site.cluster.provisioner.must(&["node", command, &name(n), "--yes"]);
        wait("it has restarted", || machine.starts() > starts && machine.is_ready());
        site.cluster.settle();
    })
}

/// The Service is called through the worker until its turn comes, and then through a server.
fn roll_out(site: &Site, command: &[&str], is_done: impl Fn(&Machine) -> bool) -> Measurement {
    let cluster = &site.cluster;
    let api = ApiClient::start(site.cluster.lan.provisioner(), &site.api);
    let through_worker = call_service(site, WORKER);
    cluster.provisioner.must(command);
    for server in super::site::SERVERS {
        cluster.wait_for(&name(server), "a server is done", &is_done);
    }
    let through_server = call_service(site, 1);
    let first_calls = through_worker.end();
    cluster.wait_for(&name(WORKER), "the worker is done", &is_done);
    cluster.settle();
    Measurement { api_pause: api.end(), calls: vec![first_calls, through_server.end()], bystanders: 0 }
}
