//! Checks the `[network]` section, and finds addresses at which the nodes reach nobody.

use super::checked::{MachineConfig, NetworkConfig, Os};
use super::read_extra::setting;
use super::reader::Reader;
use super::wire;
use muster_protocol::ids::{Cidr, Role};
use muster_protocol::k3s::networks::{self, PODS, Range, SERVICES};
use muster_protocol::k3s::plain;
use muster_protocol::names::is_host_name;
use std::net::{IpAddr, Ipv4Addr};
use toml::Spanned;

pub(super) fn network(reader: &mut Reader<'_>, written: Option<&wire::Network>) -> NetworkConfig {
    let Some(written) = written else { return NetworkConfig::default() };
    let (mut ntp, mut ntp_names) = (Vec::new(), Vec::new());
    for text in &written.ntp {
        let server = text.get_ref();
        match server.parse() {
            Ok(address) => ntp.push(address),
            Err(_) if is_host_name(server) && server != "localhost" => ntp_names.push(server.clone()),
            Err(_) => {
                let what =
                    format!("`{server}` is neither an IPv4 address nor the host name of another machine");
                reader.fault(text, what, "write it as 10.77.0.1 or ntp.example.org");
            }
        }
    }
    NetworkConfig {
        gateway: written.gateway.as_ref().and_then(|text| reader.address(text)),
        dns: written.dns.iter().filter_map(|text| reader.address(text)).collect(),
        ntp,
        ntp_names,
        dhcp_pool: written.dhcp_pool.as_ref().and_then(|text| pool(reader, text)),
    }
}

/// A machine with a fixed address gets no name servers from DHCP, and needs one for a time server's name.
pub(super) fn resolvable(
    reader: &mut Reader<'_>,
    file: &wire::File,
    network: &NetworkConfig,
    machines: &[MachineConfig],
) {
    let mut written = file.network.iter().flat_map(|network| &network.ntp);
    if network.dns.is_empty()
        && let Some(name) = written.find(|text| network.ntp_names.contains(text.get_ref()))
        && let Some(machine) = machines.iter().find(|it| it.os == Os::Muster && it.address.is_some())
    {
        let what = format!("`{}` cannot resolve `{}`: [network] has no `dns`", machine.name, name.get_ref());
        reader.fault(name, what, "add `dns`, or write the time server's address");
    }
}

/// The first and the last address that the site's DHCP server gives away.
fn pool(reader: &mut Reader<'_>, text: &Spanned<String>) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let ends = text.get_ref().split_once('-').and_then(|(first, last)| {
        Some((first.trim().parse::<Ipv4Addr>().ok()?, last.trim().parse::<Ipv4Addr>().ok()?))
    });
    let pool = ends.filter(|(first, last)| first <= last);
    if pool.is_none() {
        reader.fault(
            text,
            format!("`{}` is not an address range", text.get_ref()),
            "write the first and the last address: 10.77.0.100-10.77.0.199",
        );
    }
    pool
}

/// A range of another network protects no address.
pub(super) fn check_dhcp_pool(reader: &mut Reader<'_>, network: &NetworkConfig, machines: &[MachineConfig]) {
    let Some((first, last)) = network.dhcp_pool else { return };
    let lans = || machines.iter().filter_map(|machine| machine.address);
    if let Some(lan) = lans().next()
        && !lans().any(|lan| lan.contains(first) && lan.contains(last))
    {
        let what = format!("`dhcp_pool` is {first}-{last}, which is not within the network of {lan}");
        reader.warn(&what, "copy the range from your router's DHCP settings");
    }
}

pub(super) type Extra = [(String, Vec<String>)];

/// An address or a network in the file.
struct WrittenRange<'a> {
    key: &'static str,
    text: &'a Spanned<String>,
    value: String,
    range: Range,
}

/// Checks all addresses against each other and against the networks of k3s.
pub(super) fn addresses(reader: &mut Reader<'_>, file: &wire::File, extra: &Extra) {
    let mut places = Vec::new();
    for text in file.machine.iter().filter_map(|machine| machine.address.as_ref()) {
        let Ok(Cidr { address, prefix }) = text.get_ref().parse() else { continue };
        let (key, range) = ("machine.address", Range::of(address, prefix));
        if let Some(why) = no_host(address, &[]) {
            reader.cannot_work(text, (key, text.get_ref()), why, "choose a free address on your network");
        }
        places.push(WrittenRange { key, text, value: format!("{}/{prefix}", range.first), range });
    }
    let lans: Vec<Range> = places.iter().map(|place| place.range).collect();
    for (key, text, hint) in others(file) {
        let written = text.get_ref().trim_start_matches("vip:");
        let Ok(address) = written.parse() else { continue };
        if let Some(why) = no_host(address, &lans) {
            reader.cannot_work(text, (key, written), why, hint);
        }
        places.push(WrittenRange { key, text, value: address.to_string(), range: Range::of(address, 32) });
    }
    in_k3s_networks(reader, &places, extra);
    k3s_networks(reader, file, extra);
}

