//! Corrects a node's last report where later events have outdated it. Silence alone does that only after half a minute.

use super::Sources;
use crate::api::status::{ClusterStatus, MachinePart, MachineState};
use crate::context::Now;
use muster_protocol::condition::{ConditionCode, Conditions};
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::State;

/// A node that is quiet for this long has missed two reports.
const OVERDUE_MS: u64 = 10_000;
const START_HINT: &str = "muster cluster start";

impl Sources<'_> {
    /// `presence` is the result of [`Self::check_presence`].
    pub(super) fn correct_outdated_report(
        &self,
        now: Now,
        name: &NodeName,
        part: &mut MachinePart,
        presence: &mut Conditions,
    ) {
        let heard_ms = self.observed.live(name).map(|live| live.heard_mono_ms);
        // In a real conflict, the first holder reports the address again after the second has taken it.
        if part.evidence.holds_vip && self.find_last_vip_takeover() > heard_ms {
            part.evidence.holds_vip = false;
        }
        if heard_ms.is_some_and(|at| now.mono_ms.saturating_sub(at) <= OVERDUE_MS) {
            return;
        }
        if self.shutdowns.contains(name.as_str()) && part.state != MachineState::Starting {
            part.state = MachineState::Silent;
            (part.step, part.usage) = Default::default();
            presence.retain(|condition| condition.code != ConditionCode::Silent);
            let has_started = self.cx.config.servers().any(|it| !self.shutdowns.contains(it.name.as_str()));
            let hint = match self.cx.config.machine(name).filter(|_| has_started) {
                Some(machine) => {
                    format!("{START_HINT}; if it stays off, {}", self.hint_for_dead_node(now, machine))
                }
                None => START_HINT.into(),
            };
            presence.add(
                ConditionCode::Silent.because("not seen since its shutdown was ordered").with_hint(hint),
            );
        } else if part.has_role(Role::Server)
            && part.change.is_none()
            && part.state == MachineState::Reported(State::Ready)
        {
            presence.add(ConditionCode::ReportOverdue.because("no report for over 10 s, so it may be down"));
        }
    }

    fn find_last_vip_takeover(&self) -> Option<u64> {
        self.cx.config.servers().filter_map(|server| self.observed.live(&server.name)?.vip_since_ms).max()
    }

    /// Replaces the symptoms of `muster cluster stop` with their cause, once too few servers for a quorum are left.
    pub(super) fn explain_stopped_cluster(&self, status: &mut ClusterStatus) {
        use ConditionCode::*;
        let servers = || status.machines.iter().filter(|it| it.has_role(Role::Server) && it.is_admitted);
        let off = servers().filter(|it| it.is_silent() && self.shutdowns.contains(it.name.as_str())).count();
        if status.cluster.is_up() && off > 0 && 2 * off >= servers().count() {
            let conditions = &mut status.cluster.conditions;
            // Scripts for 0.3.0 expect `quorum-unknown`. The terminal leaves it out.
            conditions.retain(|it| !matches!(it.known_code(), RedundancyLost | VipUnheld));
            conditions
                .add(ClusterStopped.because("an operator has stopped the cluster").with_hint(START_HINT));
        }
    }
}
