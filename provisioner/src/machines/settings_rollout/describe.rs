//! What `muster status` says about the rollout of settings.

use super::SettingsRollout;
use super::turn::{RolloutNode, RolloutWait, check_turn};
use crate::machines::held_settings::{describe_failures, list_behind};
use crate::store::rows::SettingsTrialRow;
use crate::store::{Read, StoreError};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::NodeName;
use muster_protocol::staged::SettingsGroup;
use std::collections::BTreeMap;

pub const FAILURE_HINT: &str =
    "fix cluster.toml, then run muster apply; muster rollout retry tries the same values again";

impl SettingsRollout<'_> {
    /// A line for each node that has not confirmed the declared settings.
    pub fn describe(&self, view: &impl Read) -> Result<BTreeMap<NodeName, Condition>, StoreError> {
        let mut lines = BTreeMap::new();
        let behind = list_behind(view, &self.cx.config)?;
        if behind.is_empty() {
            return Ok(lines);
        }
        let nodes = self.installed_nodes(view)?;
        let failure = describe_failures(view, &self.cx.config)?.into_iter().flatten().next();
        for node in nodes.iter().filter(|node| behind.contains(node.name)) {
            let pending = |text: String| ConditionCode::SettingsPending.because(text);
            let line = match (&node.trial, check_turn(node, &nodes), &failure) {
                (Some(trial), _, _) => self.describe_trial(view, trial, node)?,
                (None, Err(wait @ RolloutWait::Trial(_)), _) => pending(wait.to_string()),
                (None, _, Some(failure)) if !node.is_behind => ConditionCode::SettingsFailed
                    .because(format!("it keeps its earlier settings, because {failure}"))
                    .with_hint(FAILURE_HINT),
                (None, Err(wait), _) => pending(wait.to_string()),
                (None, Ok(()), _) => pending("new settings wait until its turn".into()),
            };
            lines.insert(node.name.clone(), line);
        }
        Ok(lines)
    }

    fn describe_trial(
        &self,
        view: &impl Read,
        trial: &SettingsTrialRow,
        node: &RolloutNode<'_>,
    ) -> Result<Condition, StoreError> {
        let mut changes = Vec::new();
        if let Some(machine) = self.cx.config.machine(node.name) {
            let tried = self.next_step(view, machine)?.current;
            for group in [SettingsGroup::Host, SettingsGroup::K3s] {
                changes.extend(tried.changes(&trial.previous, group, node.role));
            }
        }
        let what = match changes.is_empty() {
            true => "its settings".into(),
            false => format!("a change of {}", changes.join(", ")),
        };
        Ok(match (trial.has_failed, (self.recent_status)(node.name), &node.permit) {
            (true, _, _) => ConditionCode::SettingsFailed
                .because(format!("the rollout of {what} has stopped here"))
                .with_hint(FAILURE_HINT),
            (false, Some(status), Ok(()))
                if node.is_broken && !node.is_behind && !status.evidence.runs_trials() =>
            {
                ConditionCode::SettingsPending
                    .because(format!("trying {what}, but its agent is too old to restart k3s"))
                    .with_hint(format!("muster node reboot {}", node.name))
            }
            (false, Some(_), Ok(())) => ConditionCode::SettingsPending.because(format!("trying {what}")),
            (false, Some(_), Err(why)) => ConditionCode::SettingsPending
                .because(format!("trying {what}, but it may not restart k3s: {why}")),
            (false, None, _) => ConditionCode::SettingsFailed
                .because(format!("it fell silent while trying {what}"))
                .with_hint("if it does not return in a few minutes, power-cycle it"),
        })
    }
}
