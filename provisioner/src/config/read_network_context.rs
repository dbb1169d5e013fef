//! Checks the network files of each node against each other and the rest of the cluster.
//!
//! systemd-networkd accepts all of these mistakes, and a node's trial probes only the boot LAN.

use super::checked::{MachineConfig, NetworkConfig, Os};
use super::interface_names::{InterfaceNames, explain_unknown_name, merge_files};
use super::read_network::{Extra, networks_of_k3s, no_host};
use super::read_network_files::match_words;
use super::reader::Reader;
use super::wire;
use muster_protocol::ids::NodeName;
use muster_protocol::k3s::networks::{self, Range};
use muster_protocol::networkd::{Assignment, Assignments, NetworkFiles};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

/// What systemd-networkd gives to the routes of a lease. A static route has 0.
const DHCP_ROUTE_METRIC: u32 = 1024;

/// The rest of `cluster.toml`.
pub(super) struct Surroundings<'a> {
    /// The files of `[node]`.
    pub(super) shared: &'a NetworkFiles,
    pub(super) machines: &'a [MachineConfig],
    pub(super) network: &'a NetworkConfig,
    pub(super) vip: Option<Ipv4Addr>,
    pub(super) extra: &'a Extra,
}

impl Surroundings<'_> {
    pub(super) fn check_files(&self, reader: &mut Reader<'_>, written: &wire::File) {
        let mut owners: BTreeMap<IpAddr, Vec<&NodeName>> = BTreeMap::new();
        for machine in self.machines.iter().filter(|machine| machine.os == Os::Muster) {
            let files = merge_files(self.shared, machine);
            let names = InterfaceNames::of(&files);
            let entry = written.machine.iter().find(|entry| entry.name.get_ref() == machine.name.as_str());
            for (name, text) in &files {
                let own = entry.and_then(|entry| entry.network_files.get(name));
                let Some(at) = own.or(written.node.network_files.get(name)) else { continue };
                let Ok(file) = Assignments::parse(text) else { continue };
                let mut doubts = find_useless_keys(&file, &names);
                if name.ends_with(".network") && takes_default_route(text, &file, machine) {
                    let hint = "put `Gateway` into a [Route] with Metric=2000, or write RouteMetric=2000 in [DHCPv4]";
                    doubts.push(("it can take the default route from the boot port".into(), hint));
                }
                for (why, hint) in doubts {
                    reader.warn(&format!("the network file `{name}`: {why}"), hint);
                }
                for (address, prefix) in list_addresses(&file) {
                    owners.entry(address).or_default().push(&machine.name);
                    let value = format!("Address={address}/{prefix}");
                    if let Some(why) = self.find_conflict(machine, address, prefix)
                        && reader.unusable.iter().all(|known| known.value != value)
                    {
                        let what = format!("the network file `{name}`: {why}");
                        reader.cannot_work(at, ("network_files", &value), what, "choose another address");
                    }
                }
            }
        }
        for (address, mut nodes) in owners {
            nodes.dedup();
            if let [first, second, ..] = nodes[..] {
                reader.warn(
                    &format!("`{first}` and `{second}` both get {address} from their network files"),
                    "unless their links are separate, give each its own address in [machine.network_files]",
                );
            }
        }
    }

    /// Why this machine cannot have this further address.
    fn find_conflict(&self, machine: &MachineConfig, address: IpAddr, prefix: u8) -> Option<String> {
        let IpAddr::V4(address) = address else { return None };
        let range = Range::of(address, prefix);
        let mut others = self.machines.iter().filter(|other| other.name != machine.name);
        if let Some((_, network)) = networks_of_k3s(self.extra).find(|(network, _)| network.overlaps(&range))
        {
            Some(format!("k3s uses {network}, which overlaps {address}/{prefix}"))
        } else if let Some(other) = others.find(|other| other.ip() == Some(address)) {
            Some(format!("{address} is the address of `{}`", other.name))
        } else if self.network.gateway == Some(address) {
            Some(format!("{address} is the gateway's address"))
        } else if self.vip == Some(address) {
            Some(format!("{address} is the API's virtual IP"))
        } else {
            // A direct cable may use link-local addresses, or both addresses of a /31.
            no_host(address, &[range]).filter(|_| prefix <= 30 && !address.is_link_local())
        }
    }
}

