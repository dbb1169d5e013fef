//! The two systems on a node's disk: a new one gets one boot to become ready.

use crate::site::service::FIRST_SYSTEM;
use anyhow::ensure;
use muster_agent::update::guard::Heartbeat;
use muster_agent::update::verdict::{Look, Steady, Verdict};
use muster_protocol::ids::Digest;
use muster_protocol::system::{OtherState, OtherSystem, SystemId, SystemSeen, SystemsSeen, TrialFailure};

/// Systems are numbered. With an odd one, k3s does not start. Number 0 has the agent of release 0.2.0.
#[derive(Debug, Clone)]
pub(crate) struct Systems {
    pub(crate) running: u8,
    other: Option<(u8, OtherState)>,
    /// The next boot tries the other one, for so many seconds.
    armed: Option<u32>,
    trial: Option<(Steady, Heartbeat)>,
    /// The last trial was ended on purpose.
    pub(super) has_rolled_back: bool,
}

pub(crate) fn system_id(n: u8) -> SystemId {
    SystemId { image: Digest([n; 32]), uki: Digest([n; 32]) }
}

impl Systems {
    /// The first image counts as an update, so that a node can roll back to an older agent.
    pub(super) fn installed(image: Option<Digest>) -> Self {
        let running = image.map_or(FIRST_SYSTEM, |image| image.0[0]);
        let other = (running == FIRST_SYSTEM).then_some((0, OtherState::Previous));
        Self { running, other, armed: None, trial: None, has_rolled_back: false }
    }

    /// The system that the disk's marker names.
    pub(crate) fn confirmed(&self) -> SystemId {
        system_id(self.other.filter(|_| self.is_on_trial()).map_or(self.running, |(n, _)| n))
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    pub(crate) fn is_bad(&self) -> bool {
        self.running % 2 == 1
    }

    pub(crate) fn has_old_agent(&self) -> bool {
        self.running == 0
    }

    pub(super) fn seen(&self) -> SystemsSeen {
        let seen = |n: u8| SystemSeen { id: system_id(n), version: Some(n.to_string()), built_at: None };
        let why = if self.has_rolled_back { "it was not ready" } else { "it was interrupted" };
        let failure = |state| {
            (state == OtherState::Failed)
                .then(|| TrialFailure { why: why.into(), interrupted: !self.has_rolled_back })
        };
        SystemsSeen {
            running: seen(self.running),
            on_trial: self.is_on_trial(),
            other: self.other.map(|(n, state)| OtherSystem {
                system: seen(n),
                state,
                failure: failure(state),
            }),
            keeps_boot_image: None,
        }
    }

    pub(super) fn write(&mut self, to: SystemId) -> anyhow::Result<()> {
        ensure!(!self.is_on_trial() && self.armed.is_none(), "it is on trial");
        self.other = Some((to.image.0[0], OtherState::Written));
        Ok(())
    }

    pub(super) fn arm(&mut self, to: SystemId, ready_within_s: u32) -> anyhow::Result<()> {
        let is_there = self.seen().state_of_other(to).is_some_and(|state| state != OtherState::Failed);
        ensure!(is_there && !self.is_on_trial(), "that system is not there");
        self.armed = Some(ready_within_s);
        Ok(())
    }

    pub(super) fn start(&mut self) {
        if let Some(ready_within_s) = self.armed.take() {
            self.swap(OtherState::Previous);
            self.has_rolled_back = false;
            self.trial = Some((Steady::default(), Heartbeat { at_ms: 0, ready_within_s, used_ms: 0 }));
        }
    }

    /// The agent's own rule confirms a trial. Returns whether it is to roll back instead.
    pub(super) fn judge(&mut self, look: Look, uptime_ms: u64) -> bool {
        let verdict = self.trial.as_mut().map(|(steady, heartbeat)| steady.next(heartbeat, look, uptime_ms));
        self.trial.take_if(|_| verdict == Some(Verdict::Confirm));
        verdict == Some(Verdict::RollBack)
    }

    /// The machine goes down. A system on trial does not come back.
    pub(super) fn stop(&mut self) {
        if self.trial.take().is_some() {
            self.swap(OtherState::Failed);
        }
    }

    fn swap(&mut self, state: OtherState) {
        let (other, _) = self.other.unwrap();
        self.other = Some((std::mem::replace(&mut self.running, other), state));
    }
}
