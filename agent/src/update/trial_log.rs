//! Records why a trial boot has failed, so that the old system can report it after the rollback.
//!
//! A power cut leaves no time to write. So the node service records an interruption when it first sees the trial, and
//! replaces that when it rolls back. A trial without a record did not get as far as the node service.
//!
//! A system that hangs later leaves the same record as a power cut. So a second interruption in a row counts as its failure.

use crate::state::{Root, StateError};
use muster_protocol::ids::InstanceId;
use muster_protocol::marker::Trial;
use muster_protocol::system::{SystemId, TrialFailure};
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};

const FILE: &str = "/var/lib/muster/trial";
const INTERRUPTED: &str = "a power cut, crash or reboot interrupted its trial boot";
const NOT_STARTED: &str = "the boot failed before the agent started";

/// The last trial that the node service has seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialLog {
    pub boot: Option<InstanceId>,
    pub system: SystemId,
    pub failure: TrialFailure,
    /// `failure` is a second interruption, which counts against the image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_repeated_interruption: bool,
}

impl Wire for TrialLog {
    type Form = Growing;
}

/// Call this in every round of a trial. It writes only in the first one.
pub(crate) fn record_start(root: &Root, trial: &Trial) -> Result<(), StateError> {
    let last = root.load::<TrialLog>(FILE).ok().flatten();
    let is_repeated = match last.filter(|last| last.system == trial.slot.system_id()) {
        Some(last) if last.boot == trial.boot => return Ok(()),
        Some(last) => last.failure.interrupted || last.is_repeated_interruption,
        None => false,
    };
    let why = if is_repeated { format!("{INTERRUPTED} again") } else { INTERRUPTED.into() };
    save(root, trial, TrialFailure { why, interrupted: !is_repeated }, is_repeated)
}

/// Call this before the restart that rolls back. A full disk must not prevent that, so an error is only logged.
pub(crate) fn record_rollback(root: &Root, trial: &Trial, why: String) {
    if let Err(error) = save(root, trial, TrialFailure { why, interrupted: false }, false) {
        tracing::warn!(%error, "cannot record why the OS update failed");
    }
}

/// Why this trial has failed.
pub(super) fn read_failure(root: &Root, trial: &Trial) -> TrialFailure {
    load(root, trial).unwrap_or_else(|| TrialFailure { why: NOT_STARTED.into(), interrupted: false })
}

fn load(root: &Root, trial: &Trial) -> Option<TrialFailure> {
    let log = root.load::<TrialLog>(FILE).ok()??;
    (log.boot == trial.boot && log.system == trial.slot.system_id()).then_some(log.failure)
}

fn save(
    root: &Root,
    trial: &Trial,
    failure: TrialFailure,
    is_repeated_interruption: bool,
) -> Result<(), StateError> {
    root.save(
        FILE,
        &TrialLog { boot: trial.boot, system: trial.slot.system_id(), failure, is_repeated_interruption },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{a_marker, scratch};
    use muster_protocol::marker::TrialState;
    use muster_protocol::slot::SlotId;

    #[test]
    fn a_power_cut_is_told_from_a_rollback_and_from_a_system_that_does_not_boot() {
        let (root, slot) = (scratch(), a_marker().default_slot().unwrap().clone());
        let boot = Some(InstanceId([1; 8]));
        let trial = Trial { slot_id: SlotId::B, slot, state: TrialState::Started, boot, ready_within_s: 60 };
        let failure = |why: &str, interrupted| TrialFailure { why: why.into(), interrupted };
        assert_eq!(read_failure(&root, &trial), failure(NOT_STARTED, false));
        record_start(&root, &trial).unwrap();
        assert_eq!(read_failure(&root, &trial), failure(INTERRUPTED, true));
        record_rollback(&root, &trial, "not ready".into());
        record_start(&root, &trial).unwrap();
        assert_eq!(read_failure(&root, &trial), failure("not ready", false));
        let retry = Trial { boot: Some(InstanceId([2; 8])), ..trial };
        assert_eq!(read_failure(&root, &retry), failure(NOT_STARTED, false));
    }

    /// An agent that hangs after its first round leaves the same record as a power cut.
    #[test]
    fn a_second_interruption_of_the_same_system_counts_as_its_failure() {
        let root = scratch();
        let is_excused = |(boot, image): (u8, u8)| {
            let mut slot = a_marker().default_slot().unwrap().clone();
            slot.image = muster_protocol::ids::Digest([image; 32]);
            let boot = Some(InstanceId([boot; 8]));
            let trial =
                Trial { slot_id: SlotId::B, slot, state: TrialState::Started, boot, ready_within_s: 60 };
            (0..2).for_each(|_| record_start(&root, &trial).unwrap());
            read_failure(&root, &trial).interrupted
        };
        assert_eq!([(1, 7), (2, 7), (3, 7), (4, 8)].map(is_excused), [true, false, false, true]);
    }
}
