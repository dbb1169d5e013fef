//! Checks the interface to the machines: does it exist, is it up, has it a link, and is it in their network?

use super::{Finding, FixedAddress};
use crate::host_network::lan::Lan;
use crate::host_network::snapshot::Link;
use muster_protocol::ids::Cidr;

const CHECK: &str = "interface";

pub(super) fn judge(lan: &Lan, fixed: &[FixedAddress]) -> Finding {
    let interface = &lan.interface;
    let Some(link) = lan.link() else {
        let others: Vec<&str> =
            lan.host.links.iter().map(|link| link.name.as_str()).filter(|name| *name != "lo").collect();
        return Finding::problem(
            CHECK,
            format!("there is no interface `{interface}`; this host has {}", others.join(", ")),
            "correct `interface` in cluster.toml",
        );
    };
    if let Some(Link { name: master, .. }) = lan.master() {
        return Finding::problem(
            CHECK,
            format!("{interface} belongs to {master}, which receives all its packets"),
            format!("set interface = \"{master}\" in cluster.toml"),
        );
    }
    if !link.is_up {
        return Finding::problem(
            CHECK,
            format!("{interface} is down"),
            format!("ip link set {interface} up"),
        );
    }
    if !link.has_carrier {
        return Finding::problem(
            CHECK,
            format!("{interface} has no link"),
            "plug in its cable, and check that the switch is on",
        );
    }
    let Some(own) = lan.address() else {
        return Finding::problem(
            CHECK,
            format!("{interface} has no IPv4 address"),
            format!(
                "give it a static address in the machines' network: ip addr add ADDRESS/24 dev {interface}"
            ),
        );
    };
    let elsewhere = |machine: &&FixedAddress| {
        let same =
            |own: &Cidr| own.contains(machine.address.address) && machine.address.contains(own.address);
        !machine.is_external && !link.addresses.iter().any(same)
    };
    if let Some(far) = fixed.iter().find(elsewhere) {
        return Finding::problem(
            CHECK,
            format!("{interface} has {own}, but {} has {} in another network", far.name, far.address),
            "if the router is new, give it the old subnet, or see \"A new router\" in docs/disaster-recovery.md; otherwise correct `address` in cluster.toml, or the address of this host",
        );
    }
    let has_other_prefix = |machine: &&FixedAddress| {
        let same = |own: &Cidr| own.contains(machine.address.address) && own.prefix == machine.address.prefix;
        !machine.is_external && !link.addresses.iter().any(same)
    };
    if let Some(other) = fixed.iter().find(has_other_prefix) {
        return Finding::warning(
            CHECK,
            format!("{interface} has {own}, but {} has another prefix length: {}", other.name, other.address),
            "write the router's prefix length in each `address`, and run muster apply; a node takes it at its next boot",
        );
    }
    let others: Vec<String> =
        lan.ports().skip(1).map(|port| format!("; {} is in the same network", port.name)).collect();
    Finding::ok(CHECK, format!("{interface} is up with {own}{}", others.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;
    use crate::doctor::tests::declared;
    use crate::host_network::testing::lan;

    fn link(is_up: bool, has_carrier: bool, address: &str) -> Lan {
        let mut lan = lan(&format!("eth0 {address}"), "");
        lan.host.links[0].is_up = is_up;
        lan.host.links[0].has_carrier = has_carrier;
        lan
    }

    #[test]
    fn each_fault_of_the_interface_has_its_own_words() {
        for (link, address, words) in [
            (link(false, false, ""), "10.0.0.9/24", "eth0 is down"),
            (link(true, false, "10.0.0.1/24"), "10.0.0.9/24", "has no link"),
            (link(true, true, ""), "10.0.0.9/24", "has no IPv4 address"),
            (link(true, true, "10.0.0.1/24"), "10.0.1.9/24", "another network"),
        ] {
            let finding = judge(&link, &declared(address));
            assert!(finding.result == Level::Problem && finding.what.contains(words), "{finding:?}");
            assert!(finding.next.is_some());
        }
        let mut bridged = lan("eth0, br0", "");
        bridged.host.links[0].master = Some(bridged.host.links[1].index);
        let finding = judge(&bridged, &[]);
        assert_eq!(finding.next.as_deref(), Some("set interface = \"br0\" in cluster.toml"));
        let finding = judge(&lan("eth1", ""), &[]);
        assert_eq!(finding.what, "there is no interface `eth0`; this host has eth1");
        assert_eq!(judge(&link(true, true, "10.0.0.1/24"), &declared("10.0.0.9/24")).result, Level::Ok);
    }

    #[test]
    fn a_new_prefix_is_a_warning_and_a_new_subnet_names_the_router() {
        let wider = judge(&link(true, true, "10.0.0.1/23"), &declared("10.0.0.9/24"));
        assert!(wider.result == Level::Warning && wider.what.contains("prefix"), "{wider:?}");
        let moved = judge(&link(true, true, "192.168.50.2/24"), &declared("10.0.0.9/24"));
        assert!(moved.next.unwrap().starts_with("if the router is new, give it the old subnet"));
    }
}
