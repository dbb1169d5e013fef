//! One fault in one phase of one change. The fault ends after a while, and the change must then finish by itself.

use crate::site::faults::Fault;
use crate::site::{Shape, Site};
use muster::api::change::Phase;
use muster::cluster::permit::Disruption;
use muster::cluster::phases::Work;
use std::iter::successors;

const FAULT_S: u64 = 25;

/// `None` is the first install, with its joins.
fn check_each_phase(kind: Option<Disruption>) {
    let (mut site, voters) = match kind {
        None => (Site::install(Shape { voters: 0, ..Shape::new(3, 0) }), 3),
        Some(kind) => (Site::install(Shape::new(3, 0)), 3 - usize::from(kind == Disruption::Removal)),
    };
    kind.into_iter().for_each(|kind| site.disrupt(kind, 0).unwrap());
    let mut hit: Vec<Work> = Vec::new();
    site.run_until(150, |site| {
        let Some(lock) = site.service.record().change.as_ref().filter(|lock| !hit.contains(&lock.work))
        else {
            return false;
        };
        if kind.is_some_and(|kind| kind != Disruption::of(&lock.work)) {
            return true;
        }
        hit.push(lock.work.clone());
        let it = (0..3).find(|place| site.name(*place) == lock.node).unwrap();
        let of_provisioner = [
            Fault::KillProvisioner,
            Fault::CrashProvisioner,
            Fault::CutFromProvisioner(it),
            Fault::KillK3s(it),
        ];
        for fault in of_provisioner.into_iter().chain(
            [it, (it + 1) % 3].into_iter().flat_map(|at| [Fault::CutFromPeers(at), Fault::PowerOff(at)]),
        ) {
            let mut site = site.clone();
            site.inject(fault);
            site.run_for(FAULT_S);
            site.inject(Fault::EndAll);
            site.must_reach(&format!("{fault:?} in {:?}", lock.work), |site| {
                site.count_voters() == voters && site.service.record().change_of(&lock.node).is_none()
            });
        }
        false
    });
    // These are over at once in a healthy cluster. The faults in the phase before prolong them.
    let is_missed = |work: &Work| !hit.contains(work) && work.phase() != Phase::Settle;
    let missed: Vec<Work> =
        successors(Some(hit[0].clone()), |work| work.next(false)).filter(is_missed).collect();
    assert!(missed.is_empty() && hit.len() >= 3, "{kind:?} never reaches {missed:?}");
}

#[test]
#[ignore = "slow"]
fn a_fault_in_any_phase_of_a_change_ends_well() {
    use Disruption::{OsUpdate, Reinstall, Removal, Upgrade};
    [None, Some(Reinstall), Some(Removal), Some(Upgrade), Some(OsUpdate)]
        .into_iter()
        .for_each(check_each_phase);
}
