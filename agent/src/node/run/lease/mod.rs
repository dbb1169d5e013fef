//! Follows the DHCP lease of an installed node, which can come late, change, or get lost.
//!
//! The current lease replaces the one in the boot record. The status and the k3s gate read it there. Servers have a declared
//! address, so no lease changes the address of an etcd member.

/// Chooses the address.
mod choose;
/// Decides when k3s restarts for a new address.
pub(super) mod node_ip;

use crate::detect::nics;
use crate::net::route::{OwnPort, all_addresses};
use crate::node::adopted::boot_record;
use crate::node::run::host_files;
use crate::node::run::problems::{Problems, Topic};
use crate::program::Program;
use crate::state::{BootRecord, Root, StateError};
use choose::{Assigned, Lease, Situation, choose, with_address};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Role;
use muster_protocol::manifest::Manifest;
use std::time::Duration;

/// systemd-networkd keeps a file for each port here, named by the port's index.
const LEASES: &str = "/run/systemd/netif/leases";
/// An address may be missing for so long, for example while systemd-networkd takes the port over from PID 1.
const MOMENT_MS: u64 = 10_000;
const NO_LEASE: &str = "this node has no DHCP lease on the cluster's network";
const NO_LEASE_HINT: &str = "check its cable and the DHCP server, or give it an `address` in cluster.toml";

/// What is remembered about the lease between rounds.
#[derive(Debug, Default)]
pub(super) struct LeaseWatch {
    missing_since_ms: Option<u64>,
    is_lost: bool,
    /// chronyd has not read the new time servers yet.
    has_new_time_servers: bool,
}

impl LeaseWatch {
    /// Brings `boot`, resolv.conf, hosts and the time servers up to date.
    pub(super) async fn follow(
        &mut self,
        root: &Root,
        boot: &mut BootRecord,
        manifest: &Manifest,
        problems: &mut Problems,
        now_ms: u64,
    ) {
        if !uses_lease(boot, manifest) {
            *self = Self::default();
            return problems.update(Topic::Lease, None);
        }
        let mut all: Vec<Assigned> = all_addresses().into_iter().map(|port| with_lease(root, port)).collect();
        // A VLAN or bridge has its port's MAC, but a fixed address on it is not the node's.
        all.retain(|Assigned { port, lease }| {
            let is_in_use = boot.address.is_some_and(|used| used.address == port.address.address);
            is_in_use || lease.is_some() || nics::lowest(root.as_path(), &port.name).contains(&port.name)
        });
        match self.update(root, boot, manifest, &all, now_ms) {
            Ok(()) => problems
                .update_hinted(Topic::Lease, self.is_lost.then(|| Hinted::new(NO_LEASE, NO_LEASE_HINT))),
            Err(error) => problems.error(Topic::Lease, &error),
        }
        if std::mem::take(&mut self.has_new_time_servers) && root.is_system() {
            // If chronyd does not run, it reads the file when it starts.
            let _failed =
                Program::new("chronyc", Duration::from_secs(2)).args(["reload", "sources"]).run().await;
        }
    }

    /// The address in `boot` has been missing for more than a moment. It stays there, because it often comes back.
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    fn update(
        &mut self,
        root: &Root,
        boot: &mut BootRecord,
        manifest: &Manifest,
        all: &[Assigned],
        now_ms: u64,
    ) -> Result<(), StateError> {
        let used = boot.address.map(|cidr| cidr.address);
        let is_missing = all.iter().all(|assigned| Some(assigned.port.address.address) != used);
        self.missing_since_ms = is_missing.then(|| self.missing_since_ms.unwrap_or(now_ms));
        self.is_lost = self.missing_since_ms.is_some_and(|since_ms| now_ms >= since_ms + MOMENT_MS);

        let servers = manifest.k3s.servers.iter().map(|(_, address)| *address);
        let cluster: Vec<_> = servers.chain(boot.provisioner_ipv4()).collect();
        let now = Situation { boot, macs: &manifest.network.macs, cluster: &cluster, is_lost: self.is_lost };
        let Some(chosen) = choose(all, now) else { return Ok(()) };
        let next = with_address(boot, chosen);
        if next != *boot {
            // k3s must not start with the new address and the old name servers.
            host_files::write(root, manifest, &next)?;
            boot_record::save(root, &next)?;
            tracing::info!(port = %chosen.port.name, address = %chosen.port.address, dns = ?next.dns, "new lease");
            *boot = next;
        }
        (self.missing_since_ms, self.is_lost) = (None, false);
        let ntp = chosen.lease.as_ref().map(|lease| lease.ntp.as_slice()).unwrap_or_default();
        self.has_new_time_servers |= host_files::write_time_servers(root, manifest, ntp)?;
        Ok(())
    }
}

