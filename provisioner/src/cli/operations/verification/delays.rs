//! Says what the checks wait for, as soon as it is known. Pure.

use super::evaluate::{Progress, Seen};
use super::plan::{Node, Skip};
use std::collections::BTreeSet;

/// The delays that the operator has been told of.
#[derive(Debug, Default)]
pub(super) struct Delays {
    pub(super) shown: BTreeSet<String>,
}

impl Delays {
    /// Returns a line for each delay that is new.
    pub(super) fn take_new(&mut self, nodes: &[Node], seen: &Seen) -> Vec<String> {
        let mut lines = Vec::new();
        for node in nodes.iter().filter(|node| node.image.is_ok()) {
            for delay in list_delays(node, seen) {
                // Kubernetes's message follows the colon. It may have a new ID at each try.
                let cause = delay.split(':').next().unwrap_or_default();
                if self.shown.insert(format!("{}: {cause}", node.name)) {
                    lines.push(format!("waiting for {}: {delay}", node.name));
                }
            }
        }
        lines
    }
}

fn list_delays(node: &Node, seen: &Seen) -> Vec<String> {
    let explain_pod = |(app, what): (&str, &str)| match seen.pods.get(&node.pod(app))? {
        Progress::NoImage => Some("k3s has not imported its busybox image".into()),
        // Without a warning, the pod is only starting.
        Progress::Waiting(_) => Some(format!("{what} reports {}", seen.warnings.get(&node.pod(app))?)),
        Progress::Runs(_) | Progress::Ended { .. } => None,
    };
    let pods = [("web", "a pod"), ("ask", "a pod"), ("kata", "the Kata pod"), ("gpu", "the GPU pod")];
    let kata = (node.kata == Err(Skip::KataPending)).then(|| Skip::KataPending.to_string());
    pods.into_iter().filter_map(explain_pod).chain(kata).chain(seen.explain_missing_gpu(node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::operations::verification::evaluate::describe_plugins;
    use crate::cli::operations::verification::plan::GpuState;
    use crate::cli::operations::verification::plan::tests::node;
    use serde_json::json;

    #[test]
    fn the_reason_of_the_device_plugin_is_shown_once() {
        let nodes = [Node { gpu: GpuState::AwaitsPlugin, ..node(0) }];
        let mut delays = Delays::default();
        let mut lines_for = |message: &str| {
            let state = json!({"waiting": {"reason": "ErrImagePull", "message": message}});
            let pod = json!({"spec": {"nodeName": "a"}, "status": {"containerStatuses": [{"state": state}]}});
            delays.take_new(
                &nodes,
                &Seen { plugins: describe_plugins(&json!({"items": [pod]})), ..Seen::default() },
            )
        };
        let line = "waiting for a: the node offers no GPU; the device plugin waits with ErrImagePull: try 1";
        assert_eq!(lines_for("try 1"), [line]);
        assert!(lines_for("try 2").is_empty());
    }
}
