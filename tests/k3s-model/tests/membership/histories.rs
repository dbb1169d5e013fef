//! Simulates init, join, replace, upgrade and OS updates thousands of times. Then adds a bug for each invariant, which must
//! be found.

use crate::simulation::faults::{Fault, Menu};
use crate::simulation::history::{Broken, History, Outcome, Plan};
use crate::simulation::invariants::Violation;
use crate::simulation::node::GateBug;
use crate::simulation::phases::{PhaseFault, who};
use crate::simulation::provisioner::ProvisionerBug;
use crate::simulation::system::new_system;
use muster::api::change::Phase;
use muster::cluster::phases::{JoinPhase, Work};
use muster_protocol::manifest::Versions;
use std::iter::successors;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of simulation runs. `MUSTER_HISTORIES` changes it for long runs.
pub(crate) fn count() -> u64 {
    std::env::var("MUSTER_HISTORIES").ok().and_then(|n| n.parse().ok()).unwrap_or(4_000)
}

fn check_history(seed: u64) -> Result<(), String> {
    let plan = Plan::of(seed);
    let is_whole = |o: &Outcome| o.voters == 3 && o.up && o.lock_free && o.up_to_date;
    match History::new(plan).run() {
        Err(Broken { at_ms, violation, faults }) => {
            Err(format!("seed {seed}: at {at_ms} ms {violation}\nfaults: {faults:?}"))
        }
        Ok(outcome) if plan.quiet_ms > 0 && !is_whole(&outcome) => {
            Err(format!("seed {seed}: it did not recover: {outcome:?}"))
        }
        Ok(_) => Ok(()),
    }
}

#[test]
fn a_second_server_that_gets_its_vote_during_its_reinstall_does_not_block_the_third() {
    check_history(21_404).unwrap();
}

#[test]
fn a_worker_that_no_server_lists_yet_has_its_node_deleted() {
    [36_814, 50_684, 57_604].into_iter().try_for_each(check_history).unwrap();
}

#[test]
#[ignore = "slow"]
fn no_history_breaks_an_invariant_and_repaired_ones_end_with_three_voters() {
    let first = std::env::var("MUSTER_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let next = AtomicU64::new(first);
    let end = first + count();
    let histories = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return;
            }
            if let Err(why) = check_history(seed) {
                next.store(end, Ordering::Relaxed);
                panic!("{why}");
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(histories))));
}

/// The third server is replaced while it is off. After it has left etcd, the first one fails too. Then the old system
/// of the third comes back. It is stopped, because its vote no longer counts.
#[test]
fn a_server_that_has_left_may_be_stopped_although_the_others_have_no_quorum() {
    const SCRIPT: &[(u64, Fault)] =
        &[(25_000, Fault::PowerOff(2)), (44_000, Fault::Replace(2)), (58_000, Fault::PowerOff(0))];
    for seed in 0..60 {
        let menu = Menu { disks: false, copies: false, replace: true, upgrade: false };
        let plan = Plan { script: Some(SCRIPT), menu, quiet_ms: 500_000, ..Plan::of(seed) };
        let outcome = History::new(plan).run().unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
        assert!(outcome.voters == 3 && outcome.lock_free, "seed {seed}: {outcome:?}");
    }
}

/// k3s does not start with the first server's new system, and the third server fails. Nobody repairs anything.
#[test]
fn a_server_rolls_back_a_broken_system_although_another_one_has_failed() {
    const SCRIPT: &[(u64, Fault)] =
        &[(60_000, Fault::NewSystem { is_bad: true }), (100_000, Fault::PowerOff(2))];
    for seed in 0..10 {
        let menu = Menu { disks: false, copies: false, replace: false, upgrade: true };
        let plan = Plan { script: Some(SCRIPT), menu, faults_ms: 250_000, quiet_ms: 0, ..Plan::of(seed) };
        let outcome = History::new(plan).run().unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
        assert_eq!(outcome.voters, 3, "seed {seed}: only a quorum lists the members: {outcome:?}");
    }
}

/// Runs seeds until an invariant reports the added bug. If none does, the invariant is useless.
fn finds(alter: impl Fn(&mut Plan), expected: impl Fn(&Violation) -> bool) -> u64 {
    for seed in 0..4_000 {
        let mut plan = Plan::of(seed);
        plan.menu = Menu { disks: true, copies: true, replace: false, upgrade: false };
        alter(&mut plan);
        match History::new(plan).run() {
            Err(broken) if expected(&broken.violation) => return seed,
            Err(_) | Ok(_) => {}
        }
    }
    panic!("no invariant reported the added bug in 4,000 histories");
}

