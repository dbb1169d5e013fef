//! Decides whether a refusal may end within seconds, so that the operator's command waits instead of failing.

use super::evidence::{ClusterView, SILENT_MS};
use super::permit::Disruption;
use super::reasons::{Refusal, Wait};
use muster_protocol::ids::NodeName;

/// How many seconds a command waits for the end of a temporary refusal.
pub fn longest_wait_s(refusal: &Refusal) -> u16 {
    match refusal {
        // Up to four other servers try them, for about a minute each.
        Refusal::Busy(_, Disruption::Settings) => 300,
        // It may have been switched off a moment ago.
        Refusal::NodeStillRuns(_) => 20,
        // Each round of an etcd election takes up to ten seconds.
        _ => 60,
    }
}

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
            | Wait::LeadersDiffer
            | Wait::ListsDiffer(..)
            | Wait::NotConnected(..),
        ) => others > 0,
        Refusal::OthersUnhealthy(
            Wait::StaleReport(server)
            | Wait::EtcdSilent(server)
            | Wait::EtcdUnhealthy(server)
            | Wait::KnowsNoLeader(server)
            | Wait::KnowsNoCluster(server),
        ) => may_report(server),
        // A third server is about to join.
        Refusal::OneOfTwoVoters(_) => others >= 2,
        Refusal::NoApi => {
            !view.quorum.is_lost(view.now_ms) && view.declared.iter().any(|server| may_report(&server.name))
        }
        Refusal::NotHealthy(server) => may_report(server),
        // These holders are about to be away for minutes.
        Refusal::Busy(_, Disruption::Reboot | Disruption::PowerCut | Disruption::Shutdown) => false,
        Refusal::Busy(holder, _) => may_report(holder),
        Refusal::NodeStillRuns(_) => true,
        _ => false,
    }
}
