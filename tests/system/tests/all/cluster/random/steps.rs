//! Draws requests, faults and waits. They depend only on the seed, and not on the state of the cluster.

use super::{MACHINES, SERVERS, WORKER};
use muster_protocol::ids::Digest;
use std::time::Duration;

const ACTIONS_PER_ROUND: usize = 20;

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Request(Request),
    /// It ends after this time, or with the round.
    Fault(Fault, Duration),
    Wait(Duration),
}

/// A number is that of a machine.
#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    Reboot(u8),
    Reinstall(u8),
    Remove(u8),
    RemoveAndErase(u8),
    Drain(u8),
    Uncordon(u8),
    Cancel(u8),
    Rollback(u8),
    Snapshot(u8),
    EditLabel(u8),
    EditSetting,
    AddFatalSetting,
    DeleteFatalSetting,
    Upgrade,
    UpdateOs,
    Pause,
    Resume,
    Retry,
    Unlock,
    StopCluster,
    /// The previous command once more.
    Repeat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    PowerCut(u8),
    PulledCable(u8),
    /// It ends with a new, empty system disk.
    DeadDisk(u8),
    /// All machines and the provisioner lose their power.
    Blackout,
    /// After a short blackout, the machines boot without a network.
    LateSwitch,
    ProvisionerKilled,
    ProvisionerOff,
}

impl Step {
    /// Whether it stops a server or cuts one off, without regard for the quorum.
    pub(super) fn is_server_outage(&self) -> bool {
        match self {
            Self::Request(request) => matches!(request, Request::StopCluster),
            Self::Fault(Fault::PowerCut(n) | Fault::PulledCable(n) | Fault::DeadDisk(n), _) => *n != WORKER,
            Self::Fault(Fault::Blackout | Fault::LateSwitch, _) => true,
            Self::Fault(Fault::ProvisionerKilled | Fault::ProvisionerOff, _) | Self::Wait(_) => false,
        }
    }
}

/// A chain of hashes that begins with the seed.
pub(super) struct Dice(Digest);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(Digest::of(&seed.to_le_bytes()))
    }

    pub(super) fn draw_round(&mut self) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut n = self.pick(&MACHINES);
        // Later in a round, the quorum can rarely spare a disk.
        if self.is_one_in(4) {
            steps.push(Step::Fault(Fault::DeadDisk(n), self.pick_seconds(&[5, 60])));
        }
        let first_fault = self.pick(&[0, 3, ACTIONS_PER_ROUND / 2]);
        for action in 0..ACTIONS_PER_ROUND {
            // Steps meet more often if they are about the same machine.
            if self.is_one_in(2) {
                n = self.pick(&MACHINES);
            }
            steps.push(if action >= first_fault && self.is_one_in(4) {
                Step::Fault(self.draw_fault(n), self.pick_seconds(&[0, 3, 10, 30, 70]))
            } else {
                Step::Request(self.draw_request(n))
            });
            steps.push(Step::Wait(self.pick_seconds(&[0, 1, 2, 5, 10, 20, 45])));
        }
        steps
    }

    fn draw_request(&mut self, n: u8) -> Request {
        let server = self.pick(&SERVERS);
        self.pick_weighted(&[
            (5, Request::Reboot(n)),
            (6, Request::Reinstall(n)),
            (2, Request::Remove(n)),
            (1, Request::RemoveAndErase(n)),
            (2, Request::Drain(n)),
            (2, Request::Uncordon(n)),
            (5, Request::Cancel(n)),
            (1, Request::Rollback(n)),
            (1, Request::Snapshot(server)),
            (1, Request::EditLabel(n)),
            (2, Request::EditSetting),
            (1, Request::AddFatalSetting),
            (1, Request::DeleteFatalSetting),
            (2, Request::Upgrade),
            (1, Request::UpdateOs),
            (1, Request::Pause),
            (2, Request::Resume),
            (1, Request::Retry),
            (1, Request::Unlock),
            (1, Request::StopCluster),
            (3, Request::Repeat),
        ])
    }

    fn draw_fault(&mut self, n: u8) -> Fault {
        self.pick_weighted(&[
            (3, Fault::PowerCut(n)),
            (3, Fault::PulledCable(n)),
            (2, Fault::DeadDisk(n)),
            (1, Fault::Blackout),
            (1, Fault::LateSwitch),
            (2, Fault::ProvisionerKilled),
            (1, Fault::ProvisionerOff),
        ])
    }

    fn pick_weighted<T: Copy>(&mut self, menu: &[(usize, T)]) -> T {
        self.pick(&Vec::from_iter(menu.iter().flat_map(|(weight, choice)| vec![*choice; *weight])))
    }

    fn pick_seconds(&mut self, choices: &[u64]) -> Duration {
        Duration::from_secs(self.pick(choices))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.roll() % choices.len()]
    }

    fn is_one_in(&mut self, count: usize) -> bool {
        self.roll().is_multiple_of(count)
    }

    fn roll(&mut self) -> usize {
        self.0 = Digest::of(&self.0.0);
        u16::from_le_bytes([self.0.0[0], self.0.0[1]]).into()
    }
}
