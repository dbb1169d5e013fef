//! Checks this host's routes: whether replies reach the machines, and whether k3s's networks hide another one.

use super::Finding;
use super::arp::Users;
use crate::config::checked::Config;
use crate::config::read_network::networks_of_k3s;
use crate::host_network::lan::{Detour, Lan};
use crate::host_network::snapshot::{HostNetwork, SourceCheck};
use muster_protocol::k3s::networks::Range;

const CHECK: &str = "routes";

/// `users` has the answers to ARP probes for this host's own addresses, if they could be sent.
pub(super) fn judge_replies(lan: &Lan, users: Option<&Users>) -> Option<Finding> {
    let interface = &lan.interface;
    let own = lan.address()?;
    let network = format!("{}/{}", Range::of(own.address, own.prefix).first, own.prefix);
    let source_check = lan.link()?.source_check;
    if let Some(Detour { to, through }) = lan.find_detour() {
        let what = match through {
            Some(link) => format!("this host routes {to} through {} instead of {interface}", link.name),
            None => format!("this host has no route to {to}, which is on {interface}"),
        };
        let next = format!(
            "remove the route or rule behind `ip route get {to} from {}`, or allow LAN access in the VPN; against a VPN's own table, `ip rule add to {network} lookup main priority 2500` helps until the next reboot",
            own.address
        );
        return Some(match (source_check, through) {
            (SourceCheck::Strict, _) | (SourceCheck::Loose, None) => {
                Finding::problem(CHECK, format!("{what}, so rp_filter drops the machines' packets"), next)
            }
            (SourceCheck::Off, _) | (SourceCheck::Loose, Some(_)) => Finding::warning(
                CHECK,
                format!(
                    "{what}. Machines boot, but SSH, kubectl and `muster verify` from here take that route"
                ),
                next,
            ),
        });
    }
    let Some(port) = lan.preferred_port() else {
        return Some(Finding::ok(CHECK, format!("{network} is reached through {interface}")));
    };
    let what = format!("{network} is reached through {} instead of {interface}", port.name);
    let answers = |address| users.is_none_or(|users| users.contains_key(&address));
    let next = format!("give the route through {interface} the lower metric, or disconnect {}", port.name);
    // A macvlan does not hear the probes of its own parent.
    Some(if port.parent == Some(lan.link()?.index) {
        Finding::ok(CHECK, what)
    } else if !port.addresses.iter().any(|other| answers(other.address)) {
        Finding::problem(
            CHECK,
            format!("{what}, but {} does not answer in the machines' LAN", port.name),
            next,
        )
    } else if source_check == SourceCheck::Strict && !answers(own.address) {
        Finding::problem(CHECK, format!("{what}, so rp_filter drops the machines' packets"), next)
    } else {
        Finding::ok(CHECK, what)
    })
}

/// Warns if nodes could not reach a network that this host reaches, because k3s uses its addresses.
pub(super) fn judge_k3s_networks(config: &Config, host: &HostNetwork) -> Option<Finding> {
    let nodes: Vec<_> = super::fixed_addresses(config).iter().map(|fixed| fixed.address.address).collect();
    host.reached_networks().find_map(|route| {
        let name = &host.link_at(route.link?)?.name;
        // This host may be a node itself, or reach the pods through one.
        let is_of_cluster =
            ["cni", "flannel", "cilium", "cali", "kube-"].iter().any(|prefix| name.starts_with(prefix))
                || route.gateway.is_some_and(|gateway| nodes.contains(&gateway));
        let reached = Range::of(route.destination.address, route.destination.prefix);
        let (_, written) = networks_of_k3s(&config.k3s.extra).find(|(range, _)| range.overlaps(&reached))?;
        (!is_of_cluster).then(|| {
            Finding::warning(
                "networks",
                format!(
                    "k3s uses {written}, which overlaps {} on {name}: nodes cannot reach hosts there",
                    route.destination
                ),
                "before the first install, set another `cluster-cidr` or `service-cidr` in [k3s.extra]",
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level::{Ok, Problem, Warning};
    use crate::host_network::testing::{host, lan};

    #[test]
    fn a_route_is_a_problem_only_if_machines_cannot_boot() {
        use SourceCheck::{Loose, Off, Strict};
        for (link, source_check, answering, expected, words) in [
            ("eth0", Strict, &[][..], Ok, "through eth0"),
            ("wg0", Loose, &[], Warning, "through wg0"),
            ("wg0", Strict, &[], Problem, "rp_filter"),
            ("blackhole", Off, &[], Warning, "no route"),
            ("blackhole", Loose, &[], Problem, "no route"),
            ("wlan0", Strict, &[2, 3], Ok, "through wlan0"),
            ("wlan0", Strict, &[3], Problem, "rp_filter"),
            ("wlan0", Loose, &[], Problem, "wlan0 does not answer"),
        ] {
            let mut lan = lan("eth0 10.0.0.2/24, wlan0 10.0.0.3/24, wg0", &format!("10.0.0.0/24 {link}"));
            lan.host.links[0].source_check = source_check;
            let users = answering.iter().map(|last| ([10, 0, 0, *last].into(), [].into())).collect();
            let finding = judge_replies(&lan, Some(&users)).unwrap();
            assert!(finding.result == expected && finding.what.contains(words), "{finding:?}");
        }
    }

    #[test]
    fn a_vpn_in_the_networks_of_k3s_is_a_warning() {
        let config = crate::config::parse("t", include_str!("../../../examples/cluster.toml")).unwrap();
        for (links, routes, warns) in [
            ("wg0 10.42.0.1/24", "", true),
            ("wg0", "10.43.8.0/24 wg0", true),
            ("wg0", "0.0.0.0/1 wg0", false),
            ("cni0 10.42.0.1/24", "", false),
        ] {
            assert_eq!(
                judge_k3s_networks(&config, &host(links, routes)).is_some(),
                warns,
                "{links}; {routes}"
            );
        }
    }
}
