//! Decides whether a trial boot is confirmed or rolled back. Pure.

use super::guard::Heartbeat;
use muster_protocol::etcd::OtherMember;
use muster_protocol::ids::Role;
use muster_protocol::manifest::Manifest;
use muster_protocol::quorum::stop::{QuorumView, StopPurpose, may_stop};
use muster_protocol::ready::check_readiness;
use muster_protocol::status::Evidence;
use serde_json::Value;

/// The node must stay ready for so long.
const STEADY_MS: u64 = 10_000;
/// A node that is ready when its time ends gets this much more to be confirmed.
const GRACE_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Wait,
    Confirm,
    RollBack,
}

/// What the node sees of the rest of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Others {
    /// The API answers and etcd has a quorum without this node. Also if this is the only server.
    Work,
    /// Somebody answers, but the cluster does not work without this node.
    Struggle,
    /// No server answers.
    Silent,
}

/// What one round has seen.
#[derive(Debug, Clone, Copy)]
pub struct Look {
    pub is_ready: bool,
    /// How often k3s has restarted in this boot.
    pub restarts: u32,
    pub others: Others,
    /// This is a server, its etcd does not answer, and the quorum does not rest on it.
    pub is_etcd_down: bool,
    pub provisioner_answers: bool,
    /// `/var` or etcd is full, which the previous system would not change.
    pub lacks_space: bool,
}

/// Since when the node has been ready, and k3s's restarts until then.
#[derive(Debug, Clone, Default)]
pub struct Steady(Option<(u64, u32)>);

impl Steady {
    /// Advances the heartbeat to this round.
    pub fn next(&mut self, heartbeat: &mut Heartbeat, look: Look, now_ms: u64) -> Verdict {
        // While the cluster is down, no system could become ready, and a restart could cost etcd its quorum. But a node that
        // reaches nobody helps nobody, and its new system may lack the driver of its NIC.
        // A server without etcd has no vote to lose, and its old system may bring the quorum back.
        let time_runs = match look.others {
            // The operator can still roll back with a reboot.
            _ if look.lacks_space && look.provisioner_answers => false,
            _ if look.is_etcd_down => true,
            Others::Work => true,
            Others::Struggle => false,
            Others::Silent => !look.provisioner_answers,
        };
        if time_runs {
            heartbeat.used_ms += now_ms.saturating_sub(heartbeat.at_ms);
        }
        heartbeat.at_ms = now_ms;
        let kept = self.0.filter(|(_, restarts)| *restarts == look.restarts);
        self.0 = look.is_ready.then(|| kept.unwrap_or((now_ms, look.restarts)));
        let limit_ms = u64::from(heartbeat.ready_within_s) * 1000 + if look.is_ready { GRACE_MS } else { 0 };
        match self.0 {
            _ if time_runs && heartbeat.used_ms >= limit_ms => Verdict::RollBack,
            Some((since_ms, _)) if now_ms.saturating_sub(since_ms) >= STEADY_MS => Verdict::Confirm,
            Some(_) | None => Verdict::Wait,
        }
    }
}

/// Whether the node is ready, apart from its GPU. `node` is its Node object as JSON. That stays Ready for a while after a
/// restart, so the kubelet of this boot must have written it.
pub(crate) fn is_ready(manifest: &Manifest, evidence: &Evidence, node: &[u8], boot_id: &str) -> bool {
    let node: Value = serde_json::from_slice(node).unwrap_or_default();
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    node["status"]["nodeInfo"]["bootID"] == boot_id
        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
        && check_readiness(manifest, &Evidence { gpu: None, ..evidence.clone() }).is_empty()
}

