//! A cluster is destroyed while one machine is off, and its machines form the next one.

use nix::sys::signal::Signal;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, K3S, name};
use rig::container::blank::DATA_DISK;
use rig::container::{Container, Disk};
use rig::first_install::{install_on_provisioner, muster_command};
use rig::needles::Needles;
use rig::wait::LIMIT;

const UP: &str = "up --yes --admit --no-verify --no-doctor --timeout 6m";
const DESTROY: &str = "cluster destroy --confirm lab --timeout 4m";

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_destroyed_cluster_leaves_no_secret_and_its_machines_form_the_next_one() {
    let cluster = declare_machines();
    let _mirror = install_on_provisioner(&cluster, K3S);
    let muster = &cluster.provisioner;
    let [server, worker, host] = [1, 4, 5].map(|n| cluster.machine(n));
    host.trust(muster);
    host.disable_firewall();
    host.power_on();
    // Without a terminal, it leaves the adoption to its own command.
    run_up(&cluster, &[server, worker], 6);
    cluster.adopt(host);
    run(&cluster, "status --wait", 0);
    let first = muster.trust().cluster;
    let secrets = collect_secrets(server, worker);
    let count_secrets = |machine: &Container| secrets.search(&machine.disk_path()).unwrap().0.len();
    worker.run("echo holiday-photos-of-2019 >/var/mnt/data/photos; sync");
    cluster.note(&format!("secrets on the disks: {:?}", [server, worker].map(count_secrets)));
    assert!(count_secrets(server) > 0);

    worker.power_off();
    let last_data_write = || worker.path(DATA_DISK).metadata().unwrap().modified().unwrap();
    assert!(run(&cluster, DESTROY, 6).contains("keys:\n  mini-pc-4: it does not report\nhint"));
    assert!(count_secrets(worker) > 0 && muster.state("keys/online.key").exists());
    cluster.wait("the adopted host is restored", || !host.path("var/lib/muster").exists());
    assert!(!host.path("var/lib/rancher/k3s").exists());
    host.power_off();
    run(&cluster, "status", 0);
    assert!(run(&cluster, UP, 1).contains("being destroyed"));
    muster.end_background_service(Signal::SIGKILL);
    assert!(run(&cluster, UP, 1).contains("being destroyed"));

    muster.serve();
    let before = last_data_write();
    worker.power_on();
    run(&cluster, DESTROY, 0);
    muster.stop();
    assert_eq!(last_data_write(), before);
    assert!(muster.state(&format!("destroyed-{first}/recovery.key")).exists());
    for machine in [server, worker] {
        cluster.wait("a machine has powered off", || machine.went_off());
        machine.power_off();
        assert!(machine.key().is_none() && count_secrets(machine) == 0);
    }

    muster.edit(|config| drop(config.machines().pop()));
    run_up(&cluster, &[server, worker], 0);
    assert_ne!(muster.trust().cluster, first);
    assert!(worker.run("cat /var/mnt/data/photos").contains("holiday"));
    assert_eq!([server, worker].map(count_secrets), [0, 0]);

    abandon_worker(&cluster);
    muster.end_background_service(Signal::SIGTERM);
}

/// Beside the next cluster, it neither joins nor is installed, although it is declared and a window is open.
fn abandon_worker(cluster: &Cluster) {
    let [server, worker] = [1, 4].map(|n| cluster.machine(n));
    let muster = &cluster.provisioner;
    worker.power_off();
    assert!(
        run(cluster, &format!("{DESTROY} --abandon"), 0).contains("erase them:\n  mini-pc-4: disk nvme0n1")
    );
    server.power_off();
    let with_worker = Config::read(&muster.config_file()).unwrap();
    muster.edit(|config| drop(config.machines().pop()));
    run_up(cluster, &[server], 0);
    with_worker.write(&muster.config_file()).unwrap();
    run(cluster, "apply --yes", 0);
    cluster.admit().unwrap();

    let starts = worker.starts();
    worker.power_on();
    cluster.wait("its old system has started k3s", || worker.starts() > starts);
    assert!(run(cluster, "status --wait --timeout 20s", 5).contains("mini-pc-4 is unseen"));
    assert!(!server.kubectl(&["get", "nodes", "-o", "json"]).unwrap().contains("mini-pc-4"));
    worker.power_off();

    worker.netboot();
    worker.start(worker.command(&worker.boot).arg(&worker.dir));
    cluster.wait("its disk needs a confirmation", || muster.status_text().contains("disk-not-empty"));
    run(cluster, "status", 0);
}

/// A server, a worker with a data disk, and a host that keeps its OS. The provisioner has only `cluster.toml`.
fn declare_machines() -> Cluster {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    let mut config = Config::new(1, 2);
    let disk = std::collections::BTreeMap::from([("serial", "PHOTOS"), ("mount", "/var/mnt/data")]);
    config.machine(&name(4)).insert("data_disks".into(), vec![disk].into());
    let host = config.machine(&name(5));
    host.retain(|key, _| !["address", "install"].contains(&key));
    host.insert("os".into(), "keep".into());
    cluster.provisioner.allow_login(&mut config).unwrap();
    config.write(&cluster.provisioner.config_file()).unwrap();
    cluster.lan.start_dhcp(&[]).unwrap();
    for (declared, disk) in config.declared().iter().zip([Disk::Blank, Disk::Blank, Disk::Kept]) {
        cluster.add_container(declared, disk).unwrap();
    }
    cluster.machine(4).add_data_disk("PHOTOS");
    cluster
}

fn run(cluster: &Cluster, line: &str, code: i32) -> String {
    let command = muster_command(cluster, &line.split(' ').collect::<Vec<_>>());
    let output = cluster.provisioner.finish(line, command, 2 * LIMIT).unwrap();
    let text = output.stdout + &output.stderr;
    cluster.note(&format!("$ muster {line}\n{text}"));
    assert_eq!(output.code, Some(code));
    text
}

fn run_up(cluster: &Cluster, machines: &[&Container], code: i32) {
    std::thread::scope(|scope| {
        let up = scope.spawn(|| run(cluster, UP, code));
        cluster.wait("the new provisioner answers", || {
            assert!(!up.is_finished());
            cluster.provisioner.try_status().is_ok()
        });
        for machine in machines {
            machine.netboot();
            machine.power_on();
        }
    });
}

/// The node keys and passwords, and both of k3s's tokens.
fn collect_secrets(server: &Container, worker: &Container) -> Needles {
    let mut values = Vec::new();
    for machine in [server, worker] {
        values.push(machine.key().unwrap().seed().to_vec());
        values.push(machine.run("sync; cat /etc/rancher/node/password").trim().into());
    }
    for file in ["token", "agent-token"] {
        let token = server.run(&format!("cat /var/lib/rancher/k3s/server/{file}"));
        values.push(token.trim().rsplit(':').next().unwrap().into());
    }
    let mut needles = Needles::default();
    needles.add(0, &values).unwrap();
    needles
}
