//! Sends Wake-on-LAN packets.

use crate::api::status::MachinePart;
use crate::cli::clients::credential::Credential;
use crate::cli::clients::lan::networks;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::config::{self, ConfigError};
use anyhow::{Context, ensure};
use muster_protocol::ids::{Cidr, Mac};
use std::net::{Ipv4Addr, UdpSocket};

/// "Discard". A network card looks only at the contents.
const PORT: u16 = 9;
/// Nobody confirms a packet.
const COPIES: usize = 3;

/// The machine as `cluster.toml` declares it, if this host has that file for this cluster. The nodes and the roster do not
/// tell MAC addresses.
pub(crate) fn declared(common: &Common, name: &str) -> anyhow::Result<Option<MachinePart>> {
    let config = match config::find(common.config.as_deref()) {
        Err(ConfigError::NotFound) => return Ok(None),
        path => config::load(&path?)?,
    };
    let is_this_cluster =
        config.name.as_str() == Credential::load(common).map_err(Failure::into_error)?.trust.cluster_name;
    let machine = config.machines.iter().find(|machine| is_this_cluster && machine.name.as_str() == name);
    Ok(machine.map(|machine| MachinePart {
        name: name.into(),
        macs: machine.macs.iter().map(ToString::to_string).collect(),
        address: machine.address.map(|cidr| cidr.address.to_string()),
        ..MachinePart::default()
    }))
}

/// To each MAC address of the machine. A machine that is off does not answer ARP, so these are broadcasts.
pub(crate) fn send(common: &Common, machine: &MachinePart) -> anyhow::Result<()> {
    let name = &machine.name;
    let declared = if machine.macs.is_empty() { declared(common, name)? } else { None };
    let macs: Vec<Mac> =
        declared.as_ref().unwrap_or(machine).macs.iter().filter_map(|mac| mac.parse().ok()).collect();
    ensure!(
        !macs.is_empty(),
        "this host does not know the MAC address of {name}\nhint: name cluster.toml with --config, or run `muster status` while `muster serve` runs"
    );
    let broadcasts = broadcasts(&networks(), machine.address.as_ref().and_then(|text| text.parse().ok()));
    ensure!(
        !broadcasts.is_empty(),
        "this host is not in the network of {name}, and Wake-on-LAN does not cross routers\nhint: run this on the provisioner"
    );
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_broadcast(true)?;
    for to in broadcasts {
        for mac in macs.iter().flat_map(|mac| [mac; COPIES]) {
            socket.send_to(&packet(*mac), (to, PORT)).with_context(|| format!("cannot send to {to}"))?;
        }
    }
    Ok(())
}

/// The machine's own network, or all if it never had an address.
fn broadcasts(networks: &[Cidr], machine: Option<Ipv4Addr>) -> Vec<Ipv4Addr> {
    let own = networks.iter().filter(|network| machine.is_none_or(|address| network.contains(address)));
    own.map(Cidr::broadcast).collect()
}

/// AMD's "Magic Packet".
fn packet(mac: Mac) -> Vec<u8> {
    [&[0xff; 6][..], &mac.0.repeat(16)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_network_of_the_machine_gets_the_packet() {
        let networks = ["10.77.0.1/24", "172.17.0.1/16"].map(|text| text.parse().unwrap());
        let to = |address: Option<[u8; 4]>| broadcasts(&networks, address.map(Into::into));
        assert_eq!(to(Some([10, 77, 0, 11])), [Ipv4Addr::new(10, 77, 0, 255)]);
        assert!(to(Some([10, 78, 0, 11])).is_empty());
        assert_eq!(to(None).len(), 2);
    }
}