/// The servers take this address for themselves, so it must be a free one of their network.
pub(super) fn moved_vip(
    reader: &mut Reader<'_>,
    key: &Spanned<bool>,
    vip: Option<Ipv4Addr>,
    network: &NetworkConfig,
    machines: &[MachineConfig],
    has_all_servers: bool,
) {
    const FREE: &str = "write a free address on the servers' network: registration = \"vip:ADDRESS\"";
    let Some(vip) = vip else { return reader.fault(key, "there is no virtual address to move", FREE) };
    let servers = machines.iter().filter(|machine| machine.role == Role::Server);
    let mut movers = servers.filter(|machine| machine.os == Os::Muster).peekable();
    if has_all_servers && movers.peek().is_none() {
        let hint = "remove `move_vip`, and let a load balancer or your own keepalived move the address";
        reader.fault(key, "only servers that Muster installs move the address, and there is none", hint);
    }
    let is_outside = |cidr: Cidr| !cidr.contains(vip);
    if let Some(server) = movers.find(|server| server.address.is_some_and(is_outside)) {
        reader.fault(key, format!("{vip} is not in the network of `{}`", server.name), FREE);
    }
    if network.gateway.iter().chain(&network.dns).chain(&network.ntp).any(|taken| *taken == vip) {
        reader.fault(key, format!("[network] lists {vip} as the address of another machine"), FREE);
    }
    if network.dhcp_pool.is_some_and(|(first, last)| (first..=last).contains(&vip)) {
        reader.fault(key, format!("your DHCP server may give {vip} to another machine"), FREE);
    }
}

fn others(file: &wire::File) -> impl Iterator<Item = (&'static str, &Spanned<String>, &'static str)> {
    const GATEWAY: &str = "write your router's address; `ip route` shows it after `default via`";
    const DNS: &str =
        "write the address of your router or of another DNS server; `resolvectl status` shows those in use";
    const NTP: &str = "write the address of a time server, or omit `ntp`";
    const VIP: &str = "write a free address on the servers' network";
    let network = file.network.iter();
    let gateway = network.clone().flat_map(|network| &network.gateway);
    let dns = network.clone().flat_map(|network| &network.dns);
    let ntp = network.flat_map(|network| &network.ntp);
    let vip = file.k3s.registration.iter().filter(|text| text.get_ref().starts_with("vip:"));
    let gateway = gateway.map(|text| ("network.gateway", text, GATEWAY));
    let dns = dns.map(|text| ("network.dns", text, DNS));
    let ntp = ntp.map(|text| ("network.ntp", text, NTP));
    gateway.chain(dns).chain(ntp).chain(vip.map(|text| ("k3s.registration", text, VIP)))
}

/// Why no other machine can be reached at this address.
pub(super) fn no_host(address: Ipv4Addr, lans: &[Range]) -> Option<String> {
    let why = if address.is_loopback() {
        "is a loopback address: each machine would query itself"
    } else if address.is_link_local() {
        "is a link-local address, and routers do not forward it"
    } else if address.octets()[0] == 0 || address.octets()[0] >= 224 {
        "is not a unicast address"
    } else if lans.iter().any(|lan| address == lan.first || address == lan.last) {
        "is the network or broadcast address"
    } else {
        return None;
    };
    Some(format!("{address} {why}"))
}

/// k3s routes these addresses to pods and Services, so the node would lose its own network.
fn in_k3s_networks(reader: &mut Reader<'_>, places: &[WrittenRange<'_>], extra: &Extra) {
    for (option, what, free) in [
        (PODS, "pods", [[10, 52, 0, 0], [172, 28, 0, 0]]),
        (SERVICES, "Services", [[10, 53, 0, 0], [172, 29, 0, 0]]),
    ] {
        let taken = |range: &Range| places.iter().any(|place| place.range.overlaps(range));
        let free = free.map(|first| Range::of(first.into(), 16)).into_iter().find(|range| !taken(range));
        let hint = match free {
            Some(free) => format!(
                "before the first install, give {what} another network in [k3s.extra]: {} = \"{}/16\"",
                option.0, free.first
            ),
            None => format!("before the first install, set `{}` in [k3s] extra", option.0),
        };
        let mut found: Vec<Range> = Vec::new();
        for (network, written) in ranges(extra, option) {
            for WrittenRange { key, text, value, range } in places {
                // One message about a LAN is enough.
                if network.overlaps(range) && !found.iter().any(|found| found.overlaps(range)) {
                    let why = format!(
                        "k3s uses {written} for {what}, so nodes cannot reach other machines in that range"
                    );
                    reader.cannot_work(text, (key, value), why, &*hint);
                    found.push(*range);
                }
            }
        }
    }
}

