//! A discovery window gives the boot image to any PC that netboots. Until a machine is known to belong to the cluster,
//! nothing is written to it, and it does not stay in the boot image for ever.

use super::end;
use super::key::KeyStorage;
use crate::console::ConsoleStatus;
use muster_protocol::hello::{Answer, wait};
use muster_protocol::inventory::Disk;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// How long a stranger waits without an answer. Spanning tree and a slow DHCP server together take about half of it.
pub(super) const WAITS: Duration = Duration::from_secs(120);
/// No step takes this long, not even reading dozens of hard disks.
const STUCK: Duration = Duration::from_secs(600);

/// What the last answer in this boot has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Unknown,
    Undeclared,
    Declared,
}

impl Standing {
    pub(super) fn of(answer: &Answer) -> Self {
        match answer {
            Answer::Boot | Answer::Install(_) | Answer::Erase(_) => Self::Declared,
            Answer::Removed(_) => Self::Unknown,
            Answer::Wait(waiting) => match waiting.code {
                wait::NOT_DECLARED | wait::DISMISSED => Self::Undeclared,
                wait::NOT_ADMITTED..=wait::OTHER_MACHINE => Self::Declared,
                // A newer provisioner may mean anything.
                _ => Self::Unknown,
            },
        }
    }

    /// Whether a machine without a disk of this cluster restarts when nobody answers. A declared machine must not: without
    /// a provisioner, it would be stuck in its firmware. A key in the firmware shows that it was declared once, and with
    /// empty disks there is no other system to restart into.
    pub(super) fn leaves(self, key: KeyStorage, disks: &[Disk]) -> bool {
        let is_blank = !disks.is_empty() && disks.iter().all(Disk::is_empty);
        match self {
            Self::Declared => false,
            Self::Unknown if key == KeyStorage::Firmware => false,
            Self::Unknown | Self::Undeclared => !is_blank,
        }
    }
}

/// Restarts the machine if PID 1 hangs, for example in a driver or on a dead disk. Dropping it stops it.
pub(super) struct StuckTimer(pub(super) mpsc::Sender<()>);

impl StuckTimer {
    pub(super) fn start() -> std::io::Result<Self> {
        Self::calling(STUCK, || {
            end::count_down(
                &ConsoleStatus::default(),
                "the boot is stuck; a driver or a disk does not answer",
            )
        })
    }

    fn calling(limit: Duration, stuck: impl FnOnce() + Send + 'static) -> std::io::Result<Self> {
        let (alive, heard) = mpsc::channel();
        std::thread::Builder::new().name("stuck".into()).spawn(move || {
            loop {
                match heard.recv_timeout(limit) {
                    Ok(()) => {}
                    Err(RecvTimeoutError::Timeout) => return stuck(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        })?;
        Ok(Self(alive))
    }

    pub(super) fn reset(&self) {
        // An error means that the machine is restarting already.
        let _too_late = self.0.send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Standing::{Declared, Undeclared, Unknown};
    use muster_protocol::hello::Wait;
    use muster_protocol::ids::Digest;
    use muster_protocol::inventory::Contents;

    #[test]
    fn only_a_known_answer_shows_that_a_machine_is_declared() {
        let of = |code| Standing::of(&Answer::Wait(Wait { code, reason: String::new() }));
        let codes = [wait::NOT_DECLARED, wait::DISMISSED, wait::NOT_ADMITTED, wait::NO_IMAGE, 0, 999];
        assert_eq!(codes.map(of), [Undeclared, Undeclared, Declared, Declared, Unknown, Unknown]);
    }

    #[test]
    fn only_a_machine_that_may_have_a_system_of_its_own_leaves() {
        let root = crate::testing::scratch();
        root.write("/sys/block/sda/size", b"99999999", 0o644).unwrap();
        let unread = crate::detect::disks::read(root.as_path()).remove(0);
        let contents = |empty| Contents { empty, evidence: Digest([0; 32]), found: vec![], busy: false };
        let with = |empty| Disk { contents: Some(contents(empty)), ..unread.clone() };
        for (standing, key, disks, leaves) in [
            (Unknown, KeyStorage::Unsaved, vec![with(true), with(false)], true),
            (Unknown, KeyStorage::Memory, vec![unread.clone()], true),
            (Unknown, KeyStorage::Unsaved, vec![], true),
            (Unknown, KeyStorage::Unsaved, vec![with(true)], false),
            (Unknown, KeyStorage::Firmware, vec![with(false)], false),
            (Undeclared, KeyStorage::Firmware, vec![with(false)], true),
            (Declared, KeyStorage::Memory, vec![with(false)], false),
        ] {
            assert_eq!(standing.leaves(key, &disks), leaves, "{standing:?} {key:?} {disks:?}");
        }
    }

    #[test]
    fn the_timer_fires_unless_it_is_dropped() {
        let (fired, heard) = mpsc::channel();
        let (second, hour) = (fired.clone(), Duration::from_secs(3600));
        drop(StuckTimer::calling(hour, move || fired.send("dropped").unwrap()).unwrap());
        let _kept =
            StuckTimer::calling(Duration::from_millis(1), move || second.send("kept").unwrap()).unwrap();
        assert_eq!(heard.iter().collect::<Vec<_>>(), ["kept"]);
    }
}
