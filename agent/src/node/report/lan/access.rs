//! Decides who may use which endpoint of the node's TLS port. Pure.

use hyper::Method;
use muster_identity::{Peer, PeerRole};
use muster_protocol::gpu::CUDA_ROUTE;
use muster_protocol::pod_data;
use muster_protocol::roster::{Access, Roster};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    Status,
    Inventory,
    Metrics,
    Kubeconfig,
    Log,
    PodData,
    Cuda,
    Unknown,
}

impl Endpoint {
    pub(super) fn of(method: &Method, path: &str) -> Self {
        match (method.as_str(), path) {
            ("GET", "/status") => Self::Status,
            ("GET", "/inventory") => Self::Inventory,
            ("GET", "/metrics") => Self::Metrics,
            ("GET", "/kubeconfig") => Self::Kubeconfig,
            ("GET", CUDA_ROUTE) => Self::Cuda,
            ("GET", _) if path == "/log" || path.starts_with("/journal/") => Self::Log,
            ("POST", pod_data::ROUTE) => Self::PodData,
            _ => Self::Unknown,
        }
    }
}

/// The error is the text of the refusal.
pub(super) fn authorize(peer: Peer, roster: Option<&Roster>, endpoint: Endpoint) -> Result<(), &'static str> {
    use Endpoint::{Cuda, Inventory, Kubeconfig, Log, Metrics, PodData, Status, Unknown};
    let access = match peer.role {
        PeerRole::Operator => roster.zip(peer.key).and_then(|(roster, key)| roster.find_access(&key)),
        // A provisioner can be stolen, so it only reads, and only until its online key is replaced.
        PeerRole::Provisioner => {
            roster.is_none_or(|roster| peer.delegation >= roster.version.delegation).then_some(Access::Reader)
        }
        PeerRole::Agent => None,
    };
    match (access, endpoint) {
        (Some(Access::Administrator), _) | (Some(Access::Reader), Status | Inventory | Metrics) => Ok(()),
        (Some(Access::Reader), Kubeconfig | Log | PodData | Cuda | Unknown) => {
            Err("this key is read-only; ask an administrator\n")
        }
        (None, _) => Err("access is limited to operators in the roster\n"),
    }
}
