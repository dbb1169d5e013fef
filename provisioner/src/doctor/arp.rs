//! Finds out who already uses the declared addresses, with ARP probes (RFC 5227 §2.1.1). They have no sender
//! address, so they change no ARP table on the LAN.

use super::packet::{ETHERNET, EtherType, PacketSocket};
use super::{Finding, FixedAddress};
use muster_protocol::ids::{Cidr, Mac};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

const CHECK: &str = "addresses";
/// The first probe may get lost.
const TIMES: usize = 2;
const WAIT: Duration = Duration::from_millis(1000);

/// Devices by the address that they use.
pub(super) type Users = BTreeMap<Ipv4Addr, BTreeSet<Mac>>;

pub(super) fn ask(interface: &str, addresses: &[Ipv4Addr]) -> io::Result<Users> {
    let mut users = Users::new();
    if addresses.is_empty() {
        return Ok(users);
    }
    let socket = PacketSocket::open(interface, EtherType::Arp, &[])?;
    for _ in 0..TIMES {
        for address in addresses {
            socket.broadcast(EtherType::Arp, &probe(socket.own, *address))?;
        }
        let end = Instant::now() + WAIT;
        while let Some(frame) = socket.receive(end)? {
            if let Some((address, mac)) = frame.get(ETHERNET..).and_then(sender)
                && addresses.contains(&address)
            {
                users.entry(address).or_default().insert(mac);
            }
        }
    }
    Ok(users)
}

/// RFC 826: Ethernet, IPv4, request.
const REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];

fn probe(own: Mac, target: Ipv4Addr) -> Vec<u8> {
    [&REQUEST[..], &own.0, &[0; 4], &[0; 6], &target.octets()].concat()
}

/// The device that says that it has an address, in a request or in an answer.
fn sender(arp: &[u8]) -> Option<(Ipv4Addr, Mac)> {
    let body = arp.strip_prefix(&REQUEST[..7])?;
    let mac: [u8; 6] = body.get(1..7)?.try_into().ok()?;
    let address: [u8; 4] = body.get(7..11)?.try_into().ok()?;
    Some((address.into(), Mac(mac)))
}

pub(super) fn judge(fixed: &[FixedAddress], users: &Users, own: &[Cidr]) -> Finding {
    let next = "give that device another address, or change the address in cluster.toml";
    let clashes = fixed.iter().filter_map(|machine| {
        let (name, address) = (&machine.name, machine.address.address);
        if own.iter().any(|own| own.address == address) {
            return Some((machine, format!("{address} of {name} is this host's own address")));
        }
        // A machine that is already installed answers itself.
        let mac = users.get(&address)?.iter().find(|mac| !machine.macs.contains(mac))?;
        Some((machine, format!("{address} of {name} is in use by another device, {mac}")))
    });
    let (machines, texts): (Vec<_>, Vec<_>) = clashes.unzip();
    if machines.iter().any(|machine| !machine.is_external) {
        let next = format!("{next}; if it is the declared machine itself, add this MAC there");
        return Finding::problem(CHECK, texts.join("; "), next);
    } else if !machines.is_empty() {
        return Finding::warning(
            CHECK,
            texts.join("; "),
            format!("unless that is your load balancer, {next}"),
        );
    }
    match fixed.len() {
        0 => Finding::ok(CHECK, "no machine has a static address"),
        _ => Finding::ok(CHECK, "no other device uses a declared address"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;
    use crate::doctor::tests::{MAC, declared};

    #[test]
    fn an_answer_names_its_sender_and_a_probe_names_none() {
        let target = Ipv4Addr::new(10, 0, 0, 9);
        let mut bytes = probe(MAC, target);
        assert_eq!((bytes.len(), sender(&bytes)), (28, Some((Ipv4Addr::UNSPECIFIED, MAC))));
        bytes[7] = 2;
        bytes[14..18].copy_from_slice(&target.octets());
        assert_eq!(sender(&bytes), Some((target, MAC)));
        (0..18).for_each(|length| assert_eq!(sender(&bytes[..length]), None));
        bytes[3] = 6;
        assert_eq!(sender(&bytes), None);
    }

    #[test]
    fn only_a_strange_device_is_a_problem() {
        let fixed = declared("10.0.0.9/24");
        let address = fixed[0].address;
        let used_by = |mac| Users::from([(address.address, BTreeSet::from([mac]))]);
        assert_eq!(judge(&fixed, &Users::new(), &[]).result, Level::Ok);
        assert_eq!(judge(&fixed, &used_by(MAC), &[]).result, Level::Ok);
        let finding = judge(&fixed, &used_by(Mac([2, 0, 0, 0, 0, 7])), &[]);
        assert!(
            finding.result == Level::Problem && finding.what.contains("02:00:00:00:00:07"),
            "{finding:?}"
        );
        assert_eq!(judge(&fixed, &Users::new(), &[address]).result, Level::Problem);
        let balanced = fixed.map(|fixed| FixedAddress { is_external: true, ..fixed });
        assert_eq!(judge(&balanced, &used_by(Mac([2; 6])), &[]).result, Level::Warning);
    }
}
