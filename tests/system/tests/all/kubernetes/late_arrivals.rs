//! A node is ready before it lists its images, has its labels, or offers its GPU. `muster up` waits for them.

use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::first_install::ADD_GPU;
use rig::programs::KUBERNETES;
use rig::wait::LIMIT;

const GPU_HOST: &str = "mini-pc-4";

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
    cluster.provisioner.kubeconfig(&[]).unwrap();
    // Otherwise the GPU would arrive during the wait for this image.
    cluster.wait("the server lists busybox", || cluster.get(&["nodes"]).to_string().contains("busybox"));
    cluster.adopt(host);

    let table = run_up(&cluster);
    assert!(table.contains(&format!("{GPU_HOST}: gpu, cuda not checked: a stand-in")));
    assert_eq!(cluster.get(&["node", GPU_HOST])["status"]["allocatable"]["nvidia.com/gpu"], "1");
}

/// Returns the results of the checks.
fn run_up(cluster: &Cluster) -> String {
    let output = cluster.provisioner.run(&["up", "--yes", "--no-doctor"], 2 * LIMIT).unwrap();
    cluster.note(&format!("muster up has ended:\n{}{}", output.stderr, output.stdout));
    assert_eq!(output.code, Some(0));
    output.stdout
}