/// What a server sees of the other servers. Only a member with a quorum answers with a list.
pub fn judge_other_servers(outside: &[OtherMember]) -> Others {
    let view = QuorumView { outside: outside.into(), ..QuorumView::unknown(Role::Server) };
    let serves = |other: &OtherMember| other.ca.is_some() && other.members.is_ok();
    if may_stop(&view, StopPurpose::Change).is_ok() && outside.iter().any(serves) {
        Others::Work
    } else if outside.iter().any(|other| other.peer_port || other.ca.is_some()) {
        Others::Struggle
    } else {
        Others::Silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, a_member, a_ready_worker};
    use Verdict::{Confirm, RollBack, Wait};
    use muster_protocol::class::Class;
    use muster_protocol::gpu::GpuSeen;
    use muster_protocol::ids::Digest;

    const NODE: &[u8] = include_bytes!("../../../tests/k3s-standin/fixtures/objects/node-server.json");
    const BOOT: &str = "00000000-0000-0000-0000-000000000000";
    const READY: Look = Look {
        is_ready: true,
        restarts: 0,
        others: Others::Work,
        is_etcd_down: false,
        provisioner_answers: true,
        lacks_space: false,
    };
    const UNREADY: Look = Look { is_ready: false, ..READY };

    /// The verdicts of rounds at these seconds, with a limit of 100.
    fn verdicts<const N: usize>(rounds: [(u64, Look); N]) -> [Verdict; N] {
        let (mut steady, mut heartbeat) =
            (Steady::default(), Heartbeat { at_ms: 0, ready_within_s: 100, used_ms: 0 });
        rounds.map(|(at_s, look)| steady.next(&mut heartbeat, look, at_s * 1000))
    }

    #[test]
    fn a_node_is_confirmed_after_ten_seconds_without_a_gap_or_a_restart_of_k3s() {
        assert_eq!(verdicts([(1, READY), (10, READY), (11, READY)]), [Wait, Wait, Confirm]);
        assert_eq!(
            verdicts([(1, READY), (5, UNREADY), (11, READY), (21, READY)]),
            [Wait, Wait, Wait, Confirm]
        );
        assert_eq!(verdicts([(1, READY), (11, Look { restarts: 1, ..READY })]), [Wait, Wait]);
    }

    #[test]
    fn a_node_rolls_back_at_the_limit_or_a_minute_later_if_it_is_never_steady() {
        assert_eq!(verdicts([(99, UNREADY), (100, UNREADY)]), [Wait, RollBack]);
        assert_eq!(verdicts([(99, READY), (109, READY)]), [Wait, Confirm]);
        let crashes = |restarts| Look { restarts, ..READY };
        assert_eq!(
            verdicts([(100, crashes(1)), (159, crashes(2)), (160, crashes(3))]),
            [Wait, Wait, RollBack]
        );
    }

    #[test]
    fn the_time_stands_still_while_the_cluster_is_down() {
        for others in [Others::Struggle, Others::Silent] {
            let down = Look { others, ..UNREADY };
            let rounds = [(50, UNREADY), (5000, down), (5049, UNREADY), (5050, UNREADY)];
            assert_eq!(verdicts(rounds), [Wait, Wait, Wait, RollBack]);
        }
        let needed = Look { others: Others::Struggle, ..UNREADY };
        assert_eq!(verdicts([(101, READY), (102, needed)]), [Wait, Wait], "also if it is used up");
    }

    #[test]
    fn a_full_disk_neither_fails_nor_passes_a_system() {
        let full = Look { lacks_space: true, ..UNREADY };
        assert_eq!(
            verdicts([(1, full), (5000, full), (5001, READY), (5011, READY)]),
            [Wait, Wait, Wait, Confirm]
        );
    }

    #[test]
    fn a_server_whose_etcd_does_not_run_rolls_back_also_without_a_quorum() {
        for others in [Others::Struggle, Others::Silent] {
            let broken = Look { others, is_etcd_down: true, ..UNREADY };
            assert_eq!(verdicts([(99, broken), (100, broken)]), [Wait, RollBack]);
        }
    }

    #[test]
    fn a_node_without_a_network_rolls_back() {
        let alone = Look { others: Others::Silent, provisioner_answers: false, ..UNREADY };
        assert_eq!(verdicts([(99, alone), (100, alone)]), [Wait, RollBack]);
    }

    #[test]
    fn a_ready_node_object_of_an_earlier_boot_does_not_count() {
        let manifest = Manifest { kata: None, ..Cluster::new().manifest(4) };
        let (node, boot) = (NODE, BOOT);
        assert!(is_ready(&manifest, &a_ready_worker(), node, boot));
        assert!(!is_ready(&manifest, &a_ready_worker(), node, "another"));
        assert!(!is_ready(&manifest, &Evidence { k3s: None, ..a_ready_worker() }, node, boot));
        let unready = String::from_utf8_lossy(node).replace("\"True\"", "\"False\"");
        assert!(!is_ready(&manifest, &a_ready_worker(), unready.as_bytes(), boot));
        assert!(!is_ready(&manifest, &a_ready_worker(), b"[", boot));
    }

    #[test]
    fn a_gpu_without_a_driver_does_not_hold_up_a_trial() {
        let manifest = Manifest { kata: None, class: Class::RtxHost, ..Cluster::new().manifest(4) };
        let evidence = Evidence { gpu: Some(GpuSeen::default()), ..a_ready_worker() };
        assert!(!check_readiness(&manifest, &evidence).is_empty());
        assert!(is_ready(&manifest, &evidence, NODE, BOOT));
    }

    #[test]
    fn a_quorum_that_needs_this_server_is_none() {
        let other = |n: u8, is_up: bool| OtherMember {
            address: Cluster::address(n),
            peer_port: is_up,
            ca: is_up.then_some(Digest([1; 32])),
            members: if is_up { Ok([1, 2, 3].map(a_member).into()) } else { Err("no answer".into()) },
        };
        assert_eq!(judge_other_servers(&[other(2, true), other(3, true)]), Others::Work);
        assert_eq!(judge_other_servers(&[other(2, true), other(3, false)]), Others::Struggle);
        assert_eq!(judge_other_servers(&[other(2, false), other(3, false)]), Others::Silent);
        let without_api = |n| OtherMember { ca: None, ..other(n, true) };
        assert_eq!(judge_other_servers(&[without_api(2), without_api(3)]), Others::Struggle);
    }
}
