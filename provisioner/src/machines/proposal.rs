//! Proposes the role, name and address of a machine that is to be added to `cluster.toml`.

use crate::config::checked::Config;
use muster_protocol::class::Class;
use muster_protocol::ids::{Cidr, Role};
use std::net::Ipv4Addr;

/// Three servers if there are enough machines, else one; then workers. `waiting` counts the machines that are still to be
/// installed, with this one.
pub fn role(config: &Config, waiting: usize) -> Role {
    let missing = config.missing_servers();
    let is_server = missing > 0 && (waiting >= missing || config.servers().count() != 1);
    if is_server { Role::Server } else { Role::Worker }
}

/// Such as `mini-pc-2`, with the first free number.
pub fn name(config: &Config, class: Class) -> String {
    let stem = if class == Class::Generic { "node" } else { class.word() };
    let is_free = |name: &String| config.machines.iter().all(|machine| machine.name.as_str() != name);
    (1..).map(|number| format!("{stem}-{number}")).find(is_free).unwrap_or_default()
}

/// Addresses that nothing in `cluster.toml` rules out, the best first: those after the last fixed one, or else from .11 on.
/// `own` has this host's addresses, of which the first one is on the machines' LAN.
pub fn addresses(config: &Config, own: &[Cidr]) -> Vec<Cidr> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn config(topology: &str, servers: u8, network: &str) -> Config {
        let machine = |n| {
            format!(
                "[[machine]]\nname = 'mini-pc-{n}'\nclass = 'mini-pc'\nrole = 'server'\nmac = ['02:00:00:00:00:0{n}']\naddress = '10.0.0.2{n}/24'\n"
            )
        };
        let machines: String = (1..=servers).map(machine).collect();
        let text = format!(
            "cluster = {{ name = 'a', topology = '{topology}' }}\nprovisioner.interface = 'eth0'\nk3s.version = 'v1.36.3+k3s1'\nnetwork = {{ {network} }}\n{machines}"
        );
        crate::config::parse("t", &text).unwrap()
    }

    #[test]
    fn one_or_three_servers_are_proposed_and_then_workers() {
        for (topology, declared, machines, roles) in [
            ("ha", 0, 1, "s"),
            ("ha", 0, 2, "sw"),
            ("ha", 0, 3, "sss"),
            ("ha", 0, 5, "sssww"),
            ("ha", 2, 2, "sw"),
            ("ha", 3, 2, "ww"),
            ("single", 0, 4, "swww"),
        ] {
            let mut proposed = String::new();
            for waiting in (1..=machines).rev() {
                let servers = declared + proposed.matches('s').count() as u8;
                proposed.push_str(&role(&config(topology, servers, ""), waiting).word()[..1]);
            }
            assert_eq!(proposed, roles, "{topology} {declared}");
        }
    }

    #[test]
    fn names_and_addresses_continue_those_of_the_file() {
        let two = config("ha", 2, "");
        assert_eq!([name(&two, Class::MiniPc), name(&two, Class::Generic)], ["mini-pc-3", "node-1"]);
        let first = |config: &Config, own: &str| addresses(config, &[own.parse().unwrap()])[0].to_string();
        assert_eq!(first(&two, "10.0.0.23/24"), "10.0.0.24/24");
        assert_eq!(first(&config("ha", 0, "gateway = '10.0.7.11'"), "10.0.7.2/16"), "10.0.7.12/16");
        assert_eq!(
            first(&config("ha", 0, "dhcp_pool = '10.0.0.2-10.0.0.200'"), "10.0.0.2/24"),
            "10.0.0.201/24"
        );
        assert_eq!(first(&config("ha", 0, ""), "10.0.0.130/25"), "10.0.0.129/25");
        let full = config("ha", 0, "gateway = '10.0.0.1', dhcp_pool = '10.0.0.2-10.0.0.254'");
        assert_eq!(addresses(&full, &["10.0.0.2/24".parse().unwrap()]), []);
    }
}
