//! Machines are declared and installed one by one, a worker first.

use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use std::fs;

#[test]
#[ignore = "soak: part of `make soak`"]
fn k3s_starts_only_when_all_servers_are_declared_and_every_node_knows_them() {
    let cluster = Cluster::build(Mode::Seeded, Config::new(3, 1));
    let muster = &cluster.provisioner;
    muster.edit(|config| config.machines().clear());
    muster.serve();
    cluster.admit().unwrap();
    let add = |n: u8| {
        muster.edit(|config| config.add_machine(n));
        muster.must(&["apply", "--yes"]);
        cluster.machine(n).seed(muster);
        cluster.machine(n).power_on();
    };
    [4, 1, 2].into_iter().for_each(add);
    for n in [1, 2] {
        cluster.wait_for(&name(n), "it waits", |it| it.says("waiting for 1 more server in cluster.toml"));
    }
    println!("{}", muster.status_text());
    assert_eq!([4, 1, 2].map(|n| cluster.machine(n).starts()), [0; 3]);

    add(3);
    cluster.settle();
    assert_eq!([1, 2, 3, 4].map(|n| cluster.machine(n).starts()), [1; 4]);
    assert_eq!(muster.events().iter().filter(|event| event.contains("created the cluster")).count(), 1);
    let read = |n: u8, path: &str| fs::read_to_string(cluster.machine(n).path(path)).unwrap();
    assert!(read(1, "etc/rancher/k3s/config.yaml").contains("\"10.77.0.13\""));
    assert_eq!(read(4, "run/muster/hosts").matches("k3s.lab.muster").count(), 3);
}
