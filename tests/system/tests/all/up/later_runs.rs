//! `muster up` is run again after each event in a cluster's life, and offers what the event needs.

use super::{
    Answers, TABLE, add_machines, add_real_agent, install_on_provisioner, muster_command, operate_with,
};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, Declared, K3S, name};
use rig::container::Disk;
use rig::lan::{address, mac};
use rig::terminal::Terminal;

const OPEN_WINDOW: (&str, &str) = ("Open a discovery window", "y");
const REINSTALL: (&str, &str) = ("Reinstall ", "y");
/// The PC that becomes the only installed worker.
const WORKER: u8 = 5;
const ADOPTED_HOST: u8 = 6;

#[test]
#[ignore = "soak: part of `make soak`"]
fn later_runs_grow_and_repair_the_cluster() {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, None);
    plug_in(&mut cluster, WORKER, Disk::Blank);
    let _mirror = install_on_provisioner(&cluster, K3S);

    assert!(run_up(&cluster, &[1], &[]).contains("With one server"));
    let with_kata = Terminal::start(muster_command(&cluster, &["up", "--kata"])).unwrap();
    assert_eq!(operate_with(&cluster, &with_kata, &[], &[], |_| false), Some(2), "the file has no [kata]");
    let etcd_before = cluster.provisioner.status().etcd.unwrap().cluster_id.unwrap();
    assert!(run_up(&cluster, &[2, 3], &[OPEN_WINDOW]).contains("The cluster grows to 3 servers"));
    replace_server_and_add_worker(&cluster);
    swap_disk(&cluster);
    rename_worker(&cluster);
    remove_and_add_worker(&cluster);
    adopt_again(&mut cluster);

    let etcd = cluster.provisioner.status().etcd.unwrap();
    assert_eq!(etcd.members.len(), 3);
    assert_eq!(etcd.cluster_id, Some(etcd_before));
}

fn replace_server_and_add_worker(cluster: &Cluster) {
    cut_power(cluster, 1, &name(1));
    // A "no" leads back to the table.
    let answers = [
        OPEN_WINDOW,
        (TABLE, "1 replace mini-pc-1"),
        (TABLE, "1 name x"),
        (TABLE, "2 name spare"),
        ("Reinstall ", "n"),
        REINSTALL,
    ];
    assert!(run_up(cluster, &[4, WORKER], &answers).contains("type: 1 replace mini-pc-1"));
    let declared = Config::read(&cluster.provisioner.config_file()).unwrap().declared();
    assert_eq!(declared.len(), 4);
    assert_eq!(declared[0].mac, [mac(4).to_string()]);
}

fn swap_disk(cluster: &Cluster) {
    let worker = cluster.machine(WORKER);
    worker.power_off();
    worker.empty_disk();
    worker.power_on();
    cluster.wait_for("spare", "the worker waits", |it| it.state.as_deref() == Some("waiting"));
    run_up(cluster, &[], &[REINSTALL]);
    assert_eq!(worker.installs(), 2);
}

fn rename_worker(cluster: &Cluster) {
    cluster.provisioner.edit(|config| drop(config.machine("spare").insert("name".into(), "nas".into())));
    run_up(cluster, &[], &[REINSTALL]);
    assert!(cluster.provisioner.status().is_ready("nas"));
}

/// The second run lists the removed machine's own install as data.
fn remove_and_add_worker(cluster: &Cluster) {
    cluster
        .provisioner
        .edit(|config| config.machines().retain(|entry| entry["name"].as_str() != Some("nas")));
    // The removal and the edit are confirmed separately.
    run_up(cluster, &[], &[("Continue", "y"); 2]);
    assert!(cluster.provisioner.status().machine("nas").is_none());

    cluster.machine(WORKER).power_off();
    // "keep" skips the machine, and leads back to the table.
    let answers = [OPEN_WINDOW, (TABLE, ""), ("Type \"erase", "keep"), (TABLE, "1 worker")];
    assert!(run_up(cluster, &[WORKER], &answers).contains("HAS DATA"));
    assert!(cluster.provisioner.status().is_ready(&name(4)));
}

fn adopt_again(cluster: &mut Cluster) {
    add_real_agent(&cluster.dir.join("dist"));
    cluster.provisioner.allow_login(&mut Config::new(1, 0)).unwrap();
    plug_in(cluster, ADOPTED_HOST, Disk::Kept);
    let host = cluster.machine(ADOPTED_HOST);
    let login = format!("admin@{}", address(host.n));
    let boot_host = || {
        host.trust(&cluster.provisioner);
        host.disable_firewall();
        host.power_on();
        cluster.wait_for_ssh(host);
    };
    boot_host();
    run_up(cluster, &[], &[("SSH login", &login), (TABLE, "1 name spark")]);
    cut_power(cluster, ADOPTED_HOST, "spark");
    host.install_fresh_os();
    boot_host();
    assert!(
        run_up(cluster, &[], &[("SSH login", &login), ("Continue", "y")]).contains("If it has a fresh OS")
    );
}

fn plug_in(cluster: &mut Cluster, n: u8, disk: Disk) {
    let declared = Declared { mac: vec![mac(n).to_string()], ..Declared::new(&name(n), "", "") };
    cluster.add_container(&declared, disk).unwrap();
}

fn cut_power(cluster: &Cluster, n: u8, node: &str) {
    cluster.machine(n).power_off();
    cluster.wait_for(node, &format!("{node} is silent"), |it| it.state.as_deref() == Some("silent"));
}

/// The operator powers on `machines` when asked to. Returns the screen.
fn run_up(cluster: &Cluster, machines: &[u8], answers: Answers<'_>) -> String {
    let args = ["up", "--no-doctor", "--no-kata"];
    println!("$ muster {}", args.join(" "));
    let terminal = Terminal::start(muster_command(cluster, &args)).unwrap();
    assert_eq!(operate_with(cluster, &terminal, machines, answers, |_| false), Some(0));
    cluster.settle();
    terminal.raw()
}
