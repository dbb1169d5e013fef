//! Moves the boot port's unit, and with it the declared address and the owner's drop-ins, to another NIC.

use super::apply::{AppliedNetwork, run_tool};
use super::interfaces::list_interfaces;
use crate::detect::nics;
use crate::state::Root;
use anyhow::Context;
use muster_protocol::ids::Mac;
use muster_protocol::inventory::Nic;
use muster_protocol::networkd::{BOOT_PORT_FILE, DIRECTORY, netdev_name};
use std::collections::BTreeSet;

/// The NICs with these MAC addresses, without those that a network file of the owner configures. Switches on those that
/// have appeared after PID 1, because they would never detect a link.
pub(crate) async fn find_free_ports(root: &Root, macs: &[Mac]) -> Vec<Nic> {
    let mut taken = list_interfaces(root);
    taken.retain(|it| it.network_file.as_ref().is_some_and(|file| file != BOOT_PORT_FILE));
    let mut ports = nics::read(root.as_path());
    ports.retain(|nic| macs.contains(&nic.mac) && taken.iter().all(|it| it.name != nic.name));
    for Nic { name, .. } in &ports {
        // The kernel refuses this read while the interface is down.
        if root.read(&format!("/sys/class/net/{name}/carrier")).is_err() {
            let _repeated_later = run_tool(root, "ip", &["link", "set", "dev", name, "up"]).await;
        }
    }
    ports
}

/// After an error, this can be repeated with the same port or another of `ports`. `left` had the address before.
pub(crate) async fn move_boot_port(
    root: &Root,
    to: &Nic,
    ports: &[Nic],
    left: &BTreeSet<Mac>,
) -> anyhow::Result<()> {
    let path = format!("{DIRECTORY}/{BOOT_PORT_FILE}");
    let unit = String::from_utf8(root.read(&path)?.unwrap_or_default())?;
    let old =
        unit.lines().find(|line| line.starts_with("MACAddress=")).context("the boot port has no unit")?;
    root.write(&path, unit.replace(old, &format!("MACAddress={}", to.mac)).as_bytes(), 0o644)?;
    let applied = AppliedNetwork::load(root);
    for Nic { name, .. } in ports.iter().filter(|port| port.mac != to.mac) {
        // A VLAN cannot change its parent. systemd-networkd creates it again.
        for stacked in applied.files.values().filter_map(|text| netdev_name(text)) {
            if root.exists(&format!("/sys/class/net/{name}/upper_{stacked}")) {
                run_tool(root, "ip", &["link", "delete", "dev", &stacked]).await?;
            }
        }
    }
    run_tool(root, "networkctl", &["reload"]).await?;
    // systemd-networkd leaves the addresses that PID 1 or keepalived have set, and their routes would win.
    for port in ports.iter().filter(|port| {
        port.mac != to.mac && (left.contains(&port.mac) || old.ends_with(&port.mac.to_string()))
    }) {
        run_tool(root, "ip", &["-4", "address", "flush", "dev", &port.name]).await?;
        // A file of the owner may have given it another address since the reload. Otherwise, it is unmanaged.
        let _unmanaged = run_tool(root, "networkctl", &["reconfigure", &port.name]).await;
    }
    run_tool(root, "networkctl", &["reconfigure", &to.name]).await.map(drop)
}
