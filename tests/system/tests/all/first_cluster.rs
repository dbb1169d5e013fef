//! The cluster of `make test`: the shortest way from a network boot to pods.

use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::container::blank::TRUST;
use rig::programs::KUBERNETES;
use rig::status::Machine;

#[test]
#[ignore = "needs kubernetes"]
fn three_servers_and_a_worker_install_themselves_and_run_pods() {
    let cluster = Cluster::new(Mode::Full(KUBERNETES), Config::new(3, 1));
    cluster.note("powering on four containers with empty disks; k3s is a stand-in around real Kubernetes");
    cluster.note("each needs its boot file to start, although no firmware runs that file");
    for machine in &cluster.containers {
        // It must come with the boot file.
        std::fs::remove_file(machine.path(TRUST)).unwrap();
        cluster.note(&machine.netboot());
        machine.power_on();
    }
    for node in (1..=4).map(name) {
        cluster.wait_for(&node, &format!("{node} is ready"), Machine::is_ready);
    }
    cluster.settle();
    rig::or_panic(cluster.provisioner.kubeconfig(&[]));

    let servers = cluster.get(&["nodes", "-l", "node-role.kubernetes.io/control-plane"]);
    assert_eq!(servers["items"].as_array().unwrap().len(), 3, "{servers:#}");
    let verified = cluster.provisioner.json(&["verify", "-o", "json"]);
    let passed = verified["checks"].as_array().unwrap().iter().filter(|check| check["result"] == "passed");
    assert_eq!(passed.count(), 4 * 4, "pod, DNS, network and Service on each node: {verified:#}");
    cluster.note("`muster verify` has checked a pod, DNS, the pod network and a Service on each node");
}
