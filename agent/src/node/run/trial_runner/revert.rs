//! Restarts k3s after its settings were reverted, as soon as the cluster can spare this node.

use super::host::TrialHost;
use crate::node::run::actions::QUORUM_HINT;
use crate::settings_trial::TrialFacts;
use muster_protocol::hint::Hinted;
use muster_protocol::quorum::stop::Clearance;

/// How long a spare voter waits for a provisioner that answers without a permit. That one may be about to stop another
/// server. But it may also know nothing of this trial, and then no permit ever comes.
const PERMIT_TIMEOUT_MS: u64 = 300_000;

/// After this time, the node's reports show that k3s has stopped for a restart.
const STOP_DELAY_MS: u64 = 15_000;

#[derive(Debug, Clone, Default)]
pub(super) struct K3sRevert {
    /// A restart is due, and [`TrialHost::is_revert_due`] does not say so yet.
    is_unwritten: bool,
    unpermitted_since_ms: Option<u64>,
    stopping_since_ms: Option<u64>,
}

impl K3sRevert {
    /// Call this before the failure is saved, so that a killed service does not forget the restart.
    pub(super) fn begin(&mut self, node: &mut impl TrialHost) {
        node.set_revert_due(true);
        self.is_unwritten = true;
    }

    /// Call this when systemd has accepted a restart of k3s.
    pub(super) fn end(&mut self, node: &mut impl TrialHost) {
        self.is_unwritten = false;
        node.set_revert_due(false);
    }

    pub(super) fn is_due(&self, node: &impl TrialHost) -> bool {
        self.is_unwritten || node.is_revert_due()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping_since_ms.is_some()
    }

    /// Call this in every round in which the trials are saved. Returns why k3s still has the failed settings.
    pub(super) async fn follow(&mut self, node: &mut impl TrialHost, facts: &TrialFacts) -> Option<Hinted> {
        self.stopping_since_ms.take_if(|since_ms| facts.now_ms.saturating_sub(*since_ms) >= STOP_DELAY_MS);
        let since_ms = self.unpermitted_since_ms.take().unwrap_or(facts.now_ms);
        self.is_unwritten = self.is_unwritten && !node.set_revert_due(true);
        if !self.is_due(node) || node.seen().is_held {
            return None;
        }
        let waits = |why: &str, hint: Option<&str>| {
            let message = format!("k3s has not restarted with its previous settings yet, because {why}");
            Some(Hinted { message, hint: hint.map(Into::into) })
        };
        let clearance = match node.seen().may_stop_for_change(node.local()) {
            Ok(clearance) => clearance,
            Err(why) => return waits(&why.to_string(), Some(QUORUM_HINT)),
        };
        if facts.is_working && !node.is_gate_open() {
            return waits("the gate would not let it start again", None);
        }
        if clearance == Clearance::QuorumRemains && facts.is_connected && !facts.may_restart_k3s {
            self.unpermitted_since_ms = Some(since_ms);
            if facts.now_ms.saturating_sub(since_ms) < PERMIT_TIMEOUT_MS {
                return waits("another server may be about to stop", None);
            }
        }
        if !node.restart_k3s(clearance, "with its previous settings").await {
            return waits("systemctl has failed", Some("see journalctl -u muster-agent on the node"));
        }
        self.end(node);
        self.stopping_since_ms = Some(facts.now_ms);
        None
    }
}
