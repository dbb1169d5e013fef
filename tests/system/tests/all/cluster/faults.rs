//! Replaces a running server while something fails: the provisioner, its network or its power.
//!
//! `make soak` tries each fault in each phase. Phases that pass in a moment may be over when the fault comes, but the
//! replacement must still be running.

use super::Watched;
use muster::cluster::phases::Work;
use rig::config::name;
use std::iter::successors;
use std::time::Duration;

/// The server that is replaced. It is not the first, which has the virtual address.
const N: u8 = 3;

#[derive(Debug, Clone, Copy)]
enum Fault {
    ProvisionerDies,
    NetworkFails,
    PowerFails,
}

/// The phases of a replacement, in Muster's own order. A join follows.
fn phases() -> Vec<&'static str> {
    let leaves = successors(Some(Work::replace(false)), |work| work.next(false));
    leaves.map(|work| work.phase().word()).chain(["begun", "listed", "started"]).collect()
}

/// One phase for each fault, or all.
fn cases() -> Vec<(Fault, &'static str)> {
    if rig::is_soak() {
        let faults = [Fault::ProvisionerDies, Fault::NetworkFails, Fault::PowerFails];
        return phases().into_iter().flat_map(|phase| faults.map(|fault| (fault, phase))).collect();
    }
    vec![(Fault::PowerFails, "stop"), (Fault::ProvisionerDies, "member"), (Fault::NetworkFails, "node")]
}

pub(super) fn a_replacement_goes_on_after_any_fault(cluster: &Watched) {
    for (fault, phase) in cases() {
        cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
        a_fault(cluster, fault, phase);
    }
    cluster.nothing_went_wrong();
}

fn a_fault(cluster: &Watched, fault: Fault, phase: &str) {
    let before = cluster.machine(N).order();
    cluster.provisioner.must(&["node", "reinstall", &name(N), "--yes"]);
    let mut is_injected = false;
    cluster.wait(&format!("it is replaced after {fault:?} in {phase:?}"), || {
        let now = cluster.change(N);
        if !is_injected && now.as_ref().is_some_and(|(kind, now)| is_reached(phase, kind, now)) {
            cluster.note(&format!("{fault:?} in {phase:?}: {now:?}"));
            inject(cluster, fault);
            is_injected = true;
        }
        if cluster.machine(N).went_off() {
            cluster.machine(N).restart(&cluster.provisioner);
        }
        cluster.machine(N).order() != before && is_whole(cluster)
    });
    assert!(is_injected, "the replacement ended before {fault:?} could come in {phase:?}");
}

fn is_reached(wanted: &str, kind: &str, now: &str) -> bool {
    let all = phases();
    let at = |word: &str| all.iter().position(|known| *known == word);
    matches!(kind, "replace" | "join") && at(now) >= at(wanted)
}

fn is_whole(cluster: &Watched) -> bool {
    cluster.etcd.three_voters() && cluster.provisioner.lock().is_none() && cluster.machine(N).is_ready()
}

fn inject(cluster: &Watched, fault: Fault) {
    let cable = cluster.lan.port(&name(N));
    match fault {
        Fault::ProvisionerDies => {
            cluster.provisioner.kill();
            netns::stop::pause(Duration::from_secs(3)).unwrap();
            cluster.provisioner.serve();
        }
        // Longer than the time after which a server counts as dead.
        Fault::NetworkFails => {
            cable.link(false).unwrap();
            netns::stop::pause(Duration::from_secs(25)).unwrap();
            cable.link(true).unwrap();
        }
        Fault::PowerFails => {
            cluster.machine(N).restart(&cluster.provisioner);
        }
    }
}
