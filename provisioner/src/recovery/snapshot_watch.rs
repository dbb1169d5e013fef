//! Judges the nodes' copies of etcd's snapshot, and warns if they are missing or old. Pure.

use crate::api::recovery::SnapshotPart;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::SnapshotCopy;

/// A snapshot is taken every 50 minutes, so an older copy has missed one.
const CURRENT_S: u64 = 2 * 3600;
/// A new cluster, or one that was off, takes a snapshot within six minutes. Then the nodes copy it.
const GRACE_MS: u64 = 15 * 60_000;

#[derive(Debug, Clone)]
pub struct NodeCopy<'a> {
    pub node: &'a NodeName,
    pub role: Role,
    /// `None` if the node does not say it.
    pub copy: Option<SnapshotCopy>,
}

impl NodeCopy<'_> {
    /// A snapshot from the future was taken by a wrong clock, so its age is not known.
    fn is_current(&self, now_unix: u64) -> bool {
        self.taken_at().is_some_and(|taken_at| taken_at.abs_diff(now_unix) <= CURRENT_S)
    }

    fn taken_at(&self) -> Option<u64> {
        self.copy.as_ref()?.taken_at
    }
}

/// What is wrong with these copies, with its likely cause and a hint.
pub fn fault(nodes: &[NodeCopy<'_>], now_unix: u64) -> Option<String> {
    let with_role = |role| nodes.iter().filter(move |node| node.role == role);
    let have_one = |role| with_role(role).any(|node| node.is_current(now_unix));
    let (what, at_fault) = match (have_one(Role::Server), have_one(Role::Worker)) {
        (_, true) => return None,
        (true, false) if with_role(Role::Worker).next().is_none() => return None,
        (true, false) => ("no worker reports a current snapshot of etcd", Role::Worker),
        (false, false) if nodes.iter().any(|node| node.taken_at().is_some()) => {
            ("no node reports a snapshot of etcd from the last two hours", Role::Server)
        }
        (false, false) => ("no node reports a snapshot of etcd", Role::Server),
    };
    let failure =
        with_role(at_fault).find_map(|node| Some((node.node, node.copy.as_ref()?.failure.as_ref()?)));
    Some(match failure {
        Some((node, why)) => format!("{what}: on {node}, {why}"),
        None if with_role(at_fault).all(|node| node.copy.is_none()) => format!(
            "{what} (hint: the {at_fault}s are off, or their agents are too old; muster cluster snapshots queries each node)"
        ),
        None => {
            format!("{what} (hint: if the {at_fault}s are on, `journalctl -u muster-agent` there says why)")
        }
    })
}

/// Remembers since when the copies have had a fault.
#[derive(Debug, Default)]
pub struct SnapshotWatch {
    faulty_since_ms: Option<u64>,
}

impl SnapshotWatch {
    /// Called once a second. `nodes` is empty while there is nothing to judge.
    pub fn tick(&mut self, nodes: &[NodeCopy<'_>], now_unix: u64, mono_ms: u64) {
        let is_faulty = !nodes.is_empty() && fault(nodes, now_unix).is_some();
        self.faulty_since_ms = is_faulty.then(|| self.faulty_since_ms.unwrap_or(mono_ms));
    }

    /// What `muster status` says about the copies.
    pub fn report(&self, nodes: &[NodeCopy<'_>], now_unix: u64, mono_ms: u64) -> Option<SnapshotPart> {
        let is_late = self.faulty_since_ms.is_some_and(|since| mono_ms.saturating_sub(since) > GRACE_MS);
        let newest = nodes.iter().map(|node| (node.is_current(now_unix), node.taken_at())).max()?.1;
        Some(SnapshotPart {
            taken_unix_ms: newest.map(|unix| unix.saturating_mul(1000)),
            copies: nodes.iter().filter(|node| newest.is_some() && node.taken_at() == newest).count(),
            warning: fault(nodes, now_unix).filter(|_| is_late),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn aged(minutes: u64) -> Option<SnapshotCopy> {
        Some(SnapshotCopy { taken_at: Some(NOW - minutes * 60), failure: None })
    }

    /// The first node is the server.
    fn said(copies: &[Option<SnapshotCopy>]) -> String {
        let node = &"a".parse().unwrap();
        let roles = std::iter::once(Role::Server).chain(std::iter::repeat(Role::Worker));
        let nodes = roles.zip(copies).map(|(role, copy)| NodeCopy { node, role, copy: copy.clone() });
        fault(&nodes.collect::<Vec<_>>(), NOW).unwrap_or_default()
    }

    #[test]
    fn one_current_copy_is_enough_unless_it_would_be_lost_with_the_servers() {
        assert_eq!(said(&[aged(120)]), "", "there is no worker");
        assert_eq!(said(&[None, aged(900), aged(120)]), "");
        assert!(said(&[aged(1), aged(121)]).starts_with("no worker reports a current snapshot"));
        assert!(said(&[aged(121), aged(121)]).contains("from the last two hours"));
        let future = SnapshotCopy { taken_at: Some(NOW + 86_400), failure: None };
        assert!(said(&[Some(future)]).contains("from the last two hours"));
    }

    #[test]
    fn a_missing_snapshot_is_reported_with_its_cause() {
        let failed = SnapshotCopy { taken_at: None, failure: Some("the disk is full".into()) };
        assert_eq!(said(&[Some(failed), None]), "no node reports a snapshot of etcd: on a, the disk is full");
        assert!(said(&[None, None]).contains("their agents are too old"));
        assert!(said(&[Some(SnapshotCopy::default())]).contains("journalctl"));
    }
}
