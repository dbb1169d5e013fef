//! A server and the worker have a data disk, which gets one more file in each round. A pod uses that of the worker.

use super::WORKER;
use crate::kubernetes::data_disk::{KEEPER, MOUNT, declare, pod_prints};
use rig::cluster::Cluster;
use rig::config::{Config, name};

const DISKS: [(u8, &str); 2] = [(2, "DATA-2"), (WORKER, "DATA-4")];

pub(super) fn declare_disks(config: &mut Config) {
    DISKS.into_iter().for_each(|(n, serial)| declare(config, &name(n), serial));
}

pub(super) fn insert_disks(cluster: &Cluster) {
    DISKS.into_iter().for_each(|(n, serial)| cluster.machine(n).add_data_disk(serial));
}

pub(super) fn start_pod(cluster: &Cluster) {
    cluster.apply(KEEPER);
}

pub(super) fn write_files(cluster: &Cluster, round: usize) {
    for (n, _) in DISKS {
        cluster.machine(n).run(&format!("echo {round} >{MOUNT}/round-{round:04}; sync -f {MOUNT}"));
    }
}

pub(super) fn assert_files_are_kept(cluster: &Cluster, rounds: usize) {
    let expected = String::from_iter((1..=rounds).map(|round| format!("{round}\n")));
    for (n, serial) in DISKS {
        assert_eq!(cluster.machine(n).run(&format!("cat {MOUNT}/round-*")), expected, "on {serial}");
    }
    pod_prints(cluster, "the pod reads all its files", "cat /data/round-*", &expected);
}
