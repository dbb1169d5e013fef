//! Taints that Kubernetes sets on Nodes and removes again by itself (Kubernetes: api/core/v1/well_known_taints.go).

const OWN: &[&str] = &[
    "disk-pressure",
    "memory-pressure",
    "network-unavailable",
    "not-ready",
    "pid-pressure",
    "unreachable",
    "unschedulable",
];

/// People set others with the same prefix, such as `node.kubernetes.io/out-of-service`.
pub fn is_kubernetes_own(key: &str) -> bool {
    match key.split_once('/') {
        Some(("node.kubernetes.io", name)) => OWN.contains(&name),
        Some((domain, _)) => domain == "node.cloudprovider.kubernetes.io",
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::is_kubernetes_own;

    #[test]
    fn taints_of_operators_are_not_kubernetes_own() {
        for own in ["node.kubernetes.io/not-ready", "node.cloudprovider.kubernetes.io/uninitialized"] {
            assert!(is_kubernetes_own(own), "{own}");
        }
        for free in ["node.kubernetes.io/out-of-service", "nvidia.com/gpu", "not-ready"] {
            assert!(!is_kubernetes_own(free), "{free}");
        }
    }
}
