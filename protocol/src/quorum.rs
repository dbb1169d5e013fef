//! How long etcd has had no quorum. One bad moment, such as an election or a slow disk, must not make anybody run
//! `muster-agent recover`: that would create a second cluster beside the first.
//!
//! An agent follows what its own server sees, and the provisioner what all servers report.

/// Decides whether a node may stop.
pub mod stop;

use crate::etcd::{GateRecord, OtherMember, OwnMember};

/// After so long without a quorum, servers may be lost for good.
pub const LOST_MS: u64 = 300_000;
/// If nobody looked for longer, there may have been a quorum meanwhile.
const GAP_MS: u64 = 30_000;

/// Whether etcd has a quorum, as one server sees it: its own member knows a leader, or any member has a list that a quorum
/// confirmed.
pub fn sees_quorum(own: Option<&OwnMember>, outside: &[OtherMember]) -> bool {
    own.is_some_and(|own| own.leader.is_some() || own.members.is_ok())
        || outside.iter().any(|other| other.members.is_ok())
}

/// Since when no server has seen a quorum. All times are on one monotonic clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuorumWatch {
    missing: Option<Missing>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Missing {
    since_ms: u64,
    last_look_ms: u64,
}

/// Whether this server is a voter. If the quorum was lost right after its promotion, only its etcd says so.
pub fn has_joined(record: &GateRecord, own: Option<&OwnMember>) -> bool {
    match record {
        GateRecord::Member { .. } => true,
        GateRecord::Joining { .. } => own.is_some_and(|own| !own.learner && own.member_id != 0),
        GateRecord::Fresh | GateRecord::Initialising { .. } => false,
    }
}

impl QuorumWatch {
    /// Notes what one server sees.
    #[must_use]
    pub fn after(
        self,
        now_ms: u64,
        record: &GateRecord,
        own: Option<&OwnMember>,
        outside: &[OtherMember],
    ) -> Self {
        if sees_quorum(own, outside) {
            return Self::default();
        }
        // Others cannot ask etcd's members whether there is a quorum.
        if !has_joined(record, own) {
            return self;
        }
        let since_ms = self.recent(now_ms).map_or(now_ms, |missing| missing.since_ms);
        Self { missing: Some(Missing { since_ms, last_look_ms: now_ms }) }
    }

    /// How long there has been no quorum. `None` if there is one, or if nobody knows.
    pub fn missing_ms(&self, now_ms: u64) -> Option<u64> {
        self.recent(now_ms).map(|missing| now_ms.saturating_sub(missing.since_ms))
    }

    /// Whether there has been no quorum for five minutes without a gap.
    pub fn is_lost(&self, now_ms: u64) -> bool {
        self.missing_ms(now_ms).is_some_and(|ms| ms >= LOST_MS)
    }

    fn recent(&self, now_ms: u64) -> Option<Missing> {
        self.missing.filter(|missing| now_ms.saturating_sub(missing.last_look_ms) <= GAP_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::ClusterIdentity;
    use crate::ids::Digest;
    use alloc::vec::Vec;
    use core::net::Ipv4Addr;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 11);

    fn member() -> GateRecord {
        let identity = ClusterIdentity { ca: Digest([1; 32]), cluster_id: 7 };
        GateRecord::Member { identity, name: "mini-pc-1-1a2b3c4d".into(), address: ADDRESS }
    }

    /// Its own etcd does not answer. Another server's may.
    fn look(watch: QuorumWatch, now_ms: u64, record: &GateRecord, other_answers: bool) -> QuorumWatch {
        let members = if other_answers { Ok(Vec::new()) } else { Err("no answer in time".into()) };
        let other = OtherMember { address: ADDRESS, peer_port: true, ca: None, members };
        watch.after(now_ms, record, None, &[other])
    }

    /// The watch after looks every 5 s from this time to that one.
    fn without(watch: QuorumWatch, from_ms: u64, to_ms: u64) -> QuorumWatch {
        let times = (from_ms..=to_ms).step_by(5_000);
        times.fold(watch, |watch, now_ms| look(watch, now_ms, &member(), false))
    }

    #[test]
    fn a_quorum_is_lost_after_five_minutes_without_a_gap() {
        let new = QuorumWatch::default();
        assert!(!new.is_lost(LOST_MS), "nobody has looked yet");
        assert!(!without(new, 10_000, 305_000).is_lost(305_000));
        let lost = without(new, 10_000, 310_000);
        assert!(lost.is_lost(310_000));

        let back = look(lost, 315_000, &member(), true);
        assert_eq!(back.missing_ms(315_000), None);
        assert!(!without(back, 320_000, 615_000).is_lost(615_000), "the count starts anew");
        assert!(without(back, 320_000, 620_000).is_lost(620_000));
    }

    #[test]
    fn a_gap_without_looks_starts_the_count_again() {
        let lost = without(QuorumWatch::default(), 0, LOST_MS);
        let end = LOST_MS + GAP_MS;
        assert!(lost.is_lost(end) && !lost.is_lost(end + 1));
        assert_eq!(look(lost, end + 1, &member(), false).missing_ms(end + 1), Some(0));
    }

    #[test]
    fn a_server_that_is_no_member_cannot_tell() {
        let watch = look(QuorumWatch::default(), 0, &GateRecord::Fresh, false);
        assert_eq!(watch.missing_ms(0), None);
    }
}
