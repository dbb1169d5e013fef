//! Runs Kata pods with the smallest guest, and with one that needs most of its node's memory.

use super::Run;
use crate::say;
use anyhow::{Context, Result};
use rig::clients::kata::{with_most_of_the_memory, with_only_a_cpu_limit};
use rig::wait::poll;
use std::time::Duration;

/// For each pod. Nested guests are slow.
const LIMIT: Duration = Duration::from_mins(15);

impl Run<'_> {
    /// `image` is the node's busybox.
    pub(super) fn kata_pods(&self, node: &str, image: &str) -> Result<Vec<String>> {
        self.site.provisioner.kubeconfig(&[])?;
        let memory = self.kubectl(&["get", "node", node, "-o", "jsonpath={.status.capacity.memory}"])?;
        let kib: u64 = memory
            .trim_end_matches("Ki")
            .parse()
            .with_context(|| format!("{node} has `{memory}` of memory"))?;
        let file = self.site.provisioner.dir.join("kata-pod.json");
        let path = file.to_string_lossy();
        let mut complaints = Vec::new();
        for pod in [with_only_a_cpu_limit(node, image), with_most_of_the_memory(node, image, kib >> 10)] {
            let name = pod["metadata"]["name"].as_str().unwrap_or_default();
            std::fs::write(&file, pod.to_string())?;
            let phase = || {
                // The RuntimeClass may not be there yet.
                self.kubectl(&["apply", "-f", &path])?;
                self.kubectl(&["get", "-f", &path, "-o", "jsonpath={.status.phase}"])
            };
            let phase =
                poll(LIMIT, phase, |phase: &String| ["Succeeded", "Failed"].contains(&phase.as_str()))?;
            say(&format!("the Kata pod {name}: {phase}"));
            if phase != "Succeeded" {
                complaints.push(format!(
                    "the Kata pod {name} did not succeed:\n{}",
                    self.kubectl(&["describe", "-f", &path])?
                ));
            }
            self.kubectl(&["delete", "-f", &path])?;
        }
        Ok(complaints)
    }
}
