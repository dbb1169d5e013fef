//! Decides when a worker's k3s restarts because its `node-ip` is out of date. k3s reads it only when it starts.
//! Pods keep running during the restart.

use crate::net::route::port_with;
use crate::node::k3s::gate::config::CONFIG;
use crate::state::Root;
use std::net::Ipv4Addr;

/// `node-ip` must be out of date for so long. The gate may be about to write it.
const STEADY_MS: u64 = 3_000;
/// The shortest time between two restarts, for a DHCP server that changes its mind again and again.
const PAUSE_MS: u64 = 30_000;

/// Whether the gate last gave k3s another address than this one, or none.
pub(in crate::node::run) fn is_outdated(root: &Root, address: Ipv4Addr, is_adopted: bool) -> bool {
    let Ok(Some(config)) = root.read(CONFIG) else { return false };
    let config = String::from_utf8_lossy(&config);
    let given =
        config.lines().find_map(|line| line.strip_prefix("node-ip: ")?.trim_matches('"').parse().ok());
    // The address of an adopted machine follows its routes, which a VPN or Wi-Fi may change for a while.
    given != Some(address) && !(is_adopted && given.and_then(port_with).is_some())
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
