//! Repairs and revocations work while `/var` refuses writes, also with release 0.4.0 on either side.

use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::container::Container;
use rig::lan::address;
use rig::programs::{arch, built, old_release};
use std::os::unix::fs::MetadataExt;

/// ext4 aborts its journal, as after a write error.
pub(crate) const ABORT_VAR: &str =
    "mount -o remount,errors=remount-ro,abort /var || true; ! touch /var/probe";
const FILL_VAR: &str = "fallocate -l 1T /var/large || true; ! cat /dev/zero >/var/rest";
const LOOP_MAJOR: u64 = 7;
const WORKER: u8 = 4;

/// Runs a script that harms `/var`, after checking that this is a file system of the machine alone.
pub(crate) fn damage_var(machine: &Container, script: &str) {
    let device: u64 = machine.run("stat -c %d /var").trim().parse().unwrap();
    assert_eq!(nix::sys::stat::major(device), LOOP_MAJOR);
    for of_host in [machine.disk_path(), "/".into(), "/var".into()] {
        assert_ne!(of_host.metadata().unwrap().dev(), device);
    }
    machine.run(script);
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_node_whose_disk_refuses_writes_is_still_operated() {
    let cluster = Cluster::start(Mode::Light, Config::new(1, 1));
    let (muster, worker) = (&cluster.provisioner, cluster.machine(WORKER));
    for script in [ABORT_VAR, FILL_VAR] {
        make_sick(&cluster, script);
        cluster.wait("the log has new lines", || {
            worker.run("systemd-run --wait --collect --unit=probe echo logged-while-sick");
            worker.run("journalctl --boot --unit=probe").contains("logged-while-sick")
        });
        muster.must(&["node", "logs", &worker.name]);
        for keys in [vec![], vec![muster.public_key().unwrap()]] {
            muster.edit(|config| config.set("ssh", "authorized_keys", keys.clone()));
            muster.must(&["apply", "--yes"]);
            cluster.wait("SSH follows the list of keys", || {
                muster.ssh(&format!("root@{}", address(WORKER)), "true").is_err() == keys.is_empty()
            });
        }
        let installs = worker.installs();
        muster.must(&["node", "reinstall", &worker.name, "--yes"]);
        cluster.wait("it is installed again", || worker.installs() == installs + 1);
        cluster.settle();
    }
    // A failing disk may not deliver the program.
    worker.run("mount --bind /dev/null /usr/bin/systemctl");
    reboot_worker(&cluster);
    make_sick(&cluster, FILL_VAR);
    damage_var(cluster.machine(1), ABORT_VAR);
    cluster.wait_for(&name(1), "the server is sick, too", |it| {
        it.find_condition("system-disk-unusable").is_some()
    });
    muster.must(&["cluster", "stop", "--yes"]);
    cluster.wait("both are off", || cluster.containers.iter().all(Container::went_off));
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn commands_work_with_the_old_release_on_either_side() {
    let release = old_release("5f63e8dc").unwrap();
    let mut cluster = Cluster::new(Mode::Light, Config::new(1, 2));
    cluster.containers[2].agent = release.join("muster-agent");
    cluster.bring_up(Mode::Light);
    let muster = &cluster.provisioner;
    let switch_to = |program: &std::path::Path| {
        muster.stop();
        muster.use_program(program).unwrap();
        muster.serve();
    };
    order_reboot_and_await(&cluster, cluster.containers[2].n);
    cluster.settle();

    switch_to(&release.join(format!("muster-{}", arch())));
    cluster.settle();
    make_sick(&cluster, FILL_VAR);
    order_reboot_and_await(&cluster, WORKER);
    cluster.machine(WORKER).run("rm /var/large");
    cluster.settle();
    // Its commands name no boot, so one that cannot be saved could run again after the reboot.
    make_sick(&cluster, ABORT_VAR);
    muster.must(&["node", "reboot", &name(WORKER), "--yes"]);
    cluster.wait("the refusal is reported", || muster.status_text().contains("upgrade muster"));
    switch_to(&built("muster"));
    reboot_worker(&cluster);
}

fn make_sick(cluster: &Cluster, script: &str) {
    damage_var(cluster.machine(WORKER), script);
    cluster.wait_for(&name(WORKER), "the disk is reported", |it| !it.is_ready() && it.says("/var "));
}

fn reboot_worker(cluster: &Cluster) {
    order_reboot_and_await(cluster, WORKER);
    cluster.settle();
}

fn order_reboot_and_await(cluster: &Cluster, n: u8) {
    let read_boot = || cluster.machine(n).status().map(|status| status.boot);
    let before = read_boot();
    cluster.provisioner.must(&["node", "reboot", &name(n), "--yes"]);
    cluster.wait("its agent runs in a new boot", || read_boot().is_some_and(|boot| Some(boot) != before));
}
