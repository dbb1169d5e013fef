//! A node is ready before it lists its images, has its labels, or offers its GPU. `muster up` waits for them.

use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::programs::KUBERNETES;
use rig::wait::LIMIT;

const GPU_HOST: &str = "mini-pc-4";
/// These mounts exist only in the container.
const ADD_GPU: &str = "for d in /sys/bus /sys/module /proc/driver; do mount -t tmpfs tmpfs $d; done
    mkdir -p /sys/bus/pci/devices/0000:01:00.0 /sys/module/nvidia /proc/driver/nvidia/gpus/0000:01:00.0
    cd /sys/bus/pci/devices/0000:01:00.0; echo 0x10de >vendor; echo 0x2684 >device; echo 0x030000 >class
    touch /proc/driver/nvidia/gpus/0000:01:00.0/information /usr/bin/nvidia-container-runtime";

#[test]
#[ignore = "soak: part of `make soak`"]
fn up_waits_for_the_images_of_a_single_server() {
    let cluster = Cluster::new(Mode::Full(KUBERNETES), Config::new(1, 0));
    cluster.power_on();
    let table = run_up(&cluster);
    assert!(table.contains("mini-pc-1  ok   ok   -        ok"));
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn up_waits_for_a_gpu_and_names_its_stand_in() {
    let mut config = Config::new(1, 1);
    let declared = config.machine(GPU_HOST);
    declared.retain(|key, _| !["address", "install"].contains(&key));
    declared.extend([("os".into(), "keep".into()), ("class".into(), "rtx-host".into())]);
    let cluster = Cluster::new(Mode::Full(KUBERNETES), config);
    let host = cluster.container(GPU_HOST);
    host.disable_firewall();
    cluster.power_on();
    cluster.wait_for_ssh(host);
    host.run(ADD_GPU);
    cluster.wait_for("mini-pc-1", "the server is ready", rig::status::Machine::is_ready);
    cluster.adopt(host);

    let table = run_up(&cluster);
    assert!(table.contains(&format!("{GPU_HOST}: gpu not checked: a stand-in")));
    assert_eq!(cluster.get(&["node", GPU_HOST])["status"]["allocatable"]["nvidia.com/gpu"], "1");
}

/// Returns the results of the checks.
fn run_up(cluster: &Cluster) -> String {
    let output = cluster.provisioner.run(&["up", "--yes", "--no-doctor"], 2 * LIMIT).unwrap();
    cluster.note(&format!("muster up has ended:\n{}{}", output.stderr, output.stdout));
    assert_eq!(output.code, Some(0));
    output.stdout
}
