//! Decides whether the cluster is healthy, for `muster status --wait`. Pure.

use crate::api::status::{ClusterStatus, MachineState};
use muster_protocol::condition::ConditionCode::{RedundancyLost, ReportOverdue, VipConflict, VipUnheld};
use muster_protocol::condition::{Condition, Severity};
use muster_protocol::status::State;

/// What keeps the cluster from being healthy. Warnings that cost no availability do not count.
pub fn list_health_problems(status: &ClusterStatus) -> Vec<String> {
    let counts = |it: &&Condition| {
        matches!(it.severity, Severity::Blocking | Severity::Progress)
            || [RedundancyLost, VipUnheld, VipConflict, ReportOverdue].contains(&it.known_code())
    };
    let mut problems: Vec<String> =
        status.cluster.conditions.iter().filter(counts).map(|it| it.message.clone()).collect();
    let mut machines = status.machines.iter().filter(|machine| !machine.is_removed()).peekable();
    if machines.peek().is_none() {
        problems.push("it has no machines".into());
    }
    for machine in machines {
        let name = &machine.name;
        problems.extend(match machine.shown_state() {
            MachineState::Reported(State::Ready) => {
                let condition = machine.conditions.iter().find(counts).map(|it| &it.message);
                condition
                    .or(machine.change.as_ref().map(|change| &change.why))
                    .map(|why| format!("{name}: {why}"))
            }
            state => Some(format!("{name} is {state}")),
        });
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::MachinePart;
    use muster_protocol::condition::ConditionCode::{BackupFailed, Frozen, SettingsPending};

    #[test]
    fn only_ready_machines_without_outages_or_pending_changes_are_healthy() {
        let count_problems = |edit: fn(&mut ClusterStatus)| {
            let ready = MachinePart { state: MachineState::Reported(State::Ready), ..MachinePart::default() };
            let mut status = ClusterStatus { machines: vec![ready; 2], ..ClusterStatus::default() };
            edit(&mut status);
            list_health_problems(&status).len()
        };
        assert_eq!(count_problems(|it| it.cluster.conditions.add(BackupFailed.because("x"))), 0);
        assert_eq!(count_problems(|it| it.machines.clear()), 1);
        assert_eq!(count_problems(|it| it.machines[1].state = MachineState::Silent), 1);
        assert_eq!(count_problems(|it| it.machines[1].conditions.add(ReportOverdue.because("x"))), 1);
        assert_eq!(count_problems(|it| it.machines[1].conditions.add(SettingsPending.because("x"))), 1);
        assert_eq!(count_problems(|it| it.cluster.conditions.add(Frozen.because("x"))), 1);
        assert_eq!(count_problems(|it| it.cluster.conditions.add(VipUnheld.because("x"))), 1);
    }
}
