//! The boot record of an adopted machine. No PID 1 of ours writes it there, so the service does.

use crate::clock::uptime_ms;
use crate::net::route::{OwnPort, port_towards, port_with};
use crate::node::boot_info::unknown_boot;
use crate::state::{BOOT, BootRecord, Root, StateError, boot_id};
use muster_protocol::capability::Capabilities;
use muster_protocol::hello::{Hello, HighestSeen};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{Cidr, Mac};
use muster_protocol::inventory::Inventory;
use muster_protocol::manifest::Manifest;
use std::net::{Ipv4Addr, SocketAddr};

pub(crate) fn record(
    port: Option<OwnPort>,
    inventory: &Inventory,
    provisioner: Option<SocketAddr>,
    http_port: u16,
) -> BootRecord {
    let unknown = unknown_boot(inventory);
    BootRecord {
        boot: boot_id().unwrap_or(unknown.boot),
        interface: port.as_ref().map(|port| port.name.clone()),
        mac: port.as_ref().and_then(|port| port.mac),
        address: port.map(|port| port.address),
        provisioner,
        http_port,
        adopted: true,
        ..unknown
    }
}

/// What an adopted machine says first: its hardware, and that it is not to be installed.
pub(crate) fn hello(inventory: &Inventory, seen: HighestSeen, mac: Option<Mac>) -> Hello {
    Hello {
        inventory: inventory.clone(),
        marker: None,
        seen,
        uptime_ms: uptime_ms(),
        mac: mac.unwrap_or(Mac([0; 6])),
        adopted: true,
        key_is_unsaved: false,
        nics_without_driver: None,
        capabilities: Some(Capabilities::current()),
    }
}

/// Looks for this machine's address again, because it may come late or change. Returns what is wrong with it.
pub(crate) fn refresh(root: &Root, boot: &mut BootRecord, manifest: &Manifest) -> Option<Hinted> {
    let declared = manifest.network.address.map(|cidr| cidr.address);
    let others = manifest.k3s.servers.iter().filter(|(name, _)| *name != manifest.node);
    let targets: Vec<Ipv4Addr> = others.map(|(_, address)| *address).chain(boot.provisioner_ipv4()).collect();
    let port = declared.and_then(port_with).or_else(|| port_towards(&targets));
    let found = port.as_ref().map(|port| port.address.address);
    if let Some(OwnPort { name, address, mac }) = port {
        boot.interface = Some(name);
        (boot.address, boot.mac) = (Some(address), mac);
    }
    // Only the gate needs it. It starts k3s without an address if there is none.
    let _lost = save(root, boot);
    match (declared, found) {
        (_, None) => Some(Hinted { message: "this machine has no route to the cluster".into(), hint: None }),
        (Some(declared), Some(found)) if declared != found => Some(Hinted::new(
            format!("cluster.toml gives this machine {declared}, but it has {found}"),
            format!("assign {declared} to it, or fix `address` and run muster apply"),
        )),
        (Some(_) | None, Some(_)) => None,
    }
}

/// For the node service, and for the gate before each start of k3s.
pub(crate) fn save(root: &Root, record: &BootRecord) -> Result<(), StateError> {
    // A record with any other prefix could not be read again.
    let address = record.address.map(|cidr| Cidr { prefix: cidr.prefix.clamp(8, 30), ..cidr });
    // Plain data always serializes.
    let json = serde_json::to_vec_pretty(&BootRecord { address, ..record.clone() }).unwrap_or_default();
    root.write_if_other(BOOT, &json, 0o600).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn a_record_can_be_read_again_whatever_the_prefix_of_its_address() {
        let (root, address) = (scratch(), Ipv4Addr::new(10, 0, 0, 5));
        let inventory = crate::detect::inventory(root.as_path());
        for prefix in [0, 24, 31, 32] {
            let port = OwnPort { name: "wg0".into(), address: Cidr { address, prefix }, mac: None };
            save(&root, &record(Some(port), &inventory, None, 80)).unwrap();
            let read = root.boot(&root.path(BOOT)).unwrap().unwrap();
            assert_eq!(read.address.map(|cidr| cidr.address), Some(address));
        }
    }
}
