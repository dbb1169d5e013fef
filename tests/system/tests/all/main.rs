//! Scenarios for the real programs, `muster` and `muster-agent`, with machines in containers.
//!
//! Each has its own [`rig::cluster::Cluster`], so they can run at the same time, in one process or in several.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// Machines that keep their own system join and leave a cluster.
mod adopt;
/// A worker is unplugged. CONTRIBUTING.md shows it as the example.
mod cable;
/// Three servers become one k3s cluster and stay one.
mod cluster;
/// Every display shows the same conditions of a troubled cluster.
mod conditions;
/// A blank machine installs the node image, and starts it with its own systemd.
mod container;
/// All servers are lost, and the cluster is restored from a snapshot.
mod disaster_recovery;
/// How long failures and planned changes interrupt the API and a Service.
mod failover;
/// Three servers and a worker, from empty disks to pods.
mod first_cluster;
/// An OS update that loses a simulated GPU rolls back.
mod gpu_update;
/// The provisioner runs on arm64, and in a container.
mod hosts;
/// A machine is installed while its provisioner is killed.
mod install;
/// containerd 2 hands Kata's pods to a stand-in shim.
mod kata_shim;
/// What Muster does with real Kubernetes.
mod kubernetes;
/// A worker follows its DHCP lease.
mod lease;
/// Machines are added, replaced, renamed and removed by following hints.
mod lifecycle;
/// The steps of other scenarios that check `muster node logs`.
mod logs;
/// Nodes try network files, and undo those that cut them off.
mod network_files;
/// A cluster moves to another subnet.
mod new_router;
/// Readers and administrators, also with an earlier release.
mod operators;
/// OS updates and rollbacks.
mod os_update;
/// The Debian package.
mod package;
/// Selects the rows of a scenario.
mod rows;
/// Commands and revocations with a full or read-only `/var`.
mod sick_disk;
/// `muster cluster destroy`, and the next cluster.
mod teardown;
/// `muster up` on a terminal.
mod up;

#[test]
fn the_example_in_contributing_is_a_scenario_that_runs() {
    assert!(include_str!("../../../../CONTRIBUTING.md").contains(include_str!("cable.rs")));
}

/// Runs a future on this thread.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// The key with which a provisioner signs.
fn online_key(provisioner: &rig::provisioner::Provisioner) -> muster_protocol::signed::OnlineKey {
    let state = muster::store::state_dir::StateDir::new(provisioner.state(""));
    muster::store::keys::read_online(&state, &provisioner.trust()).unwrap()
}
