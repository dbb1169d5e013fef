//! The virtual address of the Kubernetes API. keepalived moves it between the servers, and asks [`check`] every second
//! whether this one may have it. So it moves without the node service and without the provisioner.

use crate::net::route::{OwnPort, port_with};
use crate::node::k3s::gate::config::CONFIG as K3S_CONFIG;
use crate::node::k3s::units;
use crate::node::probe::Prober;
use crate::state::Root;
use anyhow::{Context, ensure};
use muster_protocol::ids::Role;
use muster_protocol::manifest::Manifest;
use std::net::Ipv4Addr;
use std::time::Duration;

const UNIT: &str = "muster-vip.service";
const CONFIG: &str = "/run/muster/keepalived.conf";
const KEEPALIVED: &str = "/usr/sbin/keepalived";

/// `muster-agent vip-check`: succeeds if this server may have the address. A server that joins is no voter yet, and would ask
/// itself.
pub async fn check(root: &Root, vip: Ipv4Addr) -> anyhow::Result<()> {
    ensure!(is_in_certificate(root, vip), "k3s was started without {vip} in its certificate");
    Prober::new(root.clone())?.is_ready_voter().await
}

/// The gate writes k3s's configuration at each start, and k3s then adds the names in it to its certificate.
fn is_in_certificate(root: &Root, vip: Ipv4Addr) -> bool {
    let config = root.read(K3S_CONFIG).ok().flatten().unwrap_or_default();
    String::from_utf8_lossy(&config).lines().any(|line| line.trim() == format!("- \"{vip}\""))
}

/// What keepalived was last started with. `None`: it does not run.
#[derive(Debug)]
pub(crate) struct Keepalived(Option<String>);

impl Keepalived {
    /// It goes on while the node service restarts.
    pub(crate) fn find(root: &Root) -> Self {
        Self(root.read(CONFIG).ok().flatten().and_then(|bytes| String::from_utf8(bytes).ok()))
    }

    /// Starts, reloads or stops it as the manifest says. An error says why this server cannot take the address.
    pub(crate) async fn follow(
        &mut self,
        root: &Root,
        manifest: &Manifest,
        runs_k3s: bool,
    ) -> anyhow::Result<()> {
        let Some(vip) = manifest.k3s.moved_vip().filter(|_| manifest.role == Role::Server) else {
            if self.0.is_some() {
                units::stop(UNIT).await?;
                root.remove(CONFIG)?;
                self.0 = None;
            }
            return Ok(());
        };
        ensure!(
            root.exists(KEEPALIVED),
            "its OS is too old to hold the virtual IP {vip}\nhint: muster apply --system"
        );
        let own = manifest.network.address.and_then(|cidr| port_with(cidr.address));
        let wanted = config(manifest, vip, &own.context("no network interface has this server's address")?);
        if self.0.as_ref() != Some(&wanted) {
            root.write(CONFIG, wanted.as_bytes(), 0o644)?;
            // All servers get a new server list at once, and a restart gives up the address.
            match self.0.as_ref().is_some_and(|running| can_reload(running, &wanted)) {
                true => units::reload(root, UNIT).await?,
                false => units::restart(UNIT).await?,
            }
            self.0 = Some(wanted);
        }
        ensure!(
            !runs_k3s || is_in_certificate(root, vip),
            "it can hold the virtual IP {vip} only after k3s restarts\nhint: muster node reboot {}",
            manifest.node
        );
        Ok(())
    }
}

/// A reload keeps keepalived's state and the result of its check. Neither holds for another address or interface.
fn can_reload(running: &str, wanted: &str) -> bool {
    let mut binding =
        wanted.lines().filter(|line| line.contains(" vip-check ") || line.contains(" interface "));
    binding.all(|line| running.lines().any(|old| old == line))
}

