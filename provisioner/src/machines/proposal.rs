//! Proposes names, roles, addresses and disks for the machines that are to be added to `cluster.toml`. Pure.

pub mod changes;
pub mod kata;
pub mod plan;
pub mod table;
#[cfg(test)]
pub(crate) mod tests;

use crate::config::checked::Config;
use anyhow::Context;
use muster_protocol::ids::Cidr;
use std::net::Ipv4Addr;

/// Addresses that nothing in `cluster.toml` rules out, the best first: those after the last fixed one, or else from .11 on.
/// `own` has this host's addresses, of which the first one is on the machines' LAN.
pub fn candidate_addresses(config: &Config, own: &[Cidr]) -> Vec<Cidr> {
    let Some(lan) = own.first() else { return Vec::new() };
    let last = config
        .machines
        .iter()
        .rev()
        .filter_map(|machine| machine.address)
        .find(|it| lan.contains(it.address));
    // In a large network, stay near this host.
    let [a, b, c, after] = last.map_or(lan.address, |last| last.address).octets();
    let first = if last.is_some() { after.wrapping_add(1) } else { 11 };
    let all =
        (0..=u8::MAX).map(|step| Cidr { address: Ipv4Addr::new(a, b, c, first.wrapping_add(step)), ..*lan });
    all.filter(|cidr| lan.contains(cidr.address) && why_taken(config, own, *cidr).is_none()).collect()
}

/// What `cluster.toml` and this host's addresses say against this address. The text follows the address.
pub fn why_taken(config: &Config, own: &[Cidr], cidr: Cidr) -> Option<String> {
    let (address, network) = (cidr.address, &config.network);
    let has_it = |other: &Cidr| other.address == address;
    let mut services = network
        .gateway
        .iter()
        .chain(&network.dns)
        .chain(&network.ntp)
        .copied()
        .chain(config.k3s.registration.vip());
    if let Some(machine) = config.machines.iter().find(|machine| machine.address.as_ref().is_some_and(has_it))
    {
        Some(format!("belongs to {}", machine.name))
    } else if own.iter().any(has_it) {
        Some("belongs to this host".into())
    } else if services.any(|service| service == address) {
        Some("has another use in cluster.toml".into())
    } else if address == cidr.broadcast()
        || u32::from(address).trailing_zeros() >= 32 - u32::from(cidr.prefix)
    {
        Some("is the first or last address of its network".into())
    } else {
        let pool = network.dhcp_pool.filter(|(first, last)| (*first..=*last).contains(&address));
        pool.map(|(first, last)| format!("is in your DHCP server's range, {first}-{last}"))
    }
}

/// Reads a range. An end that is only one number gets the other three from the address before it, or from `near`.
pub fn parse_dhcp_range(near: Ipv4Addr, typed: &str) -> anyhow::Result<(Ipv4Addr, Ipv4Addr)> {
    let parse_end = |text: &str, near: Ipv4Addr| {
        let [a, b, c, _] = near.octets();
        let text = text.trim().trim_start_matches('.');
        text.parse().ok().or_else(|| Some(Ipv4Addr::new(a, b, c, text.parse().ok()?)))
    };
    let ends = typed.split_once(['-', '–', '~', ',']).or(typed.split_once("to")).and_then(|(first, last)| {
        let first = parse_end(first, near)?;
        Some((first, parse_end(last, first)?))
    });
    let [a, b, c, _] = near.octets();
    ends.filter(|(first, last)| first <= last).with_context(|| {
        format!("Type the first and the last address, such as {a}.{b}.{c}.100-{a}.{b}.{c}.199 or 100-199.")
    })
}

/// Reads an address. Without a prefix length, it takes that of this host's address in the same network.
pub fn parse_address(own: &[Cidr], typed: &str) -> anyhow::Result<Cidr> {
    let Ok(address) = typed.parse::<Ipv4Addr>() else {
        return typed
            .parse()
            .ok()
            .with_context(|| format!("`{typed}` is not an IPv4 address such as 192.168.1.11"));
    };
    let lan = own.iter().find(|own| own.contains(address)).with_context(|| {
        format!("{address} is not in this host's network\nhint: choose an address in that network, or write it as {address}/24")
    })?;
    Ok(Cidr { address, ..*lan })
}
