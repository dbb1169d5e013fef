//! Decides whether a node is ready. Agent and provisioner use the same pure function.

use crate::class::Class;
use crate::ids::Role;
use crate::manifest::{Kata, Manifest};
use crate::status::{Evidence, State};
use alloc::{format, string::String, vec::Vec};

/// `Ready`, or the reasons why not. A node that was ready before is then `Degraded`.
pub fn judge(manifest: &Manifest, evidence: &Evidence, was_ready: bool) -> (State, Vec<String>) {
    let mut reasons = missing(manifest, evidence);
    // A node whose GPU cannot be used takes part in the cluster too.
    let has_joined = reasons.is_empty();
    reasons.extend(gpu_fault(manifest, evidence));
    let state = match (reasons.is_empty(), was_ready || has_joined) {
        (true, _) => State::Ready,
        (false, true) => State::Degraded,
        (false, false) if evidence.k3s.is_some() => State::Joining,
        (false, false) => State::Installed,
    };
    (state, reasons)
}

fn missing(manifest: &Manifest, evidence: &Evidence) -> Vec<String> {
    let mut reasons = Vec::new();
    match &evidence.k3s {
        None => reasons.push("k3s has not started yet".into()),
        Some(k3s) if k3s.unit != "active" => reasons.push(format!("k3s is {}", k3s.unit)),
        Some(_) => {}
    }
    match manifest.role {
        Role::Server => match &evidence.etcd {
            None => reasons.push("etcd is not responding".into()),
            Some(etcd) => {
                if !etcd.voter {
                    reasons.push("etcd member is a learner, not a voter yet".into());
                }
                if etcd.leader.is_none() {
                    reasons.push("etcd has no leader".into());
                }
                if !etcd.ready {
                    reasons.push("the API server is not ready (/readyz)".into());
                }
            }
        },
        Role::Worker => {
            if evidence.balancer != Some(true) {
                reasons.push("the local load balancer has not reached a server yet".into());
            }
        }
    }
    if let Some(kata) = &manifest.kata {
        reasons.extend(kata_missing(kata, evidence));
    }
    match &evidence.node {
        None => reasons.push("no server has seen this node yet".into()),
        Some(node) => {
            if !node.ready {
                reasons.push("its Node object is not Ready".into());
            }
            // Other taints are no fault: an operator may have set them, for example for maintenance.
            for taint in &manifest.taints {
                if !node.taints.contains(taint) {
                    reasons.push(format!("taint {taint} is missing from its Node object"));
                }
            }
        }
    }
    reasons
}

/// Why a GPU host cannot use its GPU. `None` if it has no GPU, like virtual machines that replace GPU hosts.
fn gpu_fault(manifest: &Manifest, evidence: &Evidence) -> Option<String> {
    match manifest.class {
        Class::RtxHost | Class::DgxSpark => evidence.gpu.as_ref()?.fault(manifest.role),
        Class::MiniPc | Class::Generic => None,
    }
}

/// Another version than the wanted one is no fault: it works until an upgrade has brought the new one.
fn kata_missing(wanted: &Kata, evidence: &Evidence) -> Option<String> {
    let Some(kata) = &evidence.kata else { return Some("Kata is not installed yet".into()) };
    if !kata.files || !kata.handler {
        return Some("Kata's files or its containerd configuration were modified".into());
    }
    kata.missing_device(wanted.require)
}