/// Offers the address to the other servers, and waits until it is gone. A stopping keepalived tells them to take over, and
/// a new one needs seconds before it would take the address.
pub(crate) async fn release(root: &Root, manifest: &Manifest) -> anyhow::Result<()> {
    if root.exists(CONFIG) {
        // During a shutdown systemd refuses this, and stops keepalived itself.
        if let Err(why) = units::restart(UNIT).await {
            tracing::debug!("keepalived was not restarted: {why:#}");
        }
        while is_held(manifest) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

/// Whether this server has the address now.
pub(crate) fn is_held(manifest: &Manifest) -> bool {
    manifest.role == Role::Server && manifest.k3s.moved_vip().and_then(port_with).is_some()
}

/// Unicast, so that two clusters on one LAN do not disturb each other. A server that comes back does not take the address
/// away, because each move breaks connections. With the LAN's prefix, the address is never the source of a packet.
fn config(manifest: &Manifest, vip: Ipv4Addr, port: &OwnPort) -> String {
    let OwnPort { name, address: own, .. } = port;
    let others = manifest.k3s.servers.iter().filter(|(_, address)| *address != own.address);
    let peers: String = others.map(|(_, address)| format!("        {address}\n")).collect();
    // A single server has nobody to talk to.
    let unicast = match peers.is_empty() {
        true => String::new(),
        false => format!(
            "    unicast_src_ip {}\n    check_unicast_src\n    unicast_peer {{\n{peers}    }}\n",
            own.address
        ),
    };
    // A higher priority takes over sooner. With equal ones, all other servers would take the address at once.
    let earlier_servers = manifest.k3s.servers.iter().take_while(|(_, address)| *address != own.address);
    let priority = 250 - 40 * earlier_servers.count().min(6);
    // No server passes the check during an etcd election. Three checks outlast one with the short timers.
    let (advert_seconds, failed_checks) = if manifest.k3s.fast_failover { ("0.5", 3) } else { ("1", 2) };
    format!(
        "# Written by muster-agent.
global_defs {{
    script_user root
    enable_script_security
    vrrp_version 3
    vrrp_garp_master_refresh 60
}}
vrrp_script api {{
    script \"/run/muster/bin/muster-agent vip-check {vip}\"
    interval 1
    timeout 3
    fall {failed_checks}
    rise 2
    init_fail
}}
vrrp_instance api {{
    state BACKUP
    nopreempt
    interface {name}
    virtual_router_id {}
    priority {priority}
    advert_int {advert_seconds}
{unicast}    virtual_ipaddress {{
        {vip}/{}
    }}
    track_script {{
        api
    }}
}}
",
        vip.octets()[3].max(1),
        own.prefix
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::k3s::gate::config::{Datastore, TokenFiles, server};
    use crate::testing::{Cluster, scratch, write_program};
    use muster_protocol::manifest::Registration;

    const VIP: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 10);

    #[tokio::test]
    async fn a_server_whose_k3s_started_without_the_address_or_is_down_does_not_take_it() {
        let (root, mut manifest) = (scratch(), Cluster::new().manifest(1));
        for (registration, why) in
            [(Registration::Hosts, "without 10.99.0.10"), (Registration::Vip(VIP), "etcd")]
        {
            manifest.k3s.registration = registration;
            let yaml = server(&manifest, Cluster::address(1), Datastore::Init, &TokenFiles::below(&root));
            root.write(K3S_CONFIG, yaml.as_bytes(), 0o600).unwrap();
            let refused = check(&root, VIP).await.unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[tokio::test]
    async fn a_new_server_list_reloads_keepalived_but_a_new_port_or_address_does_not() {
        let (root, mut manifest) = (scratch(), Cluster::new().manifest(1));
        write_program(&root, KEEPALIVED, b"");
        write_program(&root, "/bin/systemctl", b"#!/bin/sh\necho \"$1\" >>\"$0.log\"\n");
        let port = port_with(Ipv4Addr::LOCALHOST).unwrap();
        manifest.network.address = Some(port.address);
        manifest.k3s.registration = Registration::Vip(VIP);
        manifest.k3s.move_vip = true;
        let running = config(&manifest, VIP, &port);
        manifest.k3s.servers.pop();
        assert!(can_reload(&running, &config(&manifest, VIP, &port)));
        assert!(!can_reload(&running, &config(&manifest, Cluster::address(9), &port)));
        assert!(!can_reload(&running, &config(&manifest, VIP, &OwnPort { name: "eth1".into(), ..port })));
        Keepalived(Some(running)).follow(&root, &manifest, false).await.unwrap();
        assert_eq!(root.read("/bin/systemctl.log").unwrap().unwrap(), b"reload-or-restart\n");
    }

    #[test]
    fn no_two_servers_take_over_at_the_same_moment() {
        for (n, priority) in [(1, 250), (2, 210), (3, 170)] {
            let manifest = Cluster::new().manifest(n);
            let port = OwnPort { name: "eth0".into(), address: manifest.network.address.unwrap(), mac: None };
            assert!(config(&manifest, VIP, &port).contains(&format!("priority {priority}\n")));
        }
    }

    #[tokio::test]
    async fn an_address_that_somebody_else_moves_is_left_alone_and_an_old_system_is_named() {
        let (root, mut manifest) = (scratch(), Cluster::new().manifest(1));
        manifest.k3s.registration = Registration::Vip(VIP);
        Keepalived::find(&root).follow(&root, &manifest, true).await.unwrap();
        manifest.k3s.move_vip = true;
        let refused = Keepalived::find(&root).follow(&root, &manifest, true).await.unwrap_err();
        assert!(
            refused.to_string().ends_with("hint: muster apply --system") && !root.exists(CONFIG),
            "{refused}"
        );
    }
}
