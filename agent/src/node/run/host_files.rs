//! Writes hosts, resolv.conf and SSH keys from the manifest and the lease. On an adopted machine, only the names of
//! the servers.

use crate::node::adopted::hosts;
use crate::node::adopted::journal::Journal;
use crate::node::k3s::gate::config::registration;
use crate::node::run::ssh_keys::write_ssh_keys;
use crate::state::{BootRecord, Root, StateError, TIME_SERVERS};
use muster_protocol::ids::Role;
use muster_protocol::manifest::{Manifest, Registration};
use std::fmt::Write;
use std::net::Ipv4Addr;

const HOSTS: &str = "/run/muster/hosts";
const RESOLV: &str = "/run/muster/resolv.conf";

/// Writes the files that changed. `boot` has this node's current address and lease.
pub(super) fn write(root: &Root, manifest: &Manifest, boot: &BootRecord) -> Result<(), StateError> {
    if let Some(journal) = Journal::load(root)? {
        // Leaving removes the block from /etc/hosts, so it must not be written again.
        return if journal.leaving { Ok(()) } else { hosts::write(root, &names(manifest)) };
    }
    // A failure of the other files must not keep a revoked key, nor a full /var the old names.
    let keys = write_ssh_keys(root, manifest.authorized_keys_file().as_bytes());
    let own = boot.address.map(|cidr| cidr.address);
    root.write_if_other(HOSTS, hosts(manifest, own).as_bytes(), 0o644)?;
    let dns = if manifest.network.dns.is_empty() { &boot.dns } else { &manifest.network.dns };
    // If none are known, those that PID 1 wrote stay.
    if !dns.is_empty() || !root.exists(RESOLV) {
        root.write_if_other(RESOLV, resolv(dns).as_bytes(), 0o644)?;
    }
    keys
}

/// Writes the time servers of a lease, unless it has none or some are declared. Returns whether the file changed.
pub(super) fn write_time_servers(
    root: &Root,
    manifest: &Manifest,
    leased: &[Ipv4Addr],
) -> Result<bool, StateError> {
    if leased.is_empty() || !manifest.network.ntp.is_empty() || !manifest.settings.ntp_names.is_empty() {
        return Ok(false);
    }
    let text: String = leased.iter().map(|server| format!("server {server} iburst\n")).collect();
    root.write_if_other(TIME_SERVERS, text.as_bytes(), 0o644)
}

fn hosts(manifest: &Manifest, own: Option<Ipv4Addr>) -> String {
    let declared = |name: &_| manifest.k3s.servers.iter().any(|(server, _)| server == name);
    let own = match declared(&manifest.node) {
        true => String::new(),
        // The host's own name must resolve. Without an address, Debian uses 127.0.1.1.
        false => format!("{} {}\n", own.unwrap_or(Ipv4Addr::new(127, 0, 1, 1)), manifest.node),
    };
    format!("127.0.0.1 localhost\n::1 localhost\n{own}{}", names(manifest))
}

/// The servers, and the name under which workers find them all.
fn names(manifest: &Manifest) -> String {
    let mut text = String::new();
    let mut line = |address: Ipv4Addr, name: &str| {
        // Writing to a String has no error path.
        let _ok = writeln!(text, "{address} {name}");
    };
    for (name, address) in &manifest.k3s.servers {
        line(*address, name.as_str());
    }
    if manifest.k3s.registration == Registration::Hosts {
        let name = registration(manifest);
        for (server, address) in &manifest.k3s.servers {
            // On a server, leave out its own address. Otherwise a joining server could connect to itself.
            if !(manifest.role == Role::Server && *server == manifest.node) {
                line(*address, &name);
            }
        }
    }
    text
}

fn resolv(servers: &[Ipv4Addr]) -> String {
    servers.iter().map(|server| format!("nameserver {server}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::run::ssh_keys::AUTHORIZED_KEYS;
    use crate::testing::{Cluster, a_boot, scratch};

    #[test]
    fn a_worker_finds_all_servers_by_one_name() {
        let expected = "127.0.0.1 localhost\n::1 localhost\n127.0.1.1 mini-pc-4\n\
            10.99.0.11 mini-pc-1\n10.99.0.12 mini-pc-2\n10.99.0.13 mini-pc-3\n\
            10.99.0.11 k3s.sharpi.muster\n10.99.0.12 k3s.sharpi.muster\n10.99.0.13 k3s.sharpi.muster\n";
        assert_eq!(hosts(&Cluster::new().manifest(4), None), expected);
    }

    #[test]
    fn time_servers_that_are_declared_by_name_stay_when_a_lease_has_others() {
        let mut manifest = Cluster::new().manifest(4);
        manifest.settings.ntp_names.push("ntp.lan".into());
        assert!(!write_time_servers(&scratch(), &manifest, &[Ipv4Addr::new(10, 0, 0, 1)]).unwrap());
    }

    #[test]
    fn on_a_server_the_name_never_contains_its_own_address() {
        let text = hosts(&Cluster::new().manifest(2), Some(Cluster::address(2)));
        assert!(text.contains("10.99.0.12 mini-pc-2\n"));
        assert!(!text.contains("10.99.0.12 k3s.sharpi.muster"), "{text}");
        assert_eq!(text.matches("k3s.sharpi.muster").count(), 2);
    }

    #[test]
    fn a_dhcp_lease_s_name_servers_stay_and_keys_are_one_a_line() {
        let root = scratch();
        let mut manifest = Cluster::new().manifest(4);
        manifest.authorized_keys = vec!["ssh-ed25519 AAAA a".into(), "x\nroot".into()];
        root.write(RESOLV, b"nameserver 10.0.0.1\n", 0o644).unwrap();
        write(&root, &manifest, &a_boot()).unwrap();
        assert_eq!(root.read(RESOLV).unwrap().unwrap(), b"nameserver 10.0.0.1\n");
        assert_eq!(root.read(AUTHORIZED_KEYS).unwrap().unwrap(), b"ssh-ed25519 AAAA a\n");
        manifest.network.dns = vec![Ipv4Addr::new(10, 0, 0, 2)];
        write(&root, &manifest, &a_boot()).unwrap();
        assert_eq!(root.read(RESOLV).unwrap().unwrap(), b"nameserver 10.0.0.2\n");
    }
}