/// With an unspecified address, systemd-networkd chooses one itself.
fn list_addresses(file: &Assignments) -> impl Iterator<Item = (IpAddr, u8)> {
    let lines =
        file.0.iter().filter(|line| line.key == "Address" && matches!(&*line.section, "Network" | "Address"));
    lines
        .filter_map(|line| networks::parse(&line.value).or_else(|| Some((line.value.parse().ok()?, 32))))
        .filter(|(address, _)| !address.is_unspecified())
}

/// Why each has no effect, and a hint.
fn find_useless_keys(file: &Assignments, names: &InterfaceNames) -> Vec<(String, &'static str)> {
    let mut found = Vec::new();
    let patterns = match_words(file, &["Name", "OriginalName"]);
    if !patterns.is_empty() && !patterns.iter().any(|pattern| names.may_match(pattern)) {
        let hint = "match a NIC by its PermanentMACAddress, or create the interface with a .netdev file";
        found.push((explain_unknown_name(&patterns.join(" ")), hint));
    }
    for Assignment { key, value, .. } in
        file.0.iter().filter(|it| it.section == "Network" && !it.value.is_empty())
    {
        let without = |service: &str| format!("`{key}` has no effect, because nodes do not run {service}");
        found.push(match key.as_str() {
            "DNS" | "Domains" => (without("systemd-resolved"), "set name servers with `dns` in [network]"),
            "NTP" => (without("systemd-timesyncd"), "set time servers with `ntp` in [network]"),
            "VLAN" | "Bond" | "Bridge" | "VRF" | "MACVLAN" | "IPVLAN" | "VXLAN" | "Tunnel"
                if !names.may_have(value) =>
            {
                (format!("no .netdev file creates `{value}`"), "add one for each node that gets this file")
            }
            _ => continue,
        });
    }
    found
}

/// Whether the file adds an IPv4 default route that is at least as good as the boot port's.
fn takes_default_route(text: &str, file: &Assignments, machine: &MachineConfig) -> bool {
    let boot_metric = if machine.address.is_some() { 0 } else { DHCP_ROUTE_METRIC };
    let wins = |metric: Option<&str>, default: u32| {
        metric.and_then(|it| it.parse().ok()).unwrap_or(default) <= boot_metric
    };
    let is_gateway = |line: &Assignment| line.key == "Gateway" && line.value.parse::<Ipv4Addr>().is_ok();
    let dhcp = |key| file.last_value("DHCPv4", key).or(file.last_value("DHCP", key));
    let by_lease = matches!(file.last_value("Network", "DHCP"), Some("yes" | "true" | "ipv4"))
        && !matches!(dhcp("UseGateway").or(dhcp("UseRoutes")), Some("no" | "false" | "off" | "0"))
        && dhcp("RouteTable").is_none()
        && wins(dhcp("RouteMetric"), DHCP_ROUTE_METRIC);
    // Each of these sections is a route of its own.
    let mut routes =
        text.split("[Route]").skip(1).filter_map(|rest| Assignments::parse(&format!("[Route]{rest}")).ok());
    let by_route = routes.any(|route| {
        route.0.iter().any(is_gateway)
            && matches!(route.last_value("Route", "Destination"), None | Some("0.0.0.0/0"))
            && matches!(route.last_value("Route", "Table"), None | Some("main"))
            && wins(route.last_value("Route", "Metric"), 0)
    });
    by_lease || by_route || file.0.iter().any(|line| line.section == "Network" && is_gateway(line))
}
