//! Which systems a marker has, and what each step makes of it. Pure.
//!
//! `slots` has only systems that were installed or ready, and the newest of them is the *usual* one. A system on its way
//! there is in `trial`, which agents of the first release do not read.

use anyhow::{Context, ensure};
use muster_protocol::ids::{Digest, InstanceId};
use muster_protocol::marker::{Marker, Slot, Trial, TrialState};
use muster_protocol::system::{OtherState, OtherSystem, SystemId, SystemSeen, SystemsSeen};

/// What this boot runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Running {
    pub boot: InstanceId,
    /// The root partition: 0 or 1.
    pub index: usize,
    pub image: Digest,
    /// Of the boot image. `None` if that is from the first release, whose PID 1 starts no trial.
    pub build_id: Option<Digest>,
}

impl Running {
    /// The root partition that does not run.
    pub fn other_index(&self) -> usize {
        usize::from(self.index == 0)
    }

    /// The trial, if this boot is one and is not confirmed yet.
    pub fn trial<'a>(&self, marker: &'a Marker) -> Option<&'a Trial> {
        let trial = marker.trial.as_ref().filter(|trial| trial.index == self.index);
        trial.filter(|trial| trial.state == TrialState::Started && self.has_set(trial))
    }

    /// The running system.
    pub fn slot<'a>(&self, marker: &'a Marker) -> anyhow::Result<&'a Slot> {
        let slot = self.trial(marker).map(|trial| &trial.slot).or(marker.slot(self.index));
        slot.filter(|slot| slot.image == self.image).context("the marker does not have the running system")
    }

    /// The system that does not run.
    pub fn other<'a>(&self, marker: &'a Marker) -> Option<(&'a Slot, OtherState)> {
        let previous = marker.slot(self.other_index()).map(|slot| (slot, OtherState::Previous));
        let Some(trial) = marker.trial.as_ref().filter(|trial| trial.index == self.other_index()) else {
            return previous;
        };
        match trial.state {
            TrialState::Armed if self.has_set(trial) => previous.or(Some((&trial.slot, OtherState::Written))),
            TrialState::Written => Some((&trial.slot, OtherState::Written)),
            // If it is still armed, its boot image did not get as far as PID 1, or the firmware did not start it.
            TrialState::Armed | TrialState::Started => Some((&trial.slot, OtherState::Failed)),
        }
    }

    /// For the status.
    pub fn seen(&self, marker: &Marker, keeps_boot_image: Option<String>) -> Option<SystemsSeen> {
        let (slot, other) = (self.slot(marker).ok()?, self.other(marker));
        let mut running = seen(slot);
        // PID 1 takes the other root partition if that of its own boot image cannot be mounted.
        let has_booted = |slot: &Slot| self.build_id.is_some() && slot.build_id == self.build_id;
        if let Some((other, _)) = other.filter(|(other, _)| has_booted(other) && !has_booted(slot)) {
            running.id.uki = other.uki;
        }
        let other = other.map(|(slot, state)| OtherSystem { system: seen(slot), state });
        Some(SystemsSeen { running, on_trial: self.trial(marker).is_some(), other, keeps_boot_image })
    }

    /// A new system must not replace the only one that is known to work.
    pub(super) fn check_is_confirmed(&self, marker: &Marker) -> anyhow::Result<()> {
        ensure!(
            self.trial(marker).is_none(),
            "the running system is still on trial\nhint: wait until the node is ready or has gone back"
        );
        Ok(())
    }

    /// The marker in which the running system is the only one.
    pub(super) fn alone(&self, marker: &Marker) -> Marker {
        let mut next = Marker { trial: None, ..marker.clone() };
        next.slots[self.other_index()] = None;
        next
    }

    /// The marker that lets the next boot try this system.
    pub(super) fn armed(&self, marker: &Marker, slot: Slot, ready_within_s: u32) -> Marker {
        let (index, state, boot) = (self.other_index(), TrialState::Armed, Some(self.boot));
        Marker { trial: Some(Trial { index, slot, state, boot, ready_within_s }), ..marker.clone() }
    }

    /// The marker after this boot's trial has succeeded.
    pub(super) fn confirmed(&self, marker: &Marker) -> Option<Marker> {
        let mut next = Marker { trial: None, ..marker.clone() };
        *next.slots.get_mut(self.index)? = Some(Slot { good: true, ..self.trial(marker)?.slot.clone() });
        Some(with_usual(&next, self.index))
    }

    /// The marker in which a trial that an earlier boot has armed cannot start any more.
    pub(super) fn disarmed(&self, marker: &Marker) -> Marker {
        let mut next = marker.clone();
        if let Some(trial) = &mut next.trial
            && trial.state == TrialState::Armed
            && !self.has_set(trial)
        {
            trial.state = TrialState::Started;
        }
        next
    }

    pub(super) fn has_set(&self, trial: &Trial) -> bool {
        trial.boot == Some(self.boot)
    }
}

/// The trial that a PID 1 from this boot image starts.
pub fn due<'a>(marker: &'a Marker, kernel: &str, build_id: Option<Digest>) -> Option<&'a Trial> {
    let fits = |slot: &Slot| slot.kernel_release == kernel && slot.build_id == build_id;
    let trial = marker.trial.as_ref().filter(|_| !marker.newer);
    trial.filter(|trial| trial.state == TrialState::Armed && fits(&trial.slot))
}

/// Uses up the one boot of a trial.
pub fn start(marker: &mut Marker, boot: InstanceId) {
    if let Some(trial) = &mut marker.trial {
        (trial.state, trial.boot) = (TrialState::Started, Some(boot));
    }
}

/// The marker in which this slot is the usual one.
pub(super) fn with_usual(marker: &Marker, index: usize) -> Marker {
    let mut next = marker.clone();
    let other = marker.slot(usize::from(index == 0)).map_or(0, |other| other.written);
    if let Some(Some(slot)) = next.slots.get_mut(index) {
        slot.written = slot.written.max(other.saturating_add(1));
    }
    next.trial.take_if(|trial| trial.index == index);
    next
}

pub fn id(slot: &Slot) -> SystemId {
    SystemId { image: slot.image, uki: slot.uki }
}

fn seen(slot: &Slot) -> SystemSeen {
    SystemSeen { id: id(slot), version: slot.version.clone(), built_at: slot.built_at }
}
