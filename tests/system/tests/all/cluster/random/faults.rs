//! Begins and ends faults. They may overlap: a part works again when the last fault that affects it has ended.

use super::steps::Fault;
use super::{Counts, Etcd, MACHINES, SERVERS, WORKER};
use rig::cluster::Cluster;
use rig::config::name;
use rig::container::Container;
use std::time::{Duration, Instant};

pub(super) struct Faults<'a> {
    cluster: &'a Cluster,
    etcd: &'a Etcd,
    /// Each with its end.
    active: Vec<(Fault, Instant)>,
    /// In this round.
    has_lost_server_disk: bool,
    pub(super) begun: Counts,
}

impl<'a> Faults<'a> {
    pub(super) fn new(cluster: &'a Cluster, etcd: &'a Etcd) -> Self {
        Self { cluster, etcd, active: Vec::new(), has_lost_server_disk: false, begun: Counts::default() }
    }

    pub(super) fn begin(&mut self, fault: Fault, length: Duration, is_operator_idle: bool) {
        let cluster = self.cluster;
        if let Fault::DeadDisk(n) = fault
            && n != WORKER
        {
            if !(is_operator_idle && self.can_spare_server(n)) {
                return cluster.note(&format!("{fault:?} is left out: the quorum may need that disk"));
            }
            self.has_lost_server_disk = true;
        }
        cluster.note(&format!("{fault:?} for {length:?}"));
        self.begun.add(&format!("{fault:?}"));
        match fault {
            Fault::PowerCut(n) => cluster.machine(n).power_off(),
            Fault::PulledCable(_) => {}
            Fault::DeadDisk(n) => replace_system_disk(cluster.machine(n), self.begun.total()),
            Fault::Blackout | Fault::LateSwitch => {
                cluster.containers.iter().for_each(Container::freeze);
                cluster.provisioner.kill();
                cluster.containers.iter().for_each(Container::power_off);
            }
            Fault::ProvisionerKilled => cluster.provisioner.kill(),
            Fault::ProvisionerOff => cluster.provisioner.stop(),
        }
        self.active.push((fault, Instant::now() + length));
        self.set_cables_and_power();
    }

    pub(super) fn end_due(&mut self) {
        let ended = Vec::from_iter(self.active.extract_if(.., |(_, end)| *end <= Instant::now()));
        for (fault, _) in ended {
            self.cluster.note(&format!("    {fault:?} ends"));
            self.set_cables_and_power();
        }
    }

    pub(super) fn end_all(&mut self) {
        self.active.clear();
        self.has_lost_server_disk = false;
        self.set_cables_and_power();
    }

    /// Also switches on the machines that were shut down.
    fn set_cables_and_power(&self) {
        let is_free_of = |faults: &[Fault]| !self.active.iter().any(|(fault, _)| faults.contains(fault));
        for n in MACHINES {
            self.cluster
                .lan
                .port(&name(n))
                .link(is_free_of(&[Fault::PulledCable(n), Fault::LateSwitch]))
                .unwrap();
            if is_free_of(&[Fault::PowerCut(n), Fault::DeadDisk(n), Fault::Blackout]) {
                ensure_power(self.cluster, n);
            }
        }
        if is_free_of(&[Fault::ProvisionerKilled, Fault::ProvisionerOff, Fault::Blackout]) {
            self.cluster.provisioner.serve();
        }
    }

    /// Whether both other servers are voters, and neither is about to leave.
    fn can_spare_server(&self, n: u8) -> bool {
        let Ok(status) = self.cluster.provisioner.try_status() else { return false };
        let stays = |other: u8| status.machine(&name(other)).is_some_and(|it| it.change.is_none());
        !self.has_lost_server_disk
            && status.source == "provisioner"
            && SERVERS.into_iter().filter(|other| *other != n).all(stays)
            && self.etcd.three_voters()
    }
}

/// Switches a machine on unless it runs.
pub(super) fn ensure_power(cluster: &Cluster, n: u8) {
    let machine = cluster.machine(n);
    if machine.went_off() {
        cluster.note(&format!("    {} has shut down, and is switched on", machine.name));
        machine.power_off();
    }
    if !machine.is_on() {
        machine.power_on();
    }
}

fn replace_system_disk(machine: &Container, serial: usize) {
    machine.power_off();
    // A loop device may still write to the old file.
    std::fs::remove_file(machine.disk_path()).unwrap();
    machine.empty_disk();
    machine.put("sys/block/nvme0n1/device/serial", format!("NEW-{serial}").as_bytes());
    machine.put("sys/block/nvme0n1/wwid", format!("eui.ff{serial:014x}").as_bytes());
}
