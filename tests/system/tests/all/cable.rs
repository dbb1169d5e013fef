//! A worker's cable is unplugged for a while.

use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::status::Machine;

const WORKER: &str = "mini-pc-4";

#[test]
#[ignore = "slow; needs machines"]
fn an_unplugged_worker_is_shown_as_silent_and_returns_without_a_restart_of_k3s() {
    // One server and one worker, both ready.
    let cluster = Cluster::start(Mode::Seeded, Config::new(1, 1));
    let cable = cluster.lan.port(WORKER);

    cable.link(false).unwrap();
    cluster.wait_for(WORKER, "the worker is silent", |it| it.state.as_deref() == Some("silent"));
    assert!(cluster.provisioner.status().is_ready("mini-pc-1"), "the server is not affected");

    cable.link(true).unwrap();
    cluster.wait_for(WORKER, "the worker is ready again", Machine::is_ready);
    assert_eq!(cluster.container(WORKER).starts(), 1, "k3s was started once");
}