/// Whether Muster has configured DHCP in this boot. A worker's new `address` takes effect only at the next one.
pub(super) fn uses_lease(boot: &BootRecord, manifest: &Manifest) -> bool {
    // Without both, Muster's PID 1 has not booted this machine.
    let is_ours = !boot.adopted && (boot.slot.is_some() || boot.mac.is_some());
    let is_pending = |declared| manifest.role == Role::Worker && boot.address != Some(declared);
    is_ours && boot.address_ports.is_empty() && manifest.network.address.is_none_or(is_pending)
}

/// The kernel knows which addresses a port has. A lease file may be older or newer than that.
fn with_lease(root: &Root, port: OwnPort) -> Assigned {
    let index = nix::net::if_::if_nametoindex(port.name.as_str()).ok();
    let file = index.and_then(|index| root.read(&format!("{LEASES}/{index}")).ok().flatten());
    let lease = file.and_then(|bytes| Lease::parse(&String::from_utf8_lossy(&bytes)));
    Assigned { lease: lease.filter(|lease| lease.address == port.address.address), port }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::BOOT;
    use crate::testing::{Cluster, Scratch, a_boot, scratch};
    use muster_protocol::ids::Mac;
    use std::net::Ipv4Addr;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 4]);

    /// A worker that has booted without a lease.
    struct Worker {
        root: Scratch,
        boot: BootRecord,
        manifest: Manifest,
        watch: LeaseWatch,
    }

    impl Worker {
        fn new() -> Self {
            let boot = BootRecord { mac: Some(MAC), ..a_boot() };
            Self { root: scratch(), boot, manifest: Cluster::new().manifest(4), watch: LeaseWatch::default() }
        }

        /// A round in which its port has this lease, or none if the text is empty.
        fn round(&mut self, at_s: u64, lease: &str) {
            let assigned = Lease::parse(&lease.replace(", ", "\n")).map(|lease| {
                let address = format!("{}/24", lease.address).parse().unwrap();
                Assigned {
                    port: OwnPort { name: "eth0".into(), address, mac: Some(MAC) },
                    lease: Some(lease),
                }
            });
            self.watch
                .update(&self.root, &mut self.boot, &self.manifest, assigned.as_slice(), at_s * 1000)
                .unwrap();
        }

        fn file(&self, name: &str) -> String {
            std::fs::read_to_string(self.root.path("/run/muster").join(name)).unwrap_or_default()
        }

        fn address_for_the_gate(&self) -> String {
            self.root.boot(&self.root.path(BOOT)).unwrap().unwrap().address.unwrap().to_string()
        }
    }

    #[test]
    fn a_worker_follows_its_lease_until_it_boots_with_its_new_address() {
        let mut worker = Worker::new();
        worker.manifest.network.address = "10.99.0.44/24".parse().ok();
        assert!(uses_lease(&worker.boot, &worker.manifest));
        worker.boot.address_ports = vec![MAC];
        assert!(!uses_lease(&worker.boot, &worker.manifest));
    }

    #[test]
    fn the_files_follow_a_late_lease_and_each_change() {
        let mut worker = Worker::new();
        worker.round(0, "");
        for (address, dns) in [("10.99.0.150", 1), ("10.99.0.150", 53), ("10.99.0.163", 53)] {
            worker.round(1, &format!("ADDRESS={address}, DNS=10.99.0.{dns} 9.9.9.9, NTP=10.99.0.{dns}"));
            assert_eq!(worker.address_for_the_gate(), format!("{address}/24"));
            assert!(worker.file("hosts").contains(&format!("\n{address} mini-pc-4\n")));
            assert_eq!(worker.file("resolv.conf"), format!("nameserver 10.99.0.{dns}\nnameserver 9.9.9.9\n"));
            assert_eq!(worker.file("chrony/muster.sources"), format!("server 10.99.0.{dns} iburst\n"));
        }
    }

    #[test]
    fn declared_servers_go_before_those_of_the_lease() {
        let mut worker = Worker::new();
        let declared = vec![Ipv4Addr::new(1, 1, 1, 1)];
        (worker.manifest.network.dns, worker.manifest.network.ntp) = (declared.clone(), declared);
        worker.round(0, "ADDRESS=10.99.0.150, DNS=10.99.0.1, NTP=10.99.0.1");
        assert_eq!(worker.file("resolv.conf"), "nameserver 1.1.1.1\n");
        assert_eq!(worker.file("chrony/muster.sources"), "", "PID 1 has written them");
    }

    #[test]
    fn a_lost_lease_changes_no_file_and_is_reported_after_a_moment() {
        let mut worker = Worker::new();
        worker.round(0, "ADDRESS=10.99.0.150, DNS=10.99.0.1");
        for (at_s, lease, is_lost) in
            [(5, "", false), (14, "", false), (15, "", true), (16, "ADDRESS=10.99.0.150", false)]
        {
            worker.round(at_s, lease);
            assert_eq!(worker.watch.is_lost(), is_lost, "{at_s} s");
            assert_eq!(worker.address_for_the_gate(), "10.99.0.150/24");
            assert_eq!(worker.file("resolv.conf"), "nameserver 10.99.0.1\n");
        }
    }
}
