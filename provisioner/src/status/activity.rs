//! Describes a planned change or a removed machine, so that neither looks like an outage. Pure.

use crate::api::activity::{Activity, doing};
use crate::api::change::Phase;
use crate::api::status::MachineState;
use crate::cluster::phases::Work;
use crate::cluster::reasons::Wait;
use crate::config::checked::{MachineConfig, Os};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Role;
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::State;
use std::iter::successors;

/// The change, and what holds it up.
///
/// `None` for a join, which has its own states. The steps are numbered as in the plan that the operator confirmed.
pub(super) fn of_change(
    work: &Work,
    is_worker: bool,
    wait: Option<&Wait>,
) -> Option<(Activity, Option<Condition>)> {
    let (name, first) = match work {
        Work::Init { .. } | Work::Join { .. } => return None,
        Work::Replace { .. } => ("reinstalling", Work::replace(false)),
        Work::Remove { adopted, .. } => ("removing", Work::remove(*adopted)),
        Work::Upgrade { to, .. } => ("upgrading", Work::upgrade(to.clone())),
        Work::System { to, .. } if to.is_rollback() => ("rolling back", Work::system(to.clone())),
        Work::System { to, .. } => ("updating", Work::system(to.clone())),
    };
    let phases_from = |work: Work| {
        let phases = successors(Some(work), |work| work.next(is_worker)).map(|work| work.phase());
        // A worker has no part in the quorum.
        let mut phases: Vec<Phase> = phases.filter(|phase| !is_worker || *phase != Phase::Check).collect();
        phases.dedup();
        phases
    };
    let (steps, left) = (phases_from(first).len(), phases_from(work.clone()));
    let phase = *left.first()?;
    let activity = Activity {
        name: name.into(),
        step: steps.saturating_sub(left.len()) + 1,
        steps,
        doing: doing(work.kind(), phase).into(),
        reasons: Vec::new(),
    };
    let obstacle = wait.filter(|wait| !is_routine(wait, phase));
    Some((activity, obstacle.map(|wait| ConditionCode::ChangeWaits.hinted(wait.to_hinted()))))
}

/// It only repeats the step, or the step itself causes it.
fn is_routine(wait: &Wait, phase: Phase) -> bool {
    matches!(
        (wait, phase),
        (Wait::Command(_) | Wait::Downloads(_) | Wait::RemovalSettles | Wait::Restarts | Wait::Installing, _)
            | (Wait::ListsDiffer(..), Phase::Member | Phase::Node)
            | (Wait::LeadersDiffer | Wait::NoAgreedLeader | Wait::Election, Phase::Leader)
    )
}

/// Whether this change is why the installer was told that the node is still a member. That answer is some seconds old, so
/// the node may have left by now.
pub(super) fn explains_membership(work: &Work, has_left: bool) -> bool {
    matches!(work, Work::Replace { .. }) && (work.leaves().is_some() || has_left)
}

/// For a machine whose key was forgotten. `None` once it asks to be installed or adopted again.
pub(super) fn of_removed(
    machine: &MachineConfig,
    state: &MachineState,
    later_key: Option<&Fingerprint>,
) -> Option<(Activity, Option<Condition>)> {
    let again = match (machine.os, state) {
        (_, MachineState::Reported(State::Netbooted | State::Waiting | State::Failed)) => return None,
        (Os::Muster, MachineState::Starting) => return None,
        (Os::Muster, _) => match later_key {
            // The boot image sets aside only an install that the store knows.
            Some(key) => format!("muster node approve {} {key}", machine.name),
            None => "muster discovery open, and boot it from the network".into(),
        },
        (Os::Keep, _) => format!("muster adopt {} --ssh USER@HOST", machine.name),
    };
    // The number of servers must stay odd.
    let edit = match machine.role {
        Role::Server => "replace it with another server in",
        Role::Worker => "delete it from",
    };
    let why = Hinted::new(
        "it is not in the cluster",
        format!("{edit} cluster.toml, then muster apply; to add it again, {again}"),
    );
    let activity = Activity { name: Activity::REMOVED.into(), ..Activity::default() };
    Some((activity, Some(ConditionCode::Removed.hinted(why))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::phases::LeavePhase;
    use muster_protocol::manifest::Versions;

    #[test]
    fn steps_are_counted_for_the_role_and_the_kind_of_change() {
        let at = |work: Work, is_worker| of_change(&work, is_worker, None).unwrap().0.summary();
        let member = Work::replace(false).back_to(LeavePhase::Member);
        assert_eq!(at(member, false), "reinstalling, step 6 of 9: removing its etcd member");
        assert_eq!(at(Work::replace(true), true), "reinstalling, step 1 of 5: evicting pods");
        assert_eq!(at(Work::remove(false), false), "removing, step 1 of 7: checking etcd's quorum");
        let last = successors(Some(Work::remove(true)), |work| work.next(true)).last().unwrap();
        assert_eq!(at(last, true), "removing, step 4 of 4: uninstalling k3s and the agent");
        let upgrade = Work::upgrade(Versions { k3s: "v1.37.0+k3s1".into(), kata: None });
        assert_eq!(at(upgrade, true), "upgrading, step 1 of 6: downloading the new versions");
        assert_eq!(of_change(&Work::JOIN, false, None), None);
    }

    #[test]
    fn a_member_that_is_still_listed_after_it_has_left_is_not_hidden() {
        let leaving = Work::replace(false);
        let mut phases = successors(Some(leaving.clone()), |work| work.next(false));
        let left = phases.find(|work| work.leaves().is_none()).unwrap();
        assert!(explains_membership(&leaving, false) && explains_membership(&left, true));
        assert!(!explains_membership(&left, false) && !explains_membership(&Work::remove(false), false));
    }

    #[test]
    fn only_what_the_step_itself_causes_is_left_out() {
        let differ = Wait::ListsDiffer("a".parse().unwrap(), "b".parse().unwrap());
        let shown = |phase, wait| {
            of_change(&Work::replace(false).back_to(phase), false, Some(wait)).unwrap().1.iter().count()
        };
        assert_eq!(shown(LeavePhase::Member, &differ), 0);
        assert_eq!(shown(LeavePhase::Check, &differ), 1);
        assert_eq!(shown(LeavePhase::Member, &Wait::NoLeader), 1);
    }
}
