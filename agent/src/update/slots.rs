//! What the marker says about each slot, and how each step of an OS update changes that. Pure.
//!
//! A restart boots the *default* slot: the newest one in `Marker::slots`, which has only systems that were installed or
//! confirmed. The *inactive* slot is the one that does not run. A system that is not confirmed is in `Marker::trial`, where
//! agents of the first release do not look.
//!
//! | state of the trial | event | function | next state |
//! |---|---|---|---|
//! | any, unless it runs | an update begins to overwrite the inactive slot | [`Running::forget_inactive`] | none |
//! | none | the new system is written and verified | [`Running::record_written`] | `Written` |
//! | `Written` | the node switches to the new system | [`Running::arm`] | `Armed` |
//! | none | the operator rolls back to the previous system | [`Running::arm`] | `Armed` |
//! | `Armed` | PID 1 of the trial's boot image starts it | [`start_trial`] | `Started`, runs |
//! | `Armed` | the next boot starts the default slot instead | [`Running::disarm`] | `Started`, failed |
//! | `Started`, runs | the node is ready | [`Running::confirm`] | none; its slot is the default |
//! | `Started`, runs | the node restarts, which is the automatic rollback | none: nothing is written | `Started`, failed |

use super::refusal::Refusal;
use muster_protocol::ids::{Digest, InstanceId};
use muster_protocol::marker::{Marker, Slot, Trial, TrialState};
use muster_protocol::slot::SlotId;
use muster_protocol::system::{OtherState, OtherSystem, SystemSeen, SystemsSeen};

/// What this boot runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Running {
    pub boot: InstanceId,
    pub slot_id: SlotId,
    pub image: Digest,
    /// Of the boot image. `None` if that is from the first release, whose PID 1 starts no trial.
    pub build_id: Option<Digest>,
}

