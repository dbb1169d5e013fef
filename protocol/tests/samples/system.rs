//! Makes samples of what a new system in place adds.

use super::{commands, marker};
use muster_protocol::grant::{Action, Command};
use muster_protocol::ids::{Digest, InstanceId};
use muster_protocol::marker::{Marker, Slot, Trial, TrialState};
use muster_protocol::slot::SlotId;
use muster_protocol::system::{OtherState, OtherSystem, SystemId, SystemSeen, SystemsSeen};

pub(crate) const TRIAL_STATES: [TrialState; 3] =
    [TrialState::Written, TrialState::Armed, TrialState::Started];
pub(crate) const OTHER_STATES: [OtherState; 3] =
    [OtherState::Written, OtherState::Previous, OtherState::Failed];
const NEW: SystemId = SystemId { image: Digest([11; 32]), uki: Digest([12; 32]) };

pub(crate) fn marker_with_trial(state: TrialState) -> Marker {
    let slot = Slot {
        image: NEW.image,
        uki: NEW.uki,
        uki_name: "muster-6.12.57-0c0c0c0c".into(),
        kernel_release: "6.12.57+deb13-amd64".into(),
        written: 1,
        tries_left: 3,
        good: false,
        version: Some("debian-13-20261224".into()),
        built_at: Some(1_798_070_400),
        build_id: Some(Digest([13; 32])),
    };
    let boot = (state != TrialState::Written).then_some(InstanceId([4; 8]));
    Marker { trial: Some(Trial { slot_id: SlotId::B, slot, state, boot, ready_within_s: 600 }), ..marker() }
}

pub(crate) fn commands_for_systems() -> Vec<Command> {
    let write = Action::WriteSystem { to: NEW, uki_bytes: 30 << 20 };
    let switch = Action::SwitchSystem { to: NEW, ready_within_s: 600 };
    [write, switch].map(|action| Command { action, ..commands().remove(0) }).into()
}

pub(crate) fn systems(state: OtherState) -> SystemsSeen {
    let old = SystemSeen {
        id: SystemId { image: Digest([1; 32]), uki: Digest([2; 32]) },
        version: None,
        built_at: None,
    };
    let new =
        SystemSeen { id: NEW, version: Some("debian-13-20261224".into()), built_at: Some(1_798_070_400) };
    let on_trial = state == OtherState::Previous;
    let (running, system) = if on_trial { (new, old) } else { (old, new) };
    let keeps_boot_image =
        (state == OtherState::Failed).then(|| "its EFI variables cannot be written".into());
    SystemsSeen {
        running,
        on_trial,
        other: Some(OtherSystem { system, state, failure: None }),
        keeps_boot_image,
    }
}