#[test]
fn a_gate_that_makes_a_cluster_by_itself_is_caught() {
    finds(|plan| plan.gate = GateBug::InitAgainAfterWipe, |v| matches!(v, Violation::TwoClusters { .. }));
}

#[test]
fn a_provisioner_that_grants_to_all_is_caught() {
    finds(
        |plan| plan.provisioner = ProvisionerBug::GrantsToAll,
        |v| matches!(v, Violation::TwoChanges { .. }),
    );
}

#[test]
fn a_lock_that_is_released_early_is_caught() {
    finds(
        |plan| plan.provisioner = ProvisionerBug::ReleasesEarly,
        |v| matches!(v, Violation::ReleasedEarly { .. }),
    );
}

#[test]
#[ignore = "slow"]
fn numbers_that_restart_are_caught() {
    finds(
        |plan| plan.provisioner = ProvisionerBug::NumbersRestart,
        |v| matches!(v, Violation::NumberFell { .. }),
    );
}

fn finds_in_replacement(bug: ProvisionerBug, expected: impl Fn(&Violation) -> bool) {
    let alter = |plan: &mut Plan| {
        plan.menu = Menu { disks: false, copies: false, replace: true, upgrade: false };
        plan.quiet_ms = 200_000;
        plan.provisioner = bug;
    };
    finds(alter, expected);
}

#[test]
fn a_quorum_that_is_put_at_risk_is_caught() {
    finds_in_replacement(ProvisionerBug::StopsTwo, |v| matches!(v, Violation::QuorumAtRisk { .. }));
}

#[test]
fn a_member_whose_disk_is_erased_is_caught() {
    finds_in_replacement(ProvisionerBug::InstallsEarly, |v| matches!(v, Violation::WipedMember { .. }));
}

#[test]
#[ignore = "slow"]
fn an_upgrade_of_two_servers_at_once_is_caught() {
    let alter = |plan: &mut Plan| {
        plan.menu = Menu { disks: false, copies: false, replace: false, upgrade: true };
        plan.provisioner = ProvisionerBug::StopsTwo;
    };
    finds(alter, |v| matches!(v, Violation::QuorumAtRisk { .. }));
}

/// The phases come from Muster's own order. A phase that is never reached fails the test.
#[test]
#[ignore = "slow"]
fn a_fault_in_any_phase_of_a_change_ends_well() {
    let joins = [JoinPhase::Begun, JoinPhase::Listed, JoinPhase::Started].map(|phase| Work::Join { phase });
    let to = Versions { k3s: String::new(), kata: None };
    let others = [Work::replace(false), Work::remove(false), Work::upgrade(to), Work::system(new_system(0))];
    let others = others.into_iter().flat_map(|first| successors(Some(first), |work| work.next(false)));
    // This one is over at once, unless a server is off. The faults in the phase before see to that.
    let others = others.filter(|work| work.phase() != Phase::Settle);
    for work in [Work::INIT].into_iter().chain(joins).chain(others) {
        let voters = if matches!(work, Work::Remove { .. }) { 2 } else { 3 };
        let (it, other) = (who(&work), (who(&work) + 1) % 3);
        let faults = [
            Fault::KillProvisioner,
            Fault::CrashInTurn,
            Fault::CutProvisioner(it),
            Fault::CutPeers(it),
            Fault::PowerOff(it),
            Fault::KillK3s(it),
            Fault::PowerOff(other),
            Fault::CutPeers(other),
        ];
        for fault in faults {
            let planned = PhaseFault { work: work.clone(), fault };
            // Some phases are so short that not every history has a report in them.
            let ended = (1..10).find_map(|seed| {
                let ended = History::new(Plan { faults_ms: 0, ..Plan::of(seed) }).run_with_fault(&planned);
                ended.unwrap_or_else(|broken| panic!("seed {seed}, {planned:?}: {broken:?}"))
            });
            let outcome = ended.unwrap_or_else(|| panic!("{planned:?}: no change reaches this phase"));
            assert!(outcome.voters == voters && outcome.lock_free, "{planned:?}: {outcome:?}");
        }
    }
}