/// The networks that k3s gives to pods and Services.
pub fn networks_of_k3s(extra: &Extra) -> impl Iterator<Item = (Range, &str)> {
    [PODS, SERVICES].into_iter().flat_map(|option| ranges(extra, option))
}

/// The network of k3s that has this address.
pub fn network_of_k3s(extra: &Extra, address: Ipv4Addr) -> Option<&str> {
    let address = Range::of(address, 32);
    networks_of_k3s(extra).find(|(range, _)| range.overlaps(&address)).map(|(_, written)| written)
}

/// Checks the networks that `[k3s] extra` gives to k3s.
fn k3s_networks(reader: &mut Reader<'_>, file: &wire::File, extra: &Extra) {
    let mut wrong = |key: &str, why: &str, hint: &str| {
        let written = file.k3s.extra.iter().find(|(written, _)| plain(written) == key);
        if let Some((_, text)) = written {
            let value = setting(key, &[values(extra, key).collect::<Vec<_>>().join(", ")]);
            reader.cannot_work(text, ("k3s.extra", &value), why, hint);
        }
    };
    for (key, _) in [PODS, SERVICES] {
        if values(extra, key).any(|value| value.contains(':')) {
            let why = "the nodes have only IPv4 addresses, and k3s needs the same address family for pods and Services";
            wrong(key, why, "remove the IPv6 network");
        }
    }
    let (pods, services) = (ranges(extra, PODS), ranges(extra, SERVICES));
    let is_service = |range: &Range| services.iter().any(|(services, _)| services.overlaps(range));
    if pods.iter().any(|(pods, _)| is_service(pods)) {
        let key = if values(extra, PODS.0).next().is_some() { PODS.0 } else { SERVICES.0 };
        wrong(key, "the pod and Service networks overlap", "choose a different network");
    }
    let mut dns = values(extra, "cluster-dns").filter_map(|value| value.parse().ok());
    if !dns.all(|address| is_service(&Range::of(address, 32))) {
        let why = "the cluster's DNS server is a Service, so its address must be in the Service network";
        wrong("cluster-dns", why, "remove it: k3s uses the tenth address of `service-cidr`");
    }
}

const CONTROLLER_OPTIONS: [&str; 2] = ["kube-controller-manager-arg", "kube-controller-arg"];
const DEFAULT_NODE_PREFIX: u8 = 24;

/// The prefix length of the range of pod addresses that a new node gets.
pub fn find_node_prefix(extra: &Extra) -> u8 {
    let mut node_prefix = DEFAULT_NODE_PREFIX;
    for argument in CONTROLLER_OPTIONS.into_iter().flat_map(|key| values(extra, key)) {
        if let Some(("node-cidr-mask-size" | "node-cidr-mask-size-ipv4", size)) =
            argument.trim_start_matches('-').split_once('=')
        {
            node_prefix = size.parse().unwrap_or(node_prefix);
        }
    }
    node_prefix
}

/// Kubernetes gives each node one range of the pod network. A node that gets none runs no pods (k3s#5556).
pub(super) fn check_pod_ranges(reader: &mut Reader<'_>, file: &wire::File, extra: &Extra, nodes: usize) {
    let find = |key: &str| file.k3s.extra.iter().find(|(written, _)| plain(written) == key);
    let Some((_, text)) = [PODS.0].into_iter().chain(CONTROLLER_OPTIONS).find_map(find) else { return };
    let node_prefix = find_node_prefix(extra);
    for (_, network) in ranges(extra, PODS) {
        let Some((_, prefix)) = networks::parse(network) else { continue };
        let capacity = node_prefix.checked_sub(prefix).map_or(0, |bits| 2_usize.saturating_pow(bits.into()));
        if capacity < nodes {
            let value = format!("{network} in /{node_prefix} ranges");
            let what = format!(
                "each node takes a /{node_prefix}, so the pod network {network} has room for {capacity} of {nodes} machines"
            );
            let hint = "choose a larger `cluster-cidr` before the first install, or declare fewer machines";
            reader.cannot_work(text, ("k3s.extra", &value), what, hint);
        }
    }
}

/// The IPv4 networks that nodes get for this option, each as it is written.
fn ranges<'a>(extra: &'a Extra, (key, default): (&str, &'static str)) -> Vec<(Range, &'a str)> {
    let set = values(extra, key).next().is_some();
    let written = values(extra, key).chain((!set).then_some(default));
    let range = |text| match networks::parse(text)? {
        (IpAddr::V4(address), prefix) => Some((Range::of(address, prefix), text)),
        (IpAddr::V6(_), _) => None,
    };
    written.filter_map(range).collect()
}

fn values<'a>(extra: &'a Extra, key: &str) -> impl Iterator<Item = &'a str> {
    let settings = extra.iter().filter(move |(written, _)| plain(written) == key);
    settings.flat_map(|(_, values)| values).flat_map(|value| value.split(','))
}
