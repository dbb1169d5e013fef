//! The stages of this boot. They are stored in tmpfs, so that they survive a restart of the service.

use crate::console;
use crate::state::{BootRecord, Root};
use muster_protocol::ids::InstanceId;
use muster_protocol::status::Stage;
use serde::{Deserialize, Serialize};

const STAGES: &str = "/run/muster/stages";

/// The stages of one boot, and related times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootStages {
    boot: Option<InstanceId>,
    stages: Vec<Stage>,
    /// When Kata was first found installed, in milliseconds since the kernel started.
    pub(crate) kata_in_place_ms: Option<u64>,
    /// When this service started k3s, in milliseconds since the kernel started.
    pub(crate) started_k3s_ms: Option<u64>,
}

impl BootStages {
    /// Loads the stages of this boot, or begins with those from PID 1.
    pub(crate) fn load(root: &Root, boot: &BootRecord) -> Self {
        let saved = root.read(STAGES).ok().flatten();
        let saved = saved.and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        let new = || Self { boot: Some(boot.boot), stages: boot.stages.clone(), ..Self::default() };
        saved.filter(|saved| saved.boot == Some(boot.boot)).unwrap_or_else(new)
    }

    pub(crate) fn stages(&self) -> &[Stage] {
        &self.stages
    }

    pub(crate) fn has(&self, step: &str) -> bool {
        self.stages.iter().any(|stage| stage.step == step)
    }

    /// When the stage ended.
    pub(crate) fn end_of(&self, step: &str) -> Option<u64> {
        self.stages.iter().find(|stage| stage.step == step).map(|stage| stage.started_ms + stage.ms)
    }

    /// Adds a finished stage. Only the first one of each name counts.
    pub(crate) fn add(&mut self, root: &Root, step: &str, started_ms: u64, now_ms: u64) {
        if self.has(step) {
            return;
        }
        let ms = now_ms.saturating_sub(started_ms);
        tracing::info!(step, ms, "stage done");
        console::say(root.as_path(), &format!("step {step} done in {ms} ms"));
        self.stages.push(Stage { step: step.into(), started_ms, ms, bytes: None });
        self.save(root);
    }

    pub(crate) fn save(&self, root: &Root) {
        let text = serde_json::to_vec(self).unwrap_or_default();
        if let Err(error) = root.write_if_other(STAGES, &text, 0o600) {
            tracing::warn!(%error, "cannot save the stages of this boot");
        }
    }
}

/// Shows on the console that a step begins. The lab's tests read this line, as they do for PID 1's steps.
pub(crate) fn begins(root: &Root, step: &str) {
    console::say(root.as_path(), &format!("step {step} begins"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{a_boot, scratch};

    #[test]
    fn a_restarted_service_goes_on_and_another_boot_begins_again() {
        let root = scratch();
        let mut timeline = BootStages::load(&root, &a_boot());
        timeline.add(&root, "node", 10, 30);
        timeline.add(&root, "node", 10, 99);
        let again = BootStages::load(&root, &a_boot());
        assert_eq!(again, timeline);
        assert_eq!(again.end_of("node"), Some(30));
        let next_boot = BootRecord { boot: InstanceId([7; 8]), ..a_boot() };
        assert!(!BootStages::load(&root, &next_boot).has("node"));
    }
}