impl Running {
    /// The trial, if this boot is one and is not confirmed yet.
    pub fn find_trial<'a>(&self, marker: &'a Marker) -> Option<&'a Trial> {
        let trial = marker.trial.as_ref().filter(|trial| trial.slot_id == self.slot_id);
        trial.filter(|trial| trial.state == TrialState::Started && self.owns(trial))
    }

    /// The running system.
    pub fn find_active<'a>(&self, marker: &'a Marker) -> Result<&'a Slot, Refusal> {
        let slot = self.find_trial(marker).map(|trial| &trial.slot).or(marker.slot(self.slot_id));
        let unknown = Refusal::UnknownRunning { slot_id: self.slot_id, image: self.image };
        slot.filter(|slot| slot.image == self.image).ok_or(unknown)
    }

    /// The system in the inactive slot.
    pub fn find_inactive<'a>(&self, marker: &'a Marker) -> Option<(&'a Slot, OtherState)> {
        let inactive = self.slot_id.other();
        let previous = marker.slot(inactive).map(|slot| (slot, OtherState::Previous));
        let Some(trial) = marker.trial.as_ref().filter(|trial| trial.slot_id == inactive) else {
            return previous;
        };
        match trial.state {
            TrialState::Armed if self.owns(trial) => previous.or(Some((&trial.slot, OtherState::Written))),
            TrialState::Written => Some((&trial.slot, OtherState::Written)),
            // If it is still armed, its boot image did not get as far as PID 1, or the firmware did not start it.
            TrialState::Armed | TrialState::Started => Some((&trial.slot, OtherState::Failed)),
        }
    }

    /// Describes both slots for the status.
    pub fn summarize(&self, marker: &Marker, keeps_boot_image: Option<String>) -> Option<SystemsSeen> {
        let (active, inactive) = (self.find_active(marker).ok()?, self.find_inactive(marker));
        let mut running = describe(active);
        // PID 1 falls back to the other slot if that of its own boot image cannot be mounted.
        let has_booted = |slot: &Slot| self.build_id.is_some() && slot.build_id == self.build_id;
        if let Some((slot, _)) = inactive.filter(|(slot, _)| has_booted(slot) && !has_booted(active)) {
            running.id.uki = slot.uki;
        }
        let other =
            inactive.map(|(slot, state)| OtherSystem { system: describe(slot), state, failure: None });
        Some(SystemsSeen { running, on_trial: self.find_trial(marker).is_some(), other, keeps_boot_image })
    }

    /// A new system must not replace the only one that is known to work.
    pub(super) fn check_is_confirmed(&self, marker: &Marker) -> Result<(), Refusal> {
        match self.find_trial(marker) {
            Some(trial) => {
                Err(Refusal::OnTrial { slot_id: trial.slot_id, system: trial.slot.clone().into() })
            }
            None => Ok(()),
        }
    }

    /// Removes the inactive slot and the trial, so that nothing boots a slot that is being overwritten.
    pub(super) fn forget_inactive(&self, marker: &Marker) -> Marker {
        let mut next = Marker { trial: None, ..marker.clone() };
        next.slots[self.slot_id.other()] = None;
        next
    }

    /// Records that the inactive slot has this system, complete and verified.
    pub(super) fn record_written(&self, marker: &Marker, slot: Slot) -> Marker {
        let (slot_id, state) = (self.slot_id.other(), TrialState::Written);
        Marker {
            trial: Some(Trial { slot_id, slot, state, boot: None, ready_within_s: 0 }),
            ..marker.clone()
        }
    }

    /// Lets the next boot try this system in the inactive slot.
    pub(super) fn arm(&self, marker: &Marker, slot: Slot, ready_within_s: u32) -> Marker {
        let (slot_id, state, boot) = (self.slot_id.other(), TrialState::Armed, Some(self.boot));
        Marker { trial: Some(Trial { slot_id, slot, state, boot, ready_within_s }), ..marker.clone() }
    }

    /// Makes this boot's trial the default slot. `None` if this boot is no trial.
    pub(super) fn confirm(&self, marker: &Marker) -> Option<Marker> {
        let mut next = Marker { trial: None, ..marker.clone() };
        next.slots[self.slot_id] = Some(Slot { good: true, ..self.find_trial(marker)?.slot.clone() });
        Some(make_default(&next, self.slot_id))
    }

    /// Uses up a trial that an earlier boot has armed, so that it cannot start any more.
    pub(super) fn disarm(&self, marker: &Marker) -> Marker {
        let mut next = marker.clone();
        if let Some(trial) = &mut next.trial
            && trial.state == TrialState::Armed
            && !self.owns(trial)
        {
            trial.state = TrialState::Started;
        }
        next
    }

    /// Whether this boot has armed or started the trial.
    pub(super) fn owns(&self, trial: &Trial) -> bool {
        trial.boot == Some(self.boot)
    }
}

/// The trial that a PID 1 from this boot image starts.
pub fn find_armed_trial<'a>(marker: &'a Marker, kernel: &str, build_id: Option<Digest>) -> Option<&'a Trial> {
    let fits = |slot: &Slot| slot.kernel_release == kernel && slot.build_id == build_id;
    let trial = marker.trial.as_ref().filter(|_| !marker.newer);
    trial.filter(|trial| trial.state == TrialState::Armed && fits(&trial.slot))
}

/// Uses up the one boot of a trial.
pub fn start_trial(marker: &mut Marker, boot: InstanceId) {
    if let Some(trial) = &mut marker.trial {
        (trial.state, trial.boot) = (TrialState::Started, Some(boot));
    }
}

/// Makes this slot the default one, and removes a trial of it.
pub(super) fn make_default(marker: &Marker, id: SlotId) -> Marker {
    let mut next = marker.clone();
    let other = marker.slot(id.other()).map_or(0, |other| other.written);
    if let Some(slot) = &mut next.slots[id] {
        slot.written = slot.written.max(other.saturating_add(1));
    }
    next.trial.take_if(|trial| trial.slot_id == id);
    next
}

fn describe(slot: &Slot) -> SystemSeen {
    SystemSeen { id: slot.system_id(), version: slot.version.clone(), built_at: slot.built_at }
}
