//! Decides whether new network files have cost a node its LAN, by comparing who answers before and after. Pure.

use std::net::Ipv4Addr;

/// Another node, the gateway or the provisioner's host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LanPeer {
    pub(crate) address: Ipv4Addr,
    /// A port on which it accepts TCP connections. The handshake reveals its MTU.
    pub(crate) tcp_port: Option<u16>,
    pub(crate) is_server: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Silent,
    /// Packets of this size get lost, although the MTUs of both ends allow them.
    SmallOnly(u16),
    Full,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LanFault {
    #[error("could not reach {0}")]
    Lost(Ipv4Addr),
    #[error("lost packets of {bytes} bytes to {peer} (check the switch's MTU)")]
    DropsLargePackets { peer: Ipv4Addr, bytes: u16 },
    #[error("could not configure its network")]
    NotApplied,
}

/// What the peers have answered during one trial.
#[derive(Debug)]
pub(crate) struct LanCheck(Vec<PeerHistory>);

#[derive(Debug)]
struct PeerHistory {
    peer: LanPeer,
    before: Reach,
    latest: Reach,
    has_answered_since: bool,
}

impl LanCheck {
    pub(crate) fn new(peers: &[LanPeer], before: &[Reach]) -> Self {
        let history =
            |(&peer, &before)| PeerHistory { peer, before, latest: Reach::Silent, has_answered_since: false };
        Self(peers.iter().zip(before).map(history).collect())
    }

    pub(crate) fn peers(&self) -> Vec<LanPeer> {
        self.0.iter().map(|history| history.peer).collect()
    }

    /// Call this when the files change again.
    pub(crate) fn forget_answers(&mut self) {
        for history in &mut self.0 {
            history.latest = Reach::Silent;
            history.has_answered_since = false;
        }
    }

    /// `answers` are in the order of [`Self::peers`].
    pub(crate) fn record_answers(&mut self, answers: &[Reach]) {
        for (history, &reach) in self.0.iter_mut().zip(answers) {
            history.latest = reach;
            history.has_answered_since |= reach != Reach::Silent;
        }
    }

    /// Without a peer that answered before the change, silence proves nothing.
    pub(crate) fn has_baseline(&self) -> bool {
        self.0.iter().any(|history| history.before != Reach::Silent)
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.has_baseline() && self.0.iter().all(|history| history.latest == Reach::Silent)
    }

    /// Servers must keep answering. Any other peer may be switched off once it has answered with the new files.
    ///
    /// A node that was not working needs only one peer, because the machines of a new cluster come and go.
    pub(crate) fn find_fault(&self, was_working: bool) -> Option<LanFault> {
        let is_isolated = self.is_isolated();
        self.0.iter().find_map(|&PeerHistory { peer, before, latest, has_answered_since }| {
            let is_needed = is_isolated || was_working && (peer.is_server || !has_answered_since);
            match latest {
                Reach::Full => None,
                _ if latest == before => None,
                Reach::SmallOnly(bytes) => Some(LanFault::DropsLargePackets { peer: peer.address, bytes }),
                Reach::Silent => is_needed.then_some(LanFault::Lost(peer.address)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Reach::{Full, Silent, SmallOnly};
    use super::*;

    const SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 11);
    const PROVISIONER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

    /// The first answers are those before the change.
    fn check(rounds: &[[Reach; 2]]) -> LanCheck {
        let peers = [SERVER, PROVISIONER].map(|address| LanPeer {
            address,
            tcp_port: None,
            is_server: address == SERVER,
        });
        let mut check = LanCheck::new(&peers, &rounds[0]);
        rounds[1..].iter().for_each(|answers| check.record_answers(answers));
        check
    }

    #[test]
    fn only_what_the_change_has_broken_is_a_fault() {
        let lost = |peer| Some(LanFault::Lost(peer));
        let jumbo = Some(LanFault::DropsLargePackets { peer: SERVER, bytes: 9000 });
        for (case, rounds, expected) in [
            ("nothing is proven yet", &[[Full, Full]][..], lost(SERVER)),
            ("the link bounces", &[[Full, Full], [Silent, Silent], [Full, Full]], None),
            ("a server was off", &[[Silent, Full], [Silent, Full]], None),
            ("the provisioner was off", &[[Full, Silent], [Full, Silent]], None),
            ("the provisioner goes off", &[[Full, Full], [Full, Full], [Full, Silent]], None),
            ("a route hides the provisioner", &[[Full, Full], [Full, Silent]], lost(PROVISIONER)),
            ("a late route hides a server", &[[Full, Full], [Full, Full], [Silent, Full]], lost(SERVER)),
            (
                "a single node is cut off late",
                &[[Silent, Full], [Silent, Full], [Silent, Silent]],
                lost(PROVISIONER),
            ),
            ("the switch drops jumbo frames", &[[Full, Full], [SmallOnly(9000), Full]], jumbo),
            ("a firewall drops large pings", &[[Full, SmallOnly(1500)], [Full, SmallOnly(1500)]], None),
        ] {
            assert_eq!(check(rounds).find_fault(true), expected, "{case}");
        }
    }

    #[test]
    fn a_new_node_needs_only_one_peer() {
        assert_eq!(check(&[[Full, Full], [Silent, Full]]).find_fault(false), None);
        assert!(check(&[[Full, Full], [Silent, Silent]]).find_fault(false).is_some());
    }
}
