//! Checks a node's evidence, and decides its state from its conditions alone.

use crate::class::Class;
use crate::condition::{Condition, ConditionCode, Conditions};
use crate::hint::Hinted;
use crate::ids::Role;
use crate::manifest::{Kata, Manifest};
use crate::status::{Evidence, State};
use alloc::format;

/// The state of a node with these conditions. One that was ready before, and is not now, is `Degraded`.
pub fn decide_state(conditions: &Conditions, was_ready: bool) -> State {
    use ConditionCode::{CertificatesExpire, DataDiskUnusable, GpuUnusable};
    let blocking = || conditions.iter().filter(|it| it.is_blocking()).map(Condition::known_code);
    // A node takes part in the cluster in spite of these.
    let has_joined = blocking().all(|code| {
        matches!(code, CertificatesExpire | DataDiskUnusable | GpuUnusable)
            || ConditionCode::SICKNESSES.contains(&code)
    });
    if blocking().next().is_none() {
        State::Ready
    } else if was_ready || has_joined {
        State::Degraded
    } else if conditions.has(ConditionCode::K3sNotStarted) {
        State::Installed
    } else {
        State::Joining
    }
}

/// A blocking condition for each check of k3s, etcd, Kata, the Node object and the GPU that fails.
pub fn check_readiness(manifest: &Manifest, evidence: &Evidence) -> Conditions {
    let mut failed = Conditions::default();
    match &evidence.k3s {
        None => failed.add(ConditionCode::K3sNotStarted.because("k3s has not started yet")),
        Some(k3s) if k3s.unit != "active" => {
            failed.add(ConditionCode::K3sDown.because(format!("k3s is {}", k3s.unit)))
        }
        Some(_) => {}
    }
    match manifest.role {
        Role::Server => match &evidence.etcd {
            None => failed.add(ConditionCode::EtcdUnhealthy.because("etcd is not responding")),
            Some(etcd) => {
                if !etcd.voter {
                    failed.add(
                        ConditionCode::EtcdUnhealthy.because("etcd member is a learner, not a voter yet"),
                    );
                }
                if etcd.leader.is_none() {
                    failed.add(ConditionCode::EtcdUnhealthy.because("etcd has no leader"));
                }
                if !etcd.ready {
                    failed
                        .add(ConditionCode::ApiUnavailable.because("the API server is not ready (/readyz)"));
                }
            }
        },
        Role::Worker => {
            if evidence.balancer != Some(true) {
                failed.add(
                    ConditionCode::ApiUnavailable
                        .because("the local load balancer has not reached a server yet"),
                );
            }
        }
    }
    if let Some(kata) = &manifest.kata {
        failed.extend(kata_missing(kata, evidence));
    }
    match &evidence.node {
        None => failed.add(ConditionCode::NodeNotReady.because("no server shows its Node object")),
        Some(node) => {
            if !node.ready {
                failed.add(ConditionCode::NodeNotReady.because("its Node object is not Ready"));
            }
            // Other taints are no fault: an operator may have set them, for example for maintenance.
            for taint in &manifest.taints {
                if !node.taints.contains(taint) {
                    failed.add(
                        ConditionCode::TaintMissing
                            .because(format!("taint {taint} is missing from its Node object")),
                    );
                }
            }
        }
    }
    failed.extend(gpu_fault(manifest, evidence).map(|why| ConditionCode::GpuUnusable.hinted(why)));
    failed
}

/// Why a GPU host cannot use its GPU. `None` if it has no GPU, like virtual machines that replace GPU hosts.
fn gpu_fault(manifest: &Manifest, evidence: &Evidence) -> Option<Hinted> {
    match manifest.class {
        Class::RtxHost | Class::DgxSpark => evidence.gpu.as_ref()?.fault(manifest.role),
        Class::MiniPc | Class::Generic => None,
    }
}

/// Another version than the wanted one is no fault: it works until an upgrade has brought the new one.
fn kata_missing(wanted: &Kata, evidence: &Evidence) -> Option<Condition> {
    let Some(kata) = &evidence.kata else {
        return Some(ConditionCode::KataMissing.because("Kata is not installed yet"));
    };
    if !kata.files || !kata.handler {
        return Some(
            ConditionCode::KataMissing.because("Kata's files or its containerd configuration were modified"),
        );
    }
    kata.missing_device(wanted.require)
}
