//! Decides when a worker's k3s restarts because its `node-ip` is out of date. k3s reads it only when it starts.
//! Pods keep running during the restart.

use crate::net::route::port_with;
use crate::node::k3s::gate::config::CONFIG;
use crate::state::Root;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;
use std::net::Ipv4Addr;

/// `node-ip` must be out of date for so long. The gate may be about to write it.
const STEADY_MS: u64 = 3_000;
/// The shortest time between two restarts, for a DHCP server that changes its mind again and again.
const PAUSE_MS: u64 = 30_000;

/// Whether the gate last gave k3s another address than this one, or none.
pub(in crate::node::run) fn is_outdated(root: &Root, address: Ipv4Addr, is_adopted: bool) -> bool {
    let Some(given) = read_node_ip(root) else { return false };
    // The address of an adopted machine follows its routes, which a VPN or Wi-Fi may change for a while.
    given != Some(address) && !(is_adopted && given.and_then(port_with).is_some())
}

/// The warning for an adopted machine whose Wi-Fi came up before its cable. `address` is the one that it prefers now.
pub(in crate::node::run) fn describe_wireless(
    root: &Root,
    address: Ipv4Addr,
    node: &NodeName,
) -> Option<Hinted> {
    let port = port_with(read_node_ip(root)?.filter(|given| *given != address)?)?.name;
    root.exists(&format!("/sys/class/net/{port}/phy80211")).then(|| {
        Hinted::new(
            format!(
                "k3s uses the Wi-Fi interface {port}, although the route to the cluster is now from {address}"
            ),
            format!(
                "give it an `address` in cluster.toml, or turn its Wi-Fi off; or muster node reboot {node}"
            ),
        )
    })
}

/// `None` if the gate has written no configuration yet.
fn read_node_ip(root: &Root) -> Option<Option<Ipv4Addr>> {
    let config = String::from_utf8(root.read(CONFIG).ok()??).ok()?;
    Some(config.lines().find_map(|line| line.strip_prefix("node-ip: ")?.trim_matches('"').parse().ok()))
}

/// Spaces the restarts. Pure.
#[derive(Debug, Clone, Default)]
pub(in crate::node::run) struct Restarts {
    wanted_since_ms: Option<u64>,
    not_before_ms: u64,
}

impl Restarts {
    /// Call it in every round. Returns whether k3s restarts now.
    pub(in crate::node::run) fn is_due(&mut self, is_wanted: bool, now_ms: u64) -> bool {
        self.wanted_since_ms = is_wanted.then(|| self.wanted_since_ms.unwrap_or(now_ms));
        let due_ms = self.wanted_since_ms.map(|since_ms| self.not_before_ms.max(since_ms + STEADY_MS));
        let is_due = due_ms.is_some_and(|due_ms| now_ms >= due_ms);
        if is_due {
            *self = Self { wanted_since_ms: None, not_before_ms: now_ms + PAUSE_MS };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::k3s::gate::config::{TokenFiles, worker};
    use crate::testing::{Cluster, scratch};

    #[test]
    fn a_k3s_that_stays_on_wi_fi_gets_a_warning() {
        let (root, node) = (scratch(), Cluster::name(4));
        let warns = |preferred: [u8; 4]| describe_wireless(&root, preferred.into(), &node).is_some();
        root.publish(CONFIG, b"node-ip: \"127.0.0.1\"\n").unwrap();
        assert!(!warns([10, 99, 0, 14]), "a VPN has only changed the route");
        root.publish("/sys/class/net/lo/phy80211", b"").unwrap();
        assert!(warns([10, 99, 0, 14]) && !warns([127, 0, 0, 1]));
    }

    #[test]
    fn node_ip_is_read_as_the_gate_writes_it() {
        let (root, own) = (scratch(), Ipv4Addr::new(192, 0, 2, 163));
        assert!(!is_outdated(&root, own, false), "k3s has never started");
        let outdated = |given| {
            let config = worker(&Cluster::new().manifest(4), given, &TokenFiles::below(&root));
            root.publish(CONFIG, config.as_bytes()).unwrap();
            [false, true].map(|is_adopted| is_outdated(&root, own, is_adopted))
        };
        assert_eq!(outdated(Some(own)), [false, false]);
        assert_eq!(outdated(None), [true, true]);
        assert_eq!(outdated(Some(Ipv4Addr::new(192, 0, 2, 150))), [true, true]);
        assert_eq!(outdated(Some(Ipv4Addr::LOCALHOST)), [true, false], "the machine still has it");
    }
}
