//! Decides whether the cluster may still be alive, before an operator gives it up.
//!
//! A server that reports an empty disk is lost at once. Silence counts only after [`SILENCE_MS`], because servers that
//! restart after a power cut are silent, too.

use super::evidence::{ClusterView, LastReport, SILENT_MS};
use super::reasons::Refusal;
use muster_protocol::ids::NodeName;
use std::collections::BTreeMap;

/// As long as `muster-agent recover` watches for a quorum.
pub const SILENCE_MS: u64 = 120_000;

/// The last signs of life since this process started, on its monotonic clock. They outlast the reports, which the
/// controller drops after some repairs.
#[derive(Debug, Clone, Default)]
pub(super) struct SignsOfLife {
    servers: BTreeMap<NodeName, Heard>,
    /// The last node that reached k3s on a server.
    witness: Option<(NodeName, u64)>,
}

#[derive(Debug, Clone, Copy)]
struct Heard {
    at_ms: u64,
    may_have_data: bool,
}

impl SignsOfLife {
    pub(super) fn note_server(&mut self, now_ms: u64, name: &NodeName, may_have_data: bool) {
        self.servers.insert(name.clone(), Heard { at_ms: now_ms, may_have_data });
    }

    /// Without `latest`, the server runs and nothing is known about its disk.
    pub(super) fn note_report(&mut self, now_ms: u64, server: &NodeName, latest: Option<&LastReport>) {
        let report = latest.map(|latest| &latest.report);
        self.note_server(now_ms, server, report.is_none_or(|report| report.data.wal || report.own.is_some()));
        if report.is_some_and(|report| report.outside.iter().any(|other| other.members.is_ok())) {
            self.note_witness(now_ms, server);
        }
    }

    pub(super) fn note_witness(&mut self, now_ms: u64, node: &NodeName) {
        self.witness = Some((node.clone(), now_ms));
    }

    /// Whether this server's boot image has just said so.
    pub(super) fn waits_with_empty_disk(&self, view: &ClusterView<'_>, server: &NodeName) -> bool {
        self.servers.get(server).is_some_and(|heard| {
            !heard.may_have_data
                && view.now_ms.saturating_sub(heard.at_ms) <= SILENT_MS
                && view.reports.get(server).is_none_or(|last| last.at_ms < heard.at_ms)
        })
    }

    /// Refuses unless every server has an empty disk, or has given no sign of life for [`SILENCE_MS`].
    pub(super) fn may_give_up(&self, view: &ClusterView<'_>) -> Result<(), Refusal> {
        let since = |at_ms: u64| view.now_ms.saturating_sub(at_ms);
        let witness = self.witness.as_ref().map(|(node, at_ms)| (node, since(*at_ms)));
        if let Some((node, _)) = witness.filter(|(_, ms)| *ms <= SILENT_MS) {
            return Err(Refusal::ReachesServer(node.clone()));
        }
        let mut signs = Vec::new();
        for server in view.declared {
            let name = &server.name;
            match self.servers.get(name) {
                Some(Heard { may_have_data: false, .. }) => {}
                Some(heard) => signs.push((since(heard.at_ms), format!("`{name}` last reported"))),
                None => {
                    signs.push((since(0), format!("`{name}` has not reported since the provisioner started")))
                }
            }
        }
        if !signs.is_empty() {
            signs.extend(witness.map(|(node, ms)| (ms, format!("`{node}` last reached a server"))));
        }
        let Some(silent_ms) = signs.iter().map(|(ms, _)| *ms).min().filter(|ms| *ms < SILENCE_MS) else {
            return Ok(());
        };
        let signs: Vec<String> =
            signs.iter().map(|(ms, what)| format!("{what} {} s ago", ms / 1000)).collect();
        Err(Refusal::MayBeAlive(signs.join(", "), (SILENCE_MS - silent_ms).div_ceil(1000)))
    }
}
