//! Decides whether a refusal may end within seconds, so that the operator's command waits instead of failing.

use super::evidence::{ClusterView, SILENT_MS};
use super::reasons::{Refusal, Wait};
use muster_protocol::ids::NodeName;

/// Whether the next reports may end this refusal of a request about `node`. They may during an election, or after a late
/// report, but not if the servers that are needed have fallen silent.
pub fn is_temporary(refusal: &Refusal, view: &ClusterView<'_>, node: &NodeName) -> bool {
    // A provisioner that has just started has no reports yet.
    let may_report = |name: &NodeName| {
        view.now_ms.saturating_sub(view.reports.get(name).map_or(0, |latest| latest.at_ms)) <= SILENT_MS
    };
    let others =
        view.declared.iter().filter(|server| server.name != *node && may_report(&server.name)).count();
    match refusal {
        Refusal::OthersUnhealthy(Wait::TooFewVoters(_, _, needed)) => others >= *needed,
        Refusal::OthersUnhealthy(
            Wait::NoReports
            | Wait::NoMemberList
            | Wait::NoLeader
            | Wait::ListsDiffer(..)
            | Wait::NotConnected(..),
        ) => others > 0,
        Refusal::NoApi => {
            !view.quorum.is_lost(view.now_ms) && view.declared.iter().any(|server| may_report(&server.name))
        }
        Refusal::NotHealthy(server) => may_report(server),
        _ => false,
    }
}
