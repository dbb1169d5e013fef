//! A pod's volume on a data disk survives an OS update, a reinstall, a loose cable and the death of the system disk.

use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::container::Container;
use rig::container::blank::DATA_DISK;
use rig::programs::{KUBERNETES, node_image};
use rig::wait::LIMIT;
use std::collections::BTreeMap;
use std::process::Command;

const SERVER: &str = "mini-pc-1";
const WORKER: &str = "mini-pc-4";
pub(crate) const MOUNT: &str = "/var/mnt/data";
/// A pod with a volume on the worker's data disk.
pub(crate) const KEEPER: &str = include_str!("data_disk.yaml");

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_volume_on_a_data_disk_outlives_the_system_disk() {
    let mut config = Config::new(1, 1);
    config.machine(SERVER).insert("disk".into(), "serial:DISK-1".into());
    config.machine(WORKER).insert("replace".into(), "auto".into());
    declare(&mut config, WORKER, "DATA-4");
    let cluster = Cluster::new(Mode::Full(KUBERNETES), config);
    let (muster, server, worker) = (&cluster.provisioner, cluster.machine(1), cluster.machine(4));
    server.add_data_disk("DATA-1");
    worker.add_data_disk("DATA-4");
    cluster.power_on();
    cluster.settle();
    assert_eq!(worker.run("ls /sys/block"), "nvme0n1\nsda\n", "it sees no disk of the host");
    muster.kubeconfig(&[]).unwrap();
    cluster.apply(KEEPER);
    pod_prints(
        &cluster,
        "the pod writes",
        "echo precious >/data/file && sync /data/file /data && echo ok",
        "ok\n",
    );
    let reads =
        |when: &str| pod_prints(&cluster, &format!("the pod reads {when}"), "cat /data/file", "precious\n");

    muster.edit(|config| declare(config, SERVER, "DATA-1"));
    muster.must(&["apply", "--yes"]);
    cluster.wait("a running node mounts its new disk", || {
        server
            .inside("findmnt")
            .args(["--source", "/dev/sda", "--mountpoint", MOUNT])
            .output()
            .unwrap()
            .status
            .success()
    });

    cluster.register_image(&node_image().unwrap(), &["--image-version", "second", "--cmdline", "second"]);
    muster.must(&["apply", "--system", "--yes", "--wait"]);
    assert_eq!(muster.status().machine(WORKER).unwrap().system.as_ref().unwrap().version, "second");
    reads("after an OS update");

    let asked = muster.check(&["node", "reinstall", WORKER, "--yes", "--wait"], LIMIT).unwrap().stderr;
    assert!(asked.contains("The data disk serial:DATA-4 at /var/mnt/data is not erased"), "{asked}");
    assert!(asked.split_once("It is kept").is_some_and(|(_, kept)| kept.contains("/mnt/data")), "{asked}");
    assert_eq!(worker.installs(), 2);
    reads("after a reinstall");

    worker.run("sync -f /var");
    worker.power_off();
    let before = checksum(worker);
    worker.without_disk("sda", || nothing_reaches_the_system_disk(&cluster));
    worker.empty_disk();
    worker.without_disk("nvme0n1", || the_data_disk_is_not_offered(&cluster));
    assert_eq!(checksum(worker), before);

    worker.power_on();
    cluster.settle();
    reads("with a new system disk");
}

fn nothing_reaches_the_system_disk(cluster: &Cluster) {
    let worker = cluster.machine(4);
    worker.power_on();
    cluster.wait_for(WORKER, "the node says that its disk is missing", |it| {
        it.state.as_deref() == Some("degraded") && it.says("the disk is missing")
    });
    pod_prints(
        cluster,
        "a pod of root cannot write",
        "id -u; touch /data/new || echo refused",
        "0\nrefused\n",
    );
    assert_eq!(worker.run(&format!("ls -A {MOUNT}")), "");
    worker.power_off();
}

fn the_data_disk_is_not_offered(cluster: &Cluster) {
    let (muster, worker) = (&cluster.provisioner, cluster.machine(4));
    worker.power_on();
    cluster.wait_for(WORKER, "the system disk is dead", |it| it.says("muster node reinstall"));
    muster.must(&["node", "reinstall", WORKER, "--yes"]);
    cluster.wait_for(WORKER, "no disk is left for the install", |it| {
        it.says("data disks are never installed on")
    });
    let plan = muster.json(&["plan", WORKER, "-o", "json"]);
    let [disk] = &plan[0]["disks"].as_array().unwrap()[..] else { panic!("{plan:#}") };
    assert!(disk["data_disk"] == MOUNT && disk["plan_id"].is_null() && disk["chosen"] == false, "{plan:#}");
    assert!(muster.refused(&["node", "install", WORKER]).contains("never installed on"));
    worker.power_off();
}

pub(crate) fn declare(config: &mut Config, machine: &str, serial: &str) {
    let disk = BTreeMap::from([("serial", serial), ("mount", MOUNT)]);
    config.machine(machine).insert("data_disks".into(), vec![disk].into());
}

pub(crate) fn pod_prints(cluster: &Cluster, what: &str, script: &str, expected: &str) {
    cluster.wait(what, || {
        let output =
            cluster.kubectl_command(&["exec", "deployment/keeper", "--", "sh", "-c", script]).output();
        output.unwrap().stdout == expected.as_bytes()
    });
}

/// Of the data disk. tar skips holes, but which zeros count as holes depends on the page cache. In a copy, all do.
fn checksum(machine: &Container) -> String {
    let script = r#"set -eo pipefail; cp --sparse=always "$0" "$0.copy"
        tar --sparse --mtime=@0 -cPf - "$0.copy" | sha256sum; rm "$0.copy""#;
    netns::must(Command::new("bash").args(["-c", script]).arg(machine.path(DATA_DISK)))
}
